//! Which port of a pod is meant, and which of this machine leads there (pure).
//!
//! Invariant: a port of a service is the one of the pod that it leads to.

use quorate_objects::{endpoints::named_port, object::Object};
use quorate_proto::error::{Reason, Refusal};
use serde_json::Value;

/// A port of this machine, 0 for any, and the one of the pod that it leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) local: u16,
    pub(super) remote: u16,
}

/// Reads `[LOCAL:]REMOTE`, where the second may be the name of a port.
///
/// # Errors
/// If it is something else, or there is no such port.
pub(super) fn read(text: &str, pod: &Object, service: Option<&Object>) -> Result<Ports, Refusal> {
    let refuse = |because: String| {
        Refusal::new(Reason::BadRequest, format!("`{text}` was not forwarded"), because)
            .hint("write 8080, 8080:80, :80 or 8080:NAME")
    };
    let (local, wanted) = match text.split_once(':') {
        Some((local, wanted)) => (Some(local), wanted),
        None => (None, text),
    };
    let wanted_port = number(wanted);
    let (near, remote) = match service {
        Some(service) => {
            let port = list(service, &["spec", "ports"])
                .find(|port| port["name"] == wanted || wanted_port.is_some_and(|number| port["port"] == number))
                .ok_or_else(|| refuse(format!("service/{} has no port {wanted}", service.name())))?;
            let target = match &port["targetPort"] {
                Value::Null => &port["port"],
                target => target,
            };
            (of_value(&port["port"]), target_port(pod, target))
        }
        None => {
            let remote = wanted_port.or_else(|| named_port(pod, wanted));
            (remote, remote)
        }
    };
    let remote = remote.ok_or_else(|| refuse(format!("pod/{} has no port {wanted}", pod.name())))?;
    let local = match local {
        None => near.unwrap_or(remote),
        Some("") => 0,
        Some(local) => number(local).ok_or_else(|| refuse(format!("`{local}` is no port of this machine")))?,
    };
    Ok(Ports { local, remote })
}

fn number(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port > 0)
}

fn of_value(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|port| u16::try_from(port).ok())
}

fn target_port(pod: &Object, target: &Value) -> Option<u16> {
    target.as_str().map_or_else(|| of_value(target), |name| named_port(pod, name))
}

fn list<'a>(object: &'a Object, path: &[&str]) -> impl Iterator<Item = &'a Value> {
    object.items(path).iter()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_port_is_a_number_or_a_name_of_the_pod_or_of_the_service_in_front_of_it() {
        let object = |value| Object::from_value(value).unwrap();
        let pod = object(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1"},
            "spec": {"containers": [{"name": "log"}, {"name": "web", "ports": [{"name": "http", "containerPort": 8080}]}]}}));
        let service = object(
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": [
            {"name": "main", "port": 80, "targetPort": "http"}, {"name": "same", "port": 81},
            {"name": "other", "port": 82, "targetPort": 9000}, {"name": "lost", "port": 83, "targetPort": "nowhere"}]}}),
        );
        let of_pod = |text| read(text, &pod, None).map(|ports| (ports.local, ports.remote));
        let of_service = |text| read(text, &pod, Some(&service)).map(|ports| (ports.local, ports.remote));
        assert_eq!(of_pod("80"), Ok((80, 80)));
        assert_eq!(of_pod("8000:80"), Ok((8000, 80)));
        assert_eq!(of_pod(":80"), Ok((0, 80)));
        assert_eq!(of_pod("http"), Ok((8080, 8080)));
        assert_eq!(of_service("80"), Ok((80, 8080)));
        assert_eq!(of_service("8000:main"), Ok((8000, 8080)));
        assert_eq!(of_service("81"), Ok((81, 81)));
        assert_eq!(of_service(":82"), Ok((0, 9000)));
        let said = ["0", "70000", "a:80", "8000:ftp", "80:80:80"].map(|text| of_pod(text).unwrap_err().to_string());
        let served = ["8080", "83"].map(|text| of_service(text).unwrap_err().to_string());
        insta::assert_snapshot!([said.join("\n"), served.join("\n")].join("\n"));
    }
}
