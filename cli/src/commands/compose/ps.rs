//! `quorate compose ps`: list the pods of a project and the addresses of its services.

use quorate_compose::PROJECT_LABEL;
use quorate_objects::{
    kinds::{INGRESSES, PODS},
    object::Object,
};
use serde_json::Value;

use super::inventory::{self, ROUTING_KINDS, service_of};
use crate::{
    error::CliError,
    output::TableWriter,
    session::{Filter, Session},
};

/// The columns of the server's pod table that are shown.
const POD_COLUMNS: [&str; 6] = ["NAME", "READY", "STATUS", "RESTARTS", "AGE", "NODE"];

pub(super) async fn run(session: &mut Session<'_>, project: &str) -> Result<(), CliError> {
    let filter = Filter { labels: format!("{PROJECT_LABEL}={project}"), ..Filter::default() };
    let table = session.query_for_display(async |session| session.table(&PODS, &filter).await).await??;
    let objects = inventory::list(session, project, &[ROUTING_KINDS, &[&PODS]].concat()).await?;
    let columns = POD_COLUMNS.map(|name| table.columns.iter().position(|column| column.name == name));
    let mut rows = Vec::new();
    for row in &table.rows {
        let pod = objects.iter().find(|object| object.kind() == PODS.kind && object.name() == row.name);
        let Some(service) = pod.and_then(service_of) else { continue };
        let cells = columns.iter().map(|column| column.and_then(|at| row.cells.get(at)).cloned().unwrap_or_default());
        let addresses = addresses(&objects, service);
        let addresses = if addresses.is_empty() { "<none>".to_owned() } else { addresses.join(", ") };
        rows.push([service.to_owned()].into_iter().chain(cells).chain([addresses]).collect::<Vec<_>>());
    }
    if rows.is_empty() {
        return Ok(session.print_no_resources(true)?);
    }
    rows.sort();
    rows.insert(0, ["SERVICE"].into_iter().chain(POD_COLUMNS).chain(["ADDRESSES"]).map(str::to_owned).collect());
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}

/// Returns the URLs and published ports of a service, from the project's Ingresses, Services and pods.
pub(super) fn addresses(objects: &[Object], service: &str) -> Vec<String> {
    let own = objects.iter().filter(|object| service_of(object) == Some(service) && !object.is_terminating());
    let mut addresses = Vec::new();
    for object in own {
        addresses.extend(match object.kind() {
            kind if kind == INGRESSES.kind => urls(object),
            kind if kind == PODS.kind => host_ports(object),
            _ => ports(object),
        });
    }
    addresses
}

fn host_ports(pod: &Object) -> Vec<String> {
    let Some(node) = pod.as_pod().spec().node_name() else { return Vec::new() };
    let ports = pod.items(&["spec", "containers"]).iter().filter_map(|container| container["ports"].as_array());
    let format = |port: &Value| match port["hostIP"].as_str() {
        Some(address) => format!("{} on {node}", mapping(address, port, "hostPort", "containerPort")),
        None => mapping(node, port, "hostPort", "containerPort"),
    };
    ports.flatten().filter(|port| port.get("hostPort").is_some()).map(format).collect()
}

/// Formats a port as `docker ps` does. `published` and `target` name its fields.
fn mapping(address: &str, port: &Value, published: &str, target: &str) -> String {
    let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
    format!("{address}:{}->{}/{protocol}", port[published], port[target])
}

fn urls(ingress: &Object) -> Vec<String> {
    let scheme = if ingress.annotation("quorate.dev/tls").is_some() { "https" } else { "http" };
    let mut urls = Vec::new();
    for rule in ingress.items(&["spec", "rules"]) {
        let host = rule["host"].as_str().unwrap_or("*");
        let paths = rule["http"]["paths"].as_array().into_iter().flatten().filter_map(|path| path["path"].as_str());
        // A path that strips its prefix ends with a regular expression group.
        urls.extend(paths.map(|path| format!("{scheme}://{host}{}", path.trim_end_matches("/?(.*)"))));
    }
    urls
}

fn ports(service: &Object) -> Vec<String> {
    let field = match service.text(&["spec", "type"]) {
        Some("LoadBalancer") => "port",
        Some("NodePort") => "nodePort",
        _ => return Vec::new(),
    };
    let address = match service.items(&["status", "loadBalancer", "ingress"]) {
        [only] => only["ip"].as_str().unwrap_or("*"),
        _ => "*",
    };
    service.items(&["spec", "ports"]).iter().map(|port| mapping(address, port, field, "targetPort")).collect()
}

#[cfg(test)]
mod tests {
    use quorate_compose::SERVICE_LABEL;
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_cover_routes_and_every_kind_of_port() {
        let host_port = json!({"hostIP": "127.0.0.1", "hostPort": 82, "containerPort": 80});
        let objects = [
            ("Ingress", json!({"rules": [{"host": "a.test", "http": {"paths": [{"path": "/v1/?(.*)"}]}}]})),
            ("Service", json!({"ports": [{"port": 80, "targetPort": 80}]})),
            ("Service", json!({"type": "LoadBalancer", "ports": [{"port": 53, "targetPort": 54, "protocol": "UDP"}]})),
            ("Service", json!({"type": "NodePort", "ports": [{"nodePort": 30001, "targetPort": 80}]})),
            ("Pod", json!({"nodeName": "n1", "containers": [{"ports": [host_port]}]})),
        ];
        let objects = objects.map(|(kind, spec)| {
            let metadata = json!({"name": "a", "labels": {SERVICE_LABEL: "web"}});
            Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
        });
        let expected = ["http://a.test/v1", "*:53->54/udp", "*:30001->80/tcp", "127.0.0.1:82->80/tcp on n1"];
        assert_eq!(addresses(&objects, "web"), expected);
        assert!(addresses(&objects, "db").is_empty());
    }
}
