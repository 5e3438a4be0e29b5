//! Which container of a pod is meant where none is named: for its log, for a command, for files.
//!
//! Invariant: it is the one that `kubectl` takes, and the same for whoever asks.

use crate::object::Object;

/// The annotation of a pod that says which of its containers is meant.
const DEFAULT: &str = "kubectl.kubernetes.io/default-container";

/// The container that is meant where none is named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Defaulted<'a> {
    /// Its name.
    pub name: &'a str,
    /// What whoever named none should know, as `kubectl` says it: a line each.
    pub notes: Vec<String>,
}

/// The container that is meant where none is named: the one that the pod's annotation names, or else the first. `None` only of a pod that
/// has none.
#[must_use]
pub fn defaulted(pod: &Object) -> Option<Defaulted<'_>> {
    let mut notes = Vec::new();
    if let Some(name) = pod.annotation(DEFAULT).filter(|name| !name.is_empty()) {
        if names(pod).any(|known| known == name) {
            return Some(Defaulted { name, notes });
        }
        notes.push(format!("Default container name {name:?} not found in pod {}", pod.name()));
    }
    let name = listed(pod, "containers").next()?;
    let init = listed(pod, "initContainers").map(|name| format!("{name} (init)"));
    let all: Vec<_> = listed(pod, "containers").map(str::to_owned).chain(init).collect();
    if all.len() > 1 {
        notes.push(format!("Defaulted container {name:?} out of: {}", all.join(", ")));
    }
    Some(Defaulted { name, notes })
}

/// The names of a pod's containers; those that prepare it come last.
pub fn names(pod: &Object) -> impl Iterator<Item = &str> {
    listed(pod, "containers").chain(listed(pod, "initContainers"))
}

/// The names of a pod's containers in one of its lists, as `initContainers`.
pub fn listed<'a>(pod: &'a Object, list: &'static str) -> impl Iterator<Item = &'a str> {
    pod.items(&["spec", list]).iter().filter_map(|container| container["name"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// What is chosen in a pod with these containers, and what is said.
    fn chosen(annotation: &str, init: &[&str], containers: &[&str]) -> (String, Vec<String>) {
        let named = |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>();
        let pod = Object::from_value(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web-1", "annotations": {"kubectl.kubernetes.io/default-container": annotation}},
            "spec": {"initContainers": named(init), "containers": named(containers)},
        }));
        let pod = pod.unwrap();
        let defaulted = defaulted(&pod).unwrap();
        (defaulted.name.to_owned(), defaulted.notes)
    }

    #[test]
    fn where_none_is_named_the_first_container_is_meant_and_the_others_are_told() {
        assert_eq!(chosen("", &[], &["app"]), ("app".to_owned(), vec![]));
        let told = "Defaulted container \"app\" out of: app, sidecar, init (init)";
        assert_eq!(chosen("", &["init"], &["app", "sidecar"]), ("app".to_owned(), vec![told.to_owned()]));
    }

    #[test]
    fn the_annotated_container_is_meant_in_silence_unless_the_pod_has_none_of_that_name() {
        assert_eq!(chosen("sidecar", &["init"], &["app", "sidecar"]), ("sidecar".to_owned(), vec![]));
        assert_eq!(chosen("init", &["init"], &["app"]), ("init".to_owned(), vec![]));
        let (name, notes) = chosen("gone", &[], &["app", "sidecar"]);
        assert_eq!(name, "app");
        assert_eq!(
            notes,
            [
                "Default container name \"gone\" not found in pod web-1",
                "Defaulted container \"app\" out of: app, sidecar"
            ]
        );
    }

    #[test]
    fn a_pod_without_containers_has_none_that_could_be_meant() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1"}});
        assert_eq!(defaulted(&Object::from_value(pod).unwrap()), None);
    }
}
