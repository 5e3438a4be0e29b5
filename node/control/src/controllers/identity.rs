//! Controllers for the objects that RBAC and in-cluster clients need: the default roles, aggregated
//! ClusterRoles, the `kubernetes` Service, and each namespace's service account and CA certificate.
//!
//! Invariant: nothing is created while a node runs a release without RBAC and tokens.

use std::{collections::BTreeMap, net::IpAddr};

use quorate_objects::{
    dual_stack::DualStack,
    identity::{self, API_SERVICE, DEFAULT_SERVICE_ACCOUNT, FRONT_PROXY_NAME, ROOT_CA_CONFIG_MAP},
    json_list::items,
    kinds::{CONFIGMAPS, ENDPOINTS, Kind, NAMESPACES, SERVICEACCOUNTS, SERVICECIDRS, SERVICES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::default_policy::{self, AUTO_UPDATE};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::{Value, json};

use crate::{
    admission::propose_separably,
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, set_condition, update},
    state::ClusterState,
};

/// Creates the default roles and bindings, and restores the rules and subjects that they lack.
/// Additions by users are kept.
pub(crate) fn reconcile_default_policy(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    if identity::root_ca(state.objects).is_none() {
        return decision;
    }
    let steps = default_policy::objects().into_iter().filter_map(|(kind, desired)| {
        ensure(state.objects, context, kind, &desired, |object| {
            if object.annotation(AUTO_UPDATE) == Some("false") {
                return;
            }
            // The aggregation controller owns the rules of an aggregated role.
            let fields: &[_] = if object.at(&["aggregationRule"]).is_some() { &[] } else { &["rules", "subjects"] };
            for field in fields {
                let present = object.items(&[field]);
                let missing = items(&desired[field]).iter().filter(|item| !present.contains(item));
                let all: Vec<_> = present.iter().chain(missing).cloned().collect();
                if all.len() > present.len() {
                    object.set(&[field], all);
                }
            }
        })
    });
    propose_separably(&mut decision, steps, state.objects);
    decision
}

/// Sets the rules of a ClusterRole to those that its `aggregationRule` selects.
pub(crate) fn aggregate_role(
    state: &ClusterState<'_>,
    _: &ReconcileContext<'_>,
    role: &Stored,
    decision: &mut Decision,
) {
    let rules = default_policy::aggregated_rules(&role.object, state.objects);
    if let Some(rules) = rules.filter(|rules| rules != role.object.items(&["rules"])) {
        let mut aggregated = role.object.clone();
        aggregated.set(&["rules"], rules);
        decision.propose(update(Txn::new(), role, &aggregated));
    }
}

/// Maintains the `default` ServiceAccount and the `kube-root-ca.crt` ConfigMap of a namespace.
pub(crate) fn reconcile_namespace(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    namespace: &Stored,
    decision: &mut Decision,
) {
    let Some(certificate) = identity::root_ca(state.objects) else { return };
    let named = |kind, name| new_object(kind, namespace.object.name(), name);
    let data = json!({"ca.crt": certificate});
    let steps = [
        ensure(state.objects, context, &SERVICEACCOUNTS, &named(&SERVICEACCOUNTS, DEFAULT_SERVICE_ACCOUNT), |_| {}),
        ensure(state.objects, context, &CONFIGMAPS, &named(&CONFIGMAPS, ROOT_CA_CONFIG_MAP), |map| {
            map.set(&["data"], data);
        }),
    ];
    propose_separably(decision, steps.into_iter().flatten(), state.objects);
    if namespace.object.name() == "kube-system" {
        // Aggregated API servers read this to authenticate the requests that nodes forward.
        let data = json!({
            "requestheader-client-ca-file": certificate,
            "requestheader-allowed-names": json!([FRONT_PROXY_NAME]).to_string(),
            "requestheader-username-headers": r#"["X-Remote-User"]"#,
            "requestheader-group-headers": r#"["X-Remote-Group"]"#,
            "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
        });
        let map = named(&CONFIGMAPS, "extension-apiserver-authentication");
        decision.propose_each(ensure(state.objects, context, &CONFIGMAPS, &map, |map| map.set(&["data"], data)));
    }
}

/// Maintains the Service `default/kubernetes`. Its Endpoints list the nodes for API clients. The
/// service proxy ignores them, because every node answers the Service's address itself.
pub(crate) fn reconcile_api_service(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let (objects, mut decision) = (state.objects, Decision::default());
    let Some(network) = identity::service_network(objects).filter(|_| identity::is_supported(objects)) else {
        return decision;
    };
    let address = identity::api_service_address(network);
    let mut nodes_by_port = BTreeMap::<_, Vec<_>>::new();
    let lost = objects.nodes().filter(|node| node.object.as_node().ready_status() == Some("Unknown"));
    let lost_addresses: Vec<IpAddr> = lost
        .flat_map(|node| node.object.items(&["status", "addresses"]))
        .filter_map(|address| address["address"].as_str()?.parse().ok())
        .collect();
    let mut endpoints = Vec::from_iter(identity::api_endpoints(objects));
    if endpoints.iter().any(|endpoint| !lost_addresses.contains(&endpoint.ip())) {
        endpoints.retain(|endpoint| !lost_addresses.contains(&endpoint.ip()));
    }
    for endpoint in endpoints {
        nodes_by_port.entry(endpoint.port()).or_default().push(json!({"ip": endpoint.ip()}));
    }
    let Some(target_port) = nodes_by_port.keys().next() else { return decision };
    let mut service = new_object(&SERVICES, "default", API_SERVICE);
    service["metadata"]["labels"] = json!({"component": "apiserver", "provider": "kubernetes"});
    service["spec"] = json!({
        "type": "ClusterIP", "clusterIP": address.ip(), "clusterIPs": [address.ip()], "sessionAffinity": "None",
        "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack", "internalTrafficPolicy": "Cluster",
        "ports": [{"name": "https", "protocol": "TCP", "port": address.port(), "targetPort": target_port}],
    });
    service["status"] = json!({"loadBalancer": {}});
    match objects.find(&SERVICES, Some("default"), API_SERVICE) {
        None => decision.propose_each(ensure(objects, context, &SERVICES, &service, |_| {})),
        // A user created this Service before the upgrade, so its endpoints are not the nodes.
        Some(stored) if stored.object.as_service().cluster_ip() != Some(&address.ip().to_string()) => {}
        Some(stored) if !stored.object.as_service().selector().is_empty() => {}
        Some(_) => {
            let subset = |(port, addresses)| json!({"addresses": addresses, "ports": [{"name": "https", "protocol": "TCP", "port": port}]});
            let subsets: Vec<_> = nodes_by_port.into_iter().map(subset).collect();
            let endpoints = new_object(&ENDPOINTS, "default", API_SERVICE);
            decision.propose_each(ensure(objects, context, &ENDPOINTS, &endpoints, |object| {
                object.set(&["subsets"], subsets);
            }));
        }
    }
    decision
}

/// Publishes the cluster's service ranges as the ServiceCIDR `kubernetes`.
pub(crate) fn reconcile_service_range(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let (objects, mut decision) = (state.objects, Decision::default());
    let Some(ipv4) = objects.cluster().and_then(|cluster| cluster.object.text(&["spec", "serviceRange"])) else {
        return decision;
    };
    let ipv6 = ipv4.parse().ok().and_then(|range| DualStack::read(objects).to_ipv6_network(range));
    let mut ranges = vec![ipv4.to_owned()];
    ranges.extend(ipv6.map(|range| range.to_string()));
    let metadata = json!({"name": API_SERVICE});
    let initial = json!({"apiVersion": SERVICECIDRS.api_version(), "kind": SERVICECIDRS.kind, "metadata": metadata});
    decision.propose_each(ensure(objects, context, &SERVICECIDRS, &initial, |object| {
        object.set(&["spec", "cidrs"], ranges);
        let message = "Service IPs are allocated from this range";
        set_condition(object, Condition { kind: "Ready", status: "True", reason: "Ready", message }, context.wall);
    }));
    decision
}

fn new_object(kind: &Kind, namespace: &str, name: &str) -> Value {
    json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"namespace": namespace, "name": name}})
}

