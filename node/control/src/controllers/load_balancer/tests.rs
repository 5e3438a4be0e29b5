//! LoadBalancer controller tests.

use quorate_objects::kinds::NODES;
use quorate_proto::kv::key::Key;
use quorate_routing::endpoints::derive;
use serde_json::{Value, json};

use crate::testing::{Cluster, deployment, pod};

fn service(name: &str, kind: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": kind, "selector": {"app": "web"}, "ports": [{"port": 80}]}})
}

/// Creates ready nodes `n1`, `n2`, … with the addresses 10.99.0.1, 10.99.0.2, ….
fn nodes(count: u8) -> Cluster {
    let mut cluster = Cluster::with_nodes(count.into());
    for number in 1..=count {
        let addresses = [("Hostname", "x".to_owned()), ("InternalIP", format!("10.99.0.{number}"))];
        let addresses = addresses.map(|(kind, address)| json!({"type": kind, "address": address}));
        let node = NODES.key(None, &format!("n{number}")).unwrap();
        cluster.patch(&node, &json!({"status": {"addresses": addresses}}));
    }
    cluster
}

/// Returns a Service's ingress addresses.
fn ingress_ips(cluster: &Cluster, key: &Key) -> Vec<String> {
    let ingress = cluster.get(key).object.items(&["status", "loadBalancer", "ingress"]);
    ingress.iter().map(|entry| entry["ip"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn publishes_addresses_of_ready_nodes() {
    let mut cluster = nodes(2);
    let key = cluster.apply(service("web", "LoadBalancer"));
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1", "10.99.0.2"]);
    cluster.partitioned.push("n1".to_owned());
    cluster.set_node_ready("n1", "Unknown");
    cluster.settle();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.2"]);
    cluster.apply(service("web", "ClusterIP"));
    cluster.settle();
    assert_eq!(ingress_ips(&cluster, &key), [""; 0]);
}

#[test]
fn omits_excluded_nodes() {
    let mut cluster = nodes(2);
    let key = cluster.apply(service("web", "LoadBalancer"));
    let node = NODES.key(None, "n1").unwrap();
    let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    cluster.patch(&node, &json!({"metadata": {"labels": labels}}));
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.2"]);
}

#[test]
fn local_traffic_policy_lists_only_nodes_with_pods() {
    let mut cluster = nodes(3);
    let mut local = service("web", "LoadBalancer");
    local["spec"]["externalTrafficPolicy"] = json!("Local");
    let key = cluster.apply(local);
    let mut web = pod("web");
    web["metadata"]["labels"] = json!({"app": "web"});
    web["spec"]["nodeName"] = json!("n2");
    cluster.apply(web);
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.2"]);
}

#[test]
fn compose_port_omits_nodes_that_cannot_pass_on_the_client() {
    let mut cluster = nodes(3);
    for (node, mode) in [("n1", "Tunnel"), ("n2", "Direct"), ("n3", "Direct")] {
        let conditions = json!([
            {"type": "Ready", "status": "True"},
            {"type": "PodNetworkRelayed", "status": "False", "reason": mode},
        ]);
        cluster.patch(&NODES.key(None, node).unwrap(), &json!({"status": {"conditions": conditions}}));
    }
    let mut published = service("web", "LoadBalancer");
    published["metadata"]["labels"] = json!({quorate_objects::compose::SERVICE_LABEL: "web"});
    let key = cluster.apply(published);
    let mut web = pod("web");
    web["metadata"]["labels"] = json!({"app": "web"});
    web["spec"]["nodeName"] = json!("n2");
    cluster.apply(web);
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1", "10.99.0.2"]);
}

#[test]
fn host_port_excludes_node_unless_pod_is_selected() {
    let mut cluster = nodes(2);
    let mut proxy = pod("proxy");
    proxy["spec"]["nodeName"] = json!("n1");
    proxy["spec"]["containers"][0]["ports"] = json!([{"containerPort": 8080, "hostPort": 80}]);
    let proxy = cluster.apply(proxy);
    let key = cluster.apply(service("web", "LoadBalancer"));
    let decision = cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.2"]);
    assert_eq!(decision.reasons[&key], "port 80 on node n1 is used by pod default/proxy");
    cluster.patch(&proxy, &json!({"metadata": {"labels": {"app": "web"}}}));
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1", "10.99.0.2"]);
}

#[test]
fn first_service_owns_port_until_deleted() {
    let mut cluster = nodes(1);
    let first = cluster.apply(service("web", "LoadBalancer"));
    let second = cluster.apply(service("other", "LoadBalancer"));
    let decision = cluster.run();
    assert_eq!((ingress_ips(&cluster, &first).len(), ingress_ips(&cluster, &second).len()), (1, 0));
    assert_eq!(decision.reasons[&second], "port 80 is used on all nodes by service default/web");
    cluster.remove(&first);
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &second), ["10.99.0.1"]);
}

#[test]
fn floating_addresses_are_unique_and_stable() {
    let mut cluster = nodes(2);
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    let data = json!({"address-pool": "10.99.0.100-10.99.0.103", "cluster-address": "10.99.0.101"});
    cluster.apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
    let requested = [("a", ""), ("b", "10.99.0.100"), ("c", "10.99.0.100"), ("d", "10.99.0.1"), ("e", ""), ("f", "")];
    let keys = requested.map(|(name, address)| {
        let mut manifest = service(name, "LoadBalancer");
        manifest["spec"]["loadBalancerIP"] = address.into();
        cluster.apply(manifest)
    });
    let addresses = |cluster: &Cluster| keys.each_ref().map(|key| ingress_ips(cluster, key).concat());
    cluster.run();
    assert_eq!(addresses(&cluster), ["10.99.0.102", "10.99.0.100", "", "", "10.99.0.103", ""]);
    cluster.patch(&keys[0], &json!({"spec": {"type": "ClusterIP"}}));
    cluster.run();
    assert_eq!(addresses(&cluster), ["", "10.99.0.100", "", "", "10.99.0.103", "10.99.0.102"]);
}

#[test]
fn only_the_holder_of_a_port_has_it_on_the_cluster_address() {
    let mut cluster = nodes(1);
    let metadata = json!({"namespace": "kube-system", "name": "quorate-network"});
    let data = json!({"cluster-address": "10.99.0.101"});
    cluster.apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
    let keys = [("a", 5432, "true"), ("b", 5432, "true"), ("c", 6379, "false")].map(|(name, port, is_shared)| {
        let mut manifest = service(name, "LoadBalancer");
        manifest["spec"]["ports"][0]["port"] = port.into();
        manifest["metadata"]["annotations"] = json!({"quorate.dev/cluster-address": is_shared});
        cluster.apply(manifest)
    });
    cluster.run();
    assert_eq!(keys.map(|key| ingress_ips(&cluster, &key).join(" ")), ["10.99.0.101 10.99.0.1", "", "10.99.0.1"]);
    let routed = derive(&cluster.objects).into_iter().map(|service| service.load_balancer.foreign_addresses.len());
    assert_eq!(routed.collect::<Vec<_>>(), [1, 0, 0]);
}

#[test]
fn service_of_another_class_keeps_its_status() {
    let mut cluster = nodes(1);
    let mut manifest = service("web", "LoadBalancer");
    manifest["spec"]["loadBalancerClass"] = "example.com/metal".into();
    let key = cluster.apply(manifest);
    cluster.patch(&key, &json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}}));
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["192.0.2.7"]);
}

