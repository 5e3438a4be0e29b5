//! Tests of the placement of services that mount the Docker socket.

use super::*;
use crate::{Cluster, Site};

const SOCKET: &str = "/var/run/docker.sock";

/// Converts a service with the socket for the native node n1, and returns whether it avoids native nodes.
fn avoids_native_nodes(site: Site, keys: &str, has_local_socket: bool) -> Result<bool, String> {
    let labels = [("quorate.dev/runtime".to_owned(), "native".to_owned())].into();
    let cluster = Cluster { node_count: 2, nodes: [("n1".to_owned(), labels)].into(), ..Cluster::default() };
    let options = Options { site: Site { cluster: Some(cluster), ..site }, ..options() };
    let text = web(&format!("volumes: ['{SOCKET}:{SOCKET}']\n{keys}"));
    let mut files = vec![("compose.yaml", text.as_str())];
    files.extend(has_local_socket.then_some((SOCKET, "")));
    let project = convert_files(&options, &files)?;
    Ok(pod(&project, "web")["affinity"].to_string().contains("quorate.dev/runtime"))
}

#[test]
fn service_needs_a_docker_node_unless_its_native_node_can_have_an_engine() {
    let site = |local_node: Option<&str>, has_docker_node| Site {
        local_node: local_node.map(str::to_owned),
        has_docker_node,
        ..Site::default()
    };
    for has_docker_node in [Some(true), None] {
        assert_eq!(avoids_native_nodes(site(None, has_docker_node), "", false), Ok(true));
    }
    for local_node in [None, Some("n1")] {
        let error = avoids_native_nodes(site(local_node, Some(false)), "", false).unwrap_err();
        assert!(error.contains("service web mounts /var/run/docker.sock, but"), "{error}");
    }
    assert_eq!(avoids_native_nodes(site(Some("n1"), Some(false)), "", true), Ok(false));
    let on_n1 = "deploy: {placement: {constraints: [node.hostname == n1]}}";
    assert_eq!(avoids_native_nodes(site(None, Some(false)), on_n1, false), Ok(false));
}