/// Returns the transaction that applies `repair` to an object, which is first created from `initial`
/// if it does not exist. Returns `None` if there is nothing to write.
pub(super) fn ensure(
    objects: &Snapshot,
    context: &ReconcileContext<'_>,
    kind: &Kind,
    initial: &Value,
    repair: impl FnOnce(&mut Object),
) -> Option<Txn> {
    let namespace = initial["metadata"]["namespace"].as_str();
    let key = kind.key(namespace, initial["metadata"]["name"].as_str()?).ok()?;
    if let Some(stored) = objects.get(&key) {
        let mut object = stored.object.clone();
        repair(&mut object);
        return (object != stored.object).then(|| update(Txn::new(), stored, &object));
    }
    // Checked only here, so that a task whose objects exist does not depend on the `Cluster` object.
    if !identity::is_supported(objects) {
        return None;
    }
    let mut txn = Txn::new();
    if let Some(name) = namespace {
        let namespace = objects.find(&NAMESPACES, None, name).filter(|found| !found.object.is_terminating())?;
        txn = txn.expect(namespace.key.clone(), Some(namespace.modified));
    }
    let mut object = Object::from_value(initial.clone()).ok()?;
    object.merge(&json!({"metadata": {"uid": context.random.uid(), "creationTimestamp": rfc3339(context.wall), "generation": 1}}));
    repair(&mut object);
    Some(txn.create(key, object.to_document()))
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, NODES};

    use super::*;
    use crate::testing::Cluster;

    /// Returns a settled cluster with a CA.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::with_nodes(1);
        let spec = json!({"serviceRange": "10.213.0.0/16", "authority": {"certificate": "A".repeat(80)}});
        cluster.apply(
            json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"}, "spec": spec}),
        );
        for name in ["default", "shop"] {
            cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}));
        }
        let status = json!({
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 7443}},
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
        });
        cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"status": status}));
        cluster.settle();
        cluster
    }

    fn find(cluster: &Cluster, kind: &Kind, namespace: &str, name: &str) -> Option<Object> {
        cluster.state().objects.find(kind, Some(namespace), name).map(|stored| stored.object.clone())
    }

    #[test]
    fn standard_objects_are_created() {
        let expected = [
            (&SERVICEACCOUNTS, "shop", "default"),
            (&CONFIGMAPS, "shop", ROOT_CA_CONFIG_MAP),
            (&SERVICES, "default", API_SERVICE),
            (&ENDPOINTS, "default", API_SERVICE),
            (&CLUSTERROLEBINDINGS, "", "cluster-admin"),
        ];
        let exists =
            |cluster: &Cluster| expected.map(|(kind, namespace, name)| find(cluster, kind, namespace, name).is_some());
        let cluster = cluster();
        assert_eq!(exists(&cluster), [true; 5]);
        let service = find(&cluster, &SERVICES, "default", API_SERVICE).unwrap();
        assert_eq!(service.text(&["spec", "clusterIP"]), Some("10.213.0.1"));
    }

    #[test]
    fn root_ca_is_restored_until_the_namespace_is_deleted() {
        let mut cluster = cluster();
        let key = CONFIGMAPS.key(Some("shop"), ROOT_CA_CONFIG_MAP).unwrap();
        cluster.patch(&key, &json!({"data": {"ca.crt": "edited"}}));
        cluster.settle();
        let lines: Vec<_> = cluster.get(&key).object.text(&["data", "ca.crt"]).unwrap().lines().map(str::len).collect();
        assert_eq!(lines, [27, 64, 16, 25]);
        let namespace = NAMESPACES.key(None, "shop").unwrap();
        cluster.patch(&namespace, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
        cluster.settle();
        assert_eq!(find(&cluster, &CONFIGMAPS, "shop", ROOT_CA_CONFIG_MAP), None);
    }

    #[test]
    fn aggregated_rules_follow_their_source_transitively() {
        let mut cluster = cluster();
        let rule = json!({"verbs": ["get"], "apiGroups": ["example.com"], "resources": ["gizmos"]});
        let metadata = json!({"name": "gizmos", "labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
        let key = cluster.apply(json!({"apiVersion": CLUSTERROLES.api_version(), "kind": "ClusterRole", "metadata": metadata, "rules": [rule]}));
        let admin_has_rule = |cluster: &mut Cluster| {
            cluster.settle();
            find(cluster, &CLUSTERROLES, "", "admin").unwrap().items(&["rules"]).contains(&rule)
        };
        assert!(admin_has_rule(&mut cluster));
        cluster.remove(&key);
        assert!(!admin_has_rule(&mut cluster));
    }

    #[test]
    fn default_binding_is_repaired_unless_it_opts_out() {
        let mut cluster = cluster();
        let key = CLUSTERROLEBINDINGS.key(None, "system:discovery").unwrap();
        for (auto_update, expected) in [("true", 2), ("false", 1)] {
            let subjects = [default_policy::reference("User", "ada")];
            cluster
                .patch(&key, &json!({"metadata": {"annotations": {AUTO_UPDATE: auto_update}}, "subjects": subjects}));
            cluster.settle();
            assert_eq!(cluster.get(&key).object.items(&["subjects"]).len(), expected);
        }
    }
}
