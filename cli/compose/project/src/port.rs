//! `quorate compose port`: print the address at which a port of a service is published.

use quorate_args::compose::ComposePort;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory::{self, service_of};
use quorate_objects::{accessors::Container, kinds::SERVICES, object::Object};
use quorate_proto::error::{ApiError, Reason};
use serde::Serialize;
use serde_json::Value;

use crate::replicas;

const FAILED: &str = "failed to find the port";

/// A published port, with the field names of `docker compose ps`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Publisher {
    #[serde(rename = "URL")]
    address: String,
    target_port: u64,
    published_port: u64,
    /// `tcp` or `udp`.
    protocol: String,
}

pub(crate) async fn run(session: &mut Session<'_>, project: &str, arguments: &ComposePort) -> Result<(), CliError> {
    let ComposePort { service, port, protocol, index, .. } = arguments;
    let pod = replicas::select_one(session, project, service, *index, FAILED).await?;
    let services = inventory::list(session, project, &[&SERVICES]).await?;
    let is_wanted = |it: &Publisher| it.target_port == u64::from(*port) && it.protocol == *protocol;
    let Some(Publisher { address, published_port, .. }) = publishers(&pod, &services).into_iter().find(is_wanted)
    else {
        let because = format!("service `{service}` does not publish port {port}/{protocol}");
        return Err(ApiError::new(Reason::NotFound, FAILED, because).hint("list it under `ports`").into());
    };
    match address.contains(':') {
        true => writeln!(session.console.out, "[{address}]:{published_port}")?,
        false => writeln!(session.console.out, "{address}:{published_port}")?,
    }
    Ok(())
}

/// Returns the ports through which clients outside the cluster reach a pod. `objects` are those of
/// its project.
pub(crate) fn publishers(pod: &Object, objects: &[Object]) -> Vec<Publisher> {
    let node_address = pod.as_pod().status().host_ip().unwrap_or("0.0.0.0");
    let mut publishers = Vec::new();
    for port in pod.as_pod().spec().containers().flat_map(Container::ports) {
        let address = port.host_ip().unwrap_or(node_address);
        publishers.extend(publisher(address, port.as_json(), "hostPort", "containerPort"));
    }
    let is_own = |object: &&Object| object.kind() == SERVICES.kind && service_of(object) == service_of(pod);
    for service in objects.iter().filter(is_own) {
        let published = match service.as_service().type_() {
            Some("LoadBalancer") => "port",
            Some("NodePort") => "nodePort",
            _ => continue,
        };
        let balancer = service.as_service().load_balancer_ingress().first();
        let address = balancer.and_then(|ingress| ingress["ip"].as_str()).unwrap_or(node_address);
        for port in service.as_service().ports() {
            publishers.extend(publisher(address, port, published, "targetPort"));
        }
    }
    publishers
}

/// Reads a port of a container or a Service. `published` and `target` name its fields.
fn publisher(address: &str, port: &Value, published: &str, target: &str) -> Option<Publisher> {
    Some(Publisher {
        address: address.to_owned(),
        target_port: port[target].as_u64()?,
        published_port: port[published].as_u64()?,
        protocol: port["protocol"].as_str().unwrap_or("TCP").to_lowercase(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_compose::SERVICE_LABEL;
    use serde_json::json;

    use super::*;

    fn object(kind: &str, spec: &Value, status: &Value) -> Object {
        let metadata = json!({"name": "web", "labels": {SERVICE_LABEL: "web"}});
        let value = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec, "status": status});
        Object::from_value(value).unwrap()
    }

    #[test]
    fn every_kind_of_published_port_has_a_reachable_address() {
        let ports = json!([{"containerPort": 79}, {"hostIP": "127.0.0.1", "hostPort": 82, "containerPort": 80}]);
        let pod = object("Pod", &json!({"containers": [{"ports": ports}]}), &json!({"hostIP": "10.0.0.1"}));
        let balancer = json!({"type": "LoadBalancer", "ports": [{"port": 53, "targetPort": 54, "protocol": "UDP"}]});
        let services = [
            object("Service", &json!({"ports": [{"port": 80, "targetPort": 80}]}), &json!({})),
            object("Service", &balancer, &json!({"loadBalancer": {"ingress": [{"ip": "10.0.0.9"}]}})),
            object(
                "Service",
                &json!({"type": "NodePort", "ports": [{"nodePort": 30001, "targetPort": 81}]}),
                &json!({}),
            ),
        ];
        let expected = json!([
            {"URL": "127.0.0.1", "PublishedPort": 82, "TargetPort": 80, "Protocol": "tcp"},
            {"URL": "10.0.0.9", "PublishedPort": 53, "TargetPort": 54, "Protocol": "udp"},
            {"URL": "10.0.0.1", "PublishedPort": 30001, "TargetPort": 81, "Protocol": "tcp"},
        ]);
        assert_eq!(json!(publishers(&pod, &services)), expected);
    }
}
