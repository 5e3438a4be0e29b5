//! Tests of placement by the features that only some nodes support.

use quorate_objects::{kinds::NODES, pod::features::CONDITION};
use serde_json::json;

use crate::{
    object::pod_fit::PodFit,
    standby_images,
    testing::{Cluster, pod, replicaset},
};

fn declare(cluster: &mut Cluster, node: &str, features: &str) {
    let key = NODES.key(None, node).unwrap();
    let mut conditions = cluster.get(&key).object.items(&["status", "conditions"]).to_vec();
    conditions.retain(|condition| condition["type"] != CONDITION);
    conditions.push(json!({"type": CONDITION, "status": "True", "message": features}));
    cluster.patch(&key, &json!({"status": {"conditions": conditions, "nodeInfo": {"architecture": "amd64"}}}));
}

#[test]
fn pod_waits_for_a_node_that_declares_its_feature() {
    let volumes = json!([{"name": "model", "image": {"reference": "model:1"}}]);
    for (field, value, name, missing) in [
        (
            "hostUsers",
            json!(false),
            "UserNamespacesSupport",
            "`hostUsers: false` (needs `--runtime native` and Linux 6.3)",
        ),
        ("volumes", volumes, "ImageVolume", "image volumes (needs `--runtime native`)"),
        (
            "resources",
            json!({"limits": {"cpu": "1m"}}),
            "PodLevelResources",
            "pod-level `resources` (needs `--runtime native`)",
        ),
    ] {
        let mut cluster = Cluster::with_nodes(2);
        // A pod that differs in nothing else must not lend its cached verdicts.
        cluster.apply(pod("a"));
        cluster.run();
        let mut manifest = pod("b");
        manifest["spec"][field] = value;
        let key = cluster.apply(manifest);
        cluster.run();
        let waiting = cluster.get(&key).object.clone();
        let message = format!("0/2 nodes are available: 2 node(s) don't support {missing}");
        assert_eq!(waiting.condition("PodScheduled").unwrap()["message"], message);

        declare(&mut cluster, "n1", name);
        cluster.run();
        assert_eq!(cluster.show(), ["a n1 Ready", "b n1 Ready"], "{field}");
        let fit = PodFit::new(&waiting, &cluster.objects);
        let fits =
            ["n1", "n2"].map(|node| fit.obstacle(&cluster.objects.find(&NODES, None, node).unwrap().object).is_none());
        assert_eq!(fits, [true, false], "{field}");
    }
}

#[test]
fn image_of_a_volume_gets_a_standby_copy_on_a_node_that_can_mount_it() {
    let mut cluster = Cluster::with_nodes(3);
    for (node, features) in [("n1", "ImageVolume"), ("n2", ""), ("n3", "ImageVolume")] {
        declare(&mut cluster, node, features);
    }
    let mut set = replicaset("web", 1);
    set["metadata"]["annotations"] = json!({
        "images.quorate.dev/volume.model": "model:1 sha256:11",
        "images.quorate.dev/by.architecture": json!([{
            "container": "volume.model",
            "architecture": "amd64",
            "image": {"name": "model:1", "id": "sha256:11", "source": null},
        }]).to_string(),
    });
    set["spec"]["template"]["spec"]["volumes"] = json!([{"name": "model", "image": {"reference": "model:1"}}]);
    cluster.apply(set);
    cluster.run();
    let needed: Vec<_> =
        standby_images(&cluster.objects).into_iter().map(|image| (image.id, image.candidates)).collect();
    assert_eq!(needed, [("sha256:11".to_owned(), vec!["n3".to_owned()])]);
}
