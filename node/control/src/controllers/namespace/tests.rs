//! Namespace controller tests.

use serde_json::json;

use crate::testing::{Cluster, deployment, pod};

#[test]
fn services_and_config_outlive_the_last_pod() {
    let mut cluster = Cluster::with_nodes(2);
    let shop = cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
    let mut web = deployment("web", 2, "web:1");
    web["metadata"]["namespace"] = "shop".into();
    cluster.apply(web);
    let others = ["Service", "ConfigMap", "Secret"].map(|kind| {
        cluster.apply(json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "web", "namespace": "shop"}}))
    });
    cluster.run();
    cluster.partitioned.push("n2".to_owned()); // The pod on n2 cannot finish terminating.
    cluster.patch(&shop, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    let decision = cluster.run();
    assert_eq!(
        (cluster.show(), decision.reasons[&shop].as_str()),
        (vec!["web n2 Terminating".to_owned()], "waiting for 1 pod to be deleted")
    );
    assert!(others.iter().all(|key| cluster.objects.get(key).is_some()));
    assert!(cluster.get(&shop).object.is_true("NamespaceContentRemaining"));

    cluster.partitioned.clear();
    cluster.run();
    assert!(cluster.objects.get(&shop).is_none() && others.iter().all(|key| cluster.objects.get(key).is_none()));
}

#[test]
fn deletes_namespace_with_large_pods() {
    let mut cluster = Cluster::with_nodes(2);
    let shop = cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
    for number in 0..30 {
        let mut large = pod(&format!("p{number}"));
        large["metadata"]["namespace"] = "shop".into();
        large["metadata"]["annotations"] = json!({"notes": "x".repeat(65_000)});
        cluster.apply(large);
    }
    cluster.run();
    cluster.patch(&shop, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    cluster.run();
    assert_eq!((cluster.show(), cluster.objects.get(&shop)), (Vec::new(), None));
}

#[test]
fn deletes_contents_before_namespace() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}));
    let mut web = deployment("web", 2, "web:1");
    web["metadata"]["namespace"] = "shop".into();
    cluster.apply(web);
    for number in 0..100 {
        cluster.apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c{number}"), "namespace": "shop"}}));
    }
    cluster.apply(pod("elsewhere"));
    cluster.run();
    cluster.patch(&key, &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}));
    let decision = cluster.settle();
    assert_eq!(decision.reasons[&key], "waiting for 2 pods to be deleted");
    cluster.run();
    assert_eq!(cluster.objects.all().filter(|stored| stored.key.namespace() == Some("shop")).count(), 0);
    assert!(cluster.objects.get(&key).is_none());
    assert_eq!(cluster.show(), ["elsewhere n1 Ready"]);
}
