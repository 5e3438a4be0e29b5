//! However large an object is that was taken, the cluster can go on with it.

use quorate_objects::object::MAX_OBJECT;
use quorate_proto::kv::txn::MAX_TXN;
use serde_json::json;

use crate::{
    pipeline::create,
    testing::{World, deployment, document, pod},
};

#[test]
fn whatever_is_taken_can_be_deleted_however_large_it_is() {
    let mut world = World::new();
    let of_size = |size: usize| {
        let mut manifest = pod("p");
        manifest["metadata"]["finalizers"] = json!(["example.com/a"]);
        manifest["spec"]["containers"][0]["args"] = json!(["x".repeat(size)]);
        manifest
    };
    let empty = document(&of_size(0));
    let rest = world.try_out(|snapshot, moment| create(&empty, snapshot, moment)).unwrap().object.to_string().len();
    let refusal = world.create(&of_size(MAX_OBJECT - rest + 1)).unwrap_err();
    assert_eq!(refusal.because, "the object has 1441793 bytes with its defaults, the limit is 1441792 (1.375 MiB)");
    world.create(&of_size(MAX_OBJECT - rest)).unwrap();
    assert!(world.delete("pod", "p", None).unwrap().txn.size() <= MAX_TXN);
    world.patch("pod", "p", &json!({"metadata": {"finalizers": null}})).unwrap();
    assert_eq!(world.get("pod", "p"), None);
}

#[test]
fn a_template_of_which_no_pod_could_be_made_is_refused() {
    let mut world = World::new();
    let of_size = |size: usize| {
        let mut manifest = deployment("web");
        manifest["spec"]["template"]["spec"]["containers"][0]["args"] = json!(["x".repeat(size)]);
        manifest
    };
    world.create(&of_size(700_000)).unwrap();
    let refusal = world.replace(&of_size(750_000)).unwrap_err();
    assert!(refusal.because.ends_with("the limit for both is 1441792 (1.375 MiB)"), "{refusal}");
}
