//! Tests for the `managedFields` entries of server-side apply.

use super::*;

#[test]
fn managed_fields_are_timestamped_once_and_preserved() {
    let mut world = TestCluster::new();
    let mut expected = json!({"manager": "helm", "operation": "Apply", "apiVersion": "v1", "fieldsV1": {"f:data": {}}});
    let mut manifest = config_map("c", &json!({"a": "1"}));
    manifest["metadata"]["managedFields"] = json!([expected, {"manager": "elsewhere", "operation": "Update"}]);
    world.create(&manifest).unwrap();
    expected["time"] = json!("2027-01-15T08:00:00Z");
    let managed = |world: &TestCluster| world.get("cm", "c").unwrap().items(&["metadata", "managedFields"]).to_vec();
    assert_eq!(managed(&world), [expected.clone()]);

    manifest["metadata"]["managedFields"] = json!([{"manager": "forged", "operation": "Apply", "fieldsV1": {}}]);
    manifest["data"] = json!({"a": "2"});
    assert_eq!(world.replace(&manifest).unwrap().change, ChangeKind::Configured);
    world.apply(&manifest).unwrap();
    assert_eq!(managed(&world), [expected]);
    world.patch("cm", "c", &json!({"metadata": {"managedFields": [{}]}})).unwrap();
    assert!(managed(&world).is_empty());
}
