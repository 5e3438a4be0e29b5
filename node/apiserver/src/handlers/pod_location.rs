//! Finds out where a pod runs, and which of its containers is meant.
//!
//! Invariant: a container that is answered is one of the pod's, and the pod is bound to the node that is answered.

use quorate_objects::{
    kinds::PODS,
    object::Object,
    pod::{default_container, node_name},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Logs,
        streaming::{Connect, Purpose},
    },
};

use crate::errors::{Subject, Verb, cut, not_found};

/// Where a container is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The name of the node that runs the pod.
    pub(crate) node: String,
    /// The container that is meant.
    pub(crate) container: String,
}

/// Where a log is.
pub(crate) fn of_log(logs: &Logs, snapshot: &Snapshot) -> Result<Place, Refusal> {
    let (subject, pod) = pod(&logs.namespace, &logs.pod, snapshot)?;
    let container = meant(&subject, pod, logs.container.as_deref())?;
    Ok(Place { node: node(&subject, pod)?, container })
}

/// Where a connection with a pod leads: the node, and the container if one is needed.
pub(crate) fn of_connection(connect: &Connect, snapshot: &Snapshot) -> Result<(String, Option<String>), Refusal> {
    let place = || {
        let (subject, pod) = pod(&connect.namespace, &connect.pod, snapshot)?;
        let container = match connect.purpose {
            Purpose::Port(_) => None,
            _ => Some(meant(&subject, pod, connect.container.as_deref())?),
        };
        Ok((node(&subject, pod)?, container))
    };
    place().map_err(|refusal: Refusal| Refusal { what: connect.undone(), ..refusal })
}

fn pod<'a>(namespace: &str, name: &str, snapshot: &'a Snapshot) -> Result<(Subject, &'a Object), Refusal> {
    let subject = Subject::new(Verb::Read, &PODS, name);
    match snapshot.find(&PODS, Some(namespace), name) {
        Some(stored) => Ok((subject, &stored.object)),
        None => Err(not_found(&subject, &PODS, Some(namespace), name)),
    }
}

/// The container that is named, if the pod has it; where none is named, the one that is meant then.
fn meant(subject: &Subject, pod: &Object, named: Option<&str>) -> Result<String, Refusal> {
    let name = named.or_else(|| default_container::defaulted(pod).map(|defaulted| defaulted.name)).unwrap_or_default();
    if default_container::names(pod).any(|known| known == name) {
        return Ok(name.to_owned());
    }
    let because = format!("the pod has no container `{}`", cut(name));
    let known: Vec<_> = default_container::names(pod).collect();
    Err(subject.refuse(Reason::BadRequest, because).hint(format!("it has {}", known.join(", "))))
}

fn node(subject: &Subject, pod: &Object) -> Result<String, Refusal> {
    node_name(pod).map(str::to_owned).ok_or_else(|| {
        subject
            .refuse(Reason::Conflict, "the pod is not bound to a node yet, so nothing has run")
            .hint(format!("`quorate describe pod {}` says what it waits for", pod.name()))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::World;

    #[test]
    fn a_container_may_be_left_out_and_one_that_the_pod_does_not_have_is_refused_with_those_it_has() {
        let mut world = World::new();
        for (name, annotations) in
            [("first", json!({})), ("says", json!({"kubectl.kubernetes.io/default-container": "app"}))]
        {
            world.put(json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": name, "namespace": "default", "annotations": annotations},
                "spec": {"nodeName": "n1", "initContainers": [{"name": "setup"}], "containers": [{"name": "proxy"}, {"name": "app"}]},
            }));
        }
        let found = |pod: &str, container: Option<&str>| {
            let connect = Connect {
                namespace: "default".to_owned(),
                pod: pod.to_owned(),
                container: container.map(str::to_owned),
                purpose: Purpose::Attach { stdin: false },
                asked_by: None,
            };
            of_connection(&connect, &world.snapshot).map(|(_, container)| container.unwrap_or_default())
        };
        assert_eq!(found("first", None).unwrap(), "proxy");
        assert_eq!(found("says", None).unwrap(), "app");
        assert_eq!(found("says", Some("setup")).unwrap(), "setup");
        let refusal = found("says", Some("db")).unwrap_err();
        assert_eq!(refusal.because, "the pod has no container `db`");
        assert_eq!(refusal.hint.as_deref(), Some("it has proxy, app, setup"));
    }
}
