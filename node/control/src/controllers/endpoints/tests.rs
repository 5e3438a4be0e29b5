//! Endpoints controller tests.

use quorate_routing::endpoints::derive;

use super::*;
use crate::testing::{Cluster, pod};

fn service(selector: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {
        "clusterIP": "10.213.0.20", "selector": selector, "ports": [{"port": 80, "targetPort": 8080, "protocol": "TCP"}],
    }})
}

fn backend(index: u8) -> Value {
    let mut pod = pod(&format!("web-{index}"));
    pod["metadata"]["labels"] = json!({"app": "web"});
    pod["spec"]["nodeName"] = format!("n{}", index % 3 + 1).into();
    let conditions = json!([{"type": "Ready", "status": "True"}]);
    pod["status"] = json!({"phase": "Running", "podIP": format!("10.214.1.{index}"), "conditions": conditions});
    pod
}

fn all<'a>(cluster: &'a Cluster, kind: &Kind) -> Vec<&'a Object> {
    cluster.objects.list(kind).map(|stored| &stored.object).collect()
}

#[test]
fn selected_pods_are_published_until_the_service_is_deleted() {
    let mut cluster = Cluster::with_nodes(3);
    let service = cluster.apply(service(&json!({"app": "web"})));
    cluster.settle();
    assert_eq!(all(&cluster, &ENDPOINTS)[0].at(&["subsets"]), None);
    assert_eq!(all(&cluster, &ENDPOINTSLICES)[0].at(&["endpoints"]), Some(&json!([])));

    let [_, unready] = [5, 6].map(|index| cluster.apply(backend(index)));
    cluster.patch(&unready, &json!({"status": {"conditions": []}}));
    cluster.settle();
    let subset = &all(&cluster, &ENDPOINTS)[0].items(&["subsets"])[0];
    assert_eq!([&subset["addresses"][0]["ip"], &subset["notReadyAddresses"][0]["ip"]], ["10.214.1.5", "10.214.1.6"]);
    let [slice] = all(&cluster, &ENDPOINTSLICES)[..] else { panic!("the placeholder must be deleted") };
    assert_eq!(slice.items(&["ports"]), [json!({"name": "", "port": 8080, "protocol": "TCP"})]);
    let ready: Vec<_> = slice.items(&["endpoints"]).iter().map(|end| &end["conditions"]["ready"]).collect();
    assert_eq!(ready, [true, false]);

    cluster.remove(&service);
    cluster.settle();
    assert_eq!([&ENDPOINTS, &ENDPOINTSLICES].map(|kind| all(&cluster, kind).len()), [0, 0]);
}

#[test]
fn change_of_one_pod_rewrites_one_slice() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.apply(service(&json!({"app": "web"})));
    let pods: Vec<_> = (1..=150).map(|index| cluster.apply(backend(index))).collect();
    cluster.settle();
    let before = cluster.objects.revision();
    cluster.patch(&pods[0], &json!({"status": {"conditions": []}}));
    cluster.settle();
    let mut rewritten: Vec<_> = cluster.objects.list(&ENDPOINTSLICES).map(|slice| slice.modified > before).collect();
    rewritten.sort_unstable();
    assert_eq!(rewritten, [false, true]);
}

#[test]
fn user_endpoints_are_mirrored_and_routed() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(service(&Value::Null));
    let subsets = json!([{"addresses": [{"ip": "192.0.2.10"}], "ports": [{"port": 5432, "protocol": "TCP"}]}]);
    let endpoints = cluster
        .apply(json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "web"}, "subsets": subsets}));
    cluster.settle();
    let target = derive(&cluster.objects).remove(0).ports.remove(0).endpoints.remove(0);
    assert_eq!((target.endpoint.address.octets(), target.port), ([192, 0, 2, 10], 5432));

    cluster.apply(json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "own", "labels": {SERVICE_NAME: "web"}}}));
    cluster.remove(&endpoints);
    cluster.settle();
    assert_eq!(all(&cluster, &ENDPOINTSLICES).into_iter().map(Object::name).collect::<Vec<_>>(), ["own"]);
}

#[test]
fn endpoint_follows_the_zone_of_its_node_and_has_hints() {
    let mut cluster = Cluster::with_nodes(3);
    let service = cluster.apply(service(&json!({"app": "web"})));
    let pod = cluster.apply(backend(5));
    cluster.settle();
    let node = cluster.get(&pod).object.as_pod().node_name().unwrap().to_owned();
    let published = |cluster: &mut Cluster| {
        cluster.settle();
        let endpoint = &all(cluster, &ENDPOINTSLICES)[0].items(&["endpoints"])[0];
        json!([endpoint["zone"], endpoint["hints"]])
    };
    assert_eq!(published(&mut cluster), json!([null, null]));
    let labels = json!({"topology.kubernetes.io/zone": "hall"});
    cluster.patch(&quorate_objects::kinds::NODES.key(None, &node).unwrap(), &json!({"metadata": {"labels": labels}}));
    assert_eq!(published(&mut cluster), json!(["hall", null]));
    cluster.patch(&service, &json!({"spec": {"trafficDistribution": "PreferSameNode"}}));
    assert_eq!(
        published(&mut cluster),
        json!(["hall", {"forZones": [{"name": "hall"}], "forNodes": [{"name": node}]}])
    );
}

#[test]
fn slice_of_the_api_server_has_a_fixed_name() {
    let mut cluster = Cluster::with_nodes(1);
    let metadata = json!({"name": API_SERVICE, "namespace": "default"});
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}));
    cluster.apply(
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}}),
    );
    let subsets = json!([{"addresses": [{"ip": "192.0.2.10"}], "ports": [{"port": 7443}]}]);
    cluster.apply(json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets}));
    cluster.settle();
    assert_eq!(all(&cluster, &ENDPOINTSLICES).into_iter().map(Object::name).collect::<Vec<_>>(), [API_SERVICE]);
}
