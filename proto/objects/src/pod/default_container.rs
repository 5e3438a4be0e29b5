//! Default container selection for logs, exec and file copies.
//!
//! The choice matches `kubectl` and is the same for every client.

use crate::{accessors::Container, object::Object};

/// The pod annotation that names the default container.
const DEFAULT: &str = "kubectl.kubernetes.io/default-container";

/// The container to use when a request names none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultContainer<'a> {
    /// The container name.
    pub name: &'a str,
    /// Notices for the user in `kubectl`'s wording, one line each.
    pub notes: Vec<String>,
}

/// Returns the container named by the pod's annotation, or else the first one. Returns `None` only
/// for a pod without containers.
#[must_use]
pub fn default_container(pod: &Object) -> Option<DefaultContainer<'_>> {
    let mut notes = Vec::new();
    if let Some(name) = pod.annotation(DEFAULT).filter(|name| !name.is_empty()) {
        if names(pod).any(|known| known == name) {
            return Some(DefaultContainer { name, notes });
        }
        notes.push(format!("Default container name {name:?} not found in pod {}", pod.name()));
    }
    let spec = pod.as_pod().spec();
    let name = spec.containers().filter_map(Container::name).next()?;
    let init = spec.init_containers().filter_map(Container::name).map(|name| format!("{name} (init)"));
    let all: Vec<_> = spec.containers().filter_map(Container::name).map(str::to_owned).chain(init).collect();
    if all.len() > 1 {
        notes.push(format!("Defaulted container {name:?} out of: {}", all.join(", ")));
    }
    Some(DefaultContainer { name, notes })
}

/// Iterates over a pod's container names, init and ephemeral containers last.
pub fn names(pod: &Object) -> impl Iterator<Item = &str> {
    let spec = pod.as_pod().spec();
    spec.containers().chain(spec.init_containers()).chain(spec.ephemeral_containers()).filter_map(Container::name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the default container and notices for a pod with these containers.
    fn select(annotation: &str, init: &[&str], containers: &[&str]) -> (String, Vec<String>) {
        let named = |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Vec<_>>();
        let pod = Object::from_value(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web-1", "annotations": {"kubectl.kubernetes.io/default-container": annotation}},
            "spec": {"initContainers": named(init), "containers": named(containers)},
        }));
        let pod = pod.unwrap();
        let defaulted = default_container(&pod).unwrap();
        (defaulted.name.to_owned(), defaulted.notes)
    }

    #[test]
    fn defaults_to_first_container_and_lists_others() {
        assert_eq!(select("", &[], &["app"]), ("app".to_owned(), vec![]));
        let notice = "Defaulted container \"app\" out of: app, sidecar, init (init)";
        assert_eq!(select("", &["init"], &["app", "sidecar"]), ("app".to_owned(), vec![notice.to_owned()]));
    }

    #[test]
    fn annotation_selects_container_if_it_exists() {
        assert_eq!(select("sidecar", &["init"], &["app", "sidecar"]), ("sidecar".to_owned(), vec![]));
        assert_eq!(select("init", &["init"], &["app"]), ("init".to_owned(), vec![]));
        let (name, notes) = select("gone", &[], &["app", "sidecar"]);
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
    fn pod_without_containers_has_no_default() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1"}});
        assert_eq!(default_container(&Object::from_value(pod).unwrap()), None);
    }
}
