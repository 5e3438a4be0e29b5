//! Resource quota admission.

use insta::assert_snapshot;
use serde_json::json;

use crate::testing::{TestCluster, pod};

#[test]
fn quota_rejects_objects_over_the_limit() {
    let mut world = TestCluster::new();
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": {"pods": "1"}}});
    world.apply(&quota).unwrap();
    world.apply(&pod("a")).unwrap();
    assert_snapshot!(world.apply(&pod("b")).unwrap_err(), @r"
    error: failed to apply pod/b
      because: exceeded quota: shop, requested: pods=1, used: pods=1, limited: pods=1
      hint: see `quorate get quota,limits -n default`
    ");
    assert_eq!(world.get("quota", "shop").unwrap().text(&["status", "used", "pods"]), Some("1"));
}