/// Installs a MetalLB controller whose account may use `verb` on the status of Services.
fn install_metallb(cluster: &mut Cluster, verb: &str, class: &str) -> Key {
    let (version, metadata) = ("rbac.authorization.k8s.io/v1", json!({"name": "metallb"}));
    let rule = json!({"apiGroups": [""], "resources": ["services/status"], "verbs": [verb]});
    cluster.apply(json!({"apiVersion": version, "kind": "ClusterRole", "metadata": metadata, "rules": [rule]}));
    cluster.apply(json!({
        "apiVersion": version, "kind": "ClusterRoleBinding", "metadata": metadata,
        "roleRef": {"kind": "ClusterRole", "name": "metallb"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "controller"}],
    }));
    let mut controller = deployment("controller", 0, "metallb/controller:1");
    controller["spec"]["template"]["spec"]["serviceAccountName"] = json!("controller");
    controller["spec"]["template"]["spec"]["containers"][0]["args"] = json!([format!("-lb-class={class}")]);
    cluster.apply(controller)
}

#[test]
fn metallb_has_the_services_while_it_is_installed() {
    let mut cluster = nodes(1);
    let controller = install_metallb(&mut cluster, "update", "");
    cluster.run();
    let key = cluster.apply(service("web", "LoadBalancer"));
    let decision = cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), [""; 0]);
    assert!(decision.reasons[&key].contains("IPAddressPool"));

    cluster.patch(&key, &json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7", "ipMode": "VIP"}]}}}));
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["192.0.2.7"]);
    let served = derive(&cluster.objects).remove(0);
    assert_eq!(served.load_balancer.foreign_addresses, [std::net::IpAddr::from([192, 0, 2, 7])]);
    assert!(!served.ports[0].on_nodes);

    cluster.remove(&controller);
    cluster.run();
    assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1"]);
}

#[test]
fn metallb_with_a_class_or_without_permission_changes_nothing() {
    for (verb, class) in [("update", "example.com/metal"), ("get", "")] {
        let mut cluster = nodes(1);
        install_metallb(&mut cluster, verb, class);
        cluster.run();
        let key = cluster.apply(service("web", "LoadBalancer"));
        cluster.run();
        assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1"], "{verb} {class}");
    }
}

#[test]
fn tenant_cannot_pose_as_metallb() {
    // Only `default/controller` is bound for the whole cluster.
    for (namespace, account) in [("shop", "controller"), ("default", "other")] {
        let mut cluster = nodes(1);
        cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
        install_metallb(&mut cluster, "update", "example.com/metal");
        cluster.apply(json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
            "metadata": {"name": "own", "namespace": namespace},
            "roleRef": {"kind": "ClusterRole", "name": "metallb"},
            "subjects": [{"kind": "ServiceAccount", "namespace": namespace, "name": account}],
        }));
        let mut imitation = deployment("imitation", 0, "metallb/controller:1");
        imitation["metadata"]["namespace"] = json!(namespace);
        imitation["spec"]["template"]["spec"]["serviceAccountName"] = json!(account);
        cluster.apply(imitation);
        cluster.run();
        let key = cluster.apply(service("web", "LoadBalancer"));
        cluster.run();
        assert_eq!(ingress_ips(&cluster, &key), ["10.99.0.1"], "{namespace}/{account}");
    }
}
