use proptest::prelude::*;
use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{kv::txn::Txn, rpc::image};
use serde_json::json;

use super::*;

fn at(seconds: u64) -> Instant {
    Instant(Duration::from_secs(1_000 + seconds))
}

fn snapshot(objects: &[Value]) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for object in objects {
        let object = Object::from_value(object.clone()).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }
    snapshot
}

fn local_image(id: &str, name: &str) -> LocalImage {
    LocalImage { id: id.into(), names: vec![name.into()], owned: true, ..LocalImage::default() }
}

fn template(image: &str) -> Value {
    json!({"spec": {"initContainers": [{"name": "i", "image": "init:1"}], "containers": [{"name": "c", "image": image}]}})
}

#[test]
fn images_of_templates_without_replicas_are_referenced() {
    let pinned = image::TemplateImage { name: "moved:1".into(), id: "sha256:old".into(), source: None };
    let loaded = |name: &str, id: &str| {
        let name: ImageName = name.parse().unwrap();
        json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": quorate_objects::image::key(&name, None).unwrap().name()},
            "spec": {"name": name.to_string(), "id": id}})
    };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": 0, "template": template("web:1")}}),
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "old", "annotations": {(quorate_objects::image::pin_annotation("c")): pinned.to_string()}},
            "spec": {"replicas": 0, "template": template("moved:1")}}),
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "nightly"}, "spec": {"jobTemplate": {"spec": {"template": template("air-gapped:1")}}}}),
        json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {"name": "db-1"}, "data": {"spec": {"template": template("db:1")}}}),
        loaded("air-gapped:1", "sha256:loaded"),
        loaded("forgotten:1", "sha256:forgotten"),
    ]);
    let referenced = ReferencedImages::from_snapshot(&snapshot);
    let names = ["web:1", "docker.io/library/web:1", "init:1", "db:1"].map(|name| local_image("sha256:any", name));
    let ids = ["sha256:old", "sha256:loaded"].map(|id| local_image(id, "quorate/image:mark"));
    assert!(names.iter().chain(&ids).all(|image| referenced.contains(image)), "{referenced:?}");
    assert!(
        !referenced.contains(&local_image("sha256:any", "web:2"))
            && !referenced.contains(&local_image("sha256:forgotten", "quorate/image:mark"))
    );
    assert_eq!(referenced.loaded, ["sha256:forgotten".to_owned()].into());
}

#[test]
fn image_of_a_volume_is_referenced() {
    let volumes = json!([{"name": "cache", "emptyDir": {}}, {"name": "model", "image": {"reference": "model:1"}}]);
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 0, "template": {"spec": {"volumes": volumes}}}});
    let referenced = ReferencedImages::from_snapshot(&snapshot(&[deployment]));
    assert!(referenced.contains(&local_image("sha256:any", "model:1")));
    assert!(!referenced.contains(&local_image("sha256:any", "model:2")));
}

#[test]
fn finished_jobs_and_pods_reference_no_images() {
    let job = |name: &str, condition: &str| {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "status": status,
            "spec": {"template": template(&format!("{name}:1"))}})
    };
    let pod = |name: &str, phase: &str| {
        let spec = json!({"containers": [{"name": "c", "image": format!("{name}:1")}]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"}, "spec": spec, "status": {"phase": phase}})
    };
    let referenced = ReferencedImages::from_snapshot(&snapshot(&[
        job("done", "Complete"),
        job("failed", "Failed"),
        job("paused", "Suspended"),
        pod("succeeded", "Succeeded"),
        pod("running", "Running"),
    ]));
    let names = ["done:1", "failed:1", "paused:1", "succeeded:1", "running:1"];
    assert_eq!(
        names.map(|name| referenced.contains(&local_image("sha256:any", name))),
        [false, false, true, false, true]
    );
}

#[test]
fn pinned_image_is_referenced_under_another_id() {
    let source = format!("web@sha256:{}", "0a".repeat(32));
    let pinned = image::TemplateImage { name: "web:1".into(), id: "sha256:amd64".into(), source: Some(source.clone()) };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "annotations": {(quorate_objects::image::pin_annotation("c")): pinned.to_string()}},
            "spec": {"replicas": 0, "template": template("web:1")}}),
    ]);
    let referenced = ReferencedImages::from_snapshot(&snapshot);
    assert!(
        referenced.contains(&local_image("sha256:arm64", &source)),
        "an image pulled by digest has no tag: {referenced:?}"
    );
    assert!(!referenced.contains(&local_image("sha256:arm64", &source.replace("0a", "0b"))));
    let digest = source.trim_start_matches("web@");
    assert!(
        referenced.contains(&local_image(digest, "quorate/image:mark")),
        "the digest is the image ID and its tag has moved: {referenced:?}"
    );
}

#[test]
fn digest_reference_matches_under_any_name() {
    let digest = format!("sha256:{}", "0a".repeat(32));
    let nightly = |image: &str| {
        let spec = json!({"jobTemplate": {"spec": {"template": template(image)}}});
        let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "nightly"}, "spec": spec});
        ReferencedImages::from_snapshot(&snapshot(&[job]))
    };
    for name in [format!("web@{digest}"), format!("web:1@{digest}")] {
        let referenced = nightly(&name);
        assert!(
            referenced.contains(&local_image(&digest, "web:1")),
            "the containerd store reports the digest only as the ID: {referenced:?}"
        );
        assert!(referenced.contains(&local_image("sha256:1", &format!("web@{digest}"))), "{referenced:?}");
        assert!(!referenced.contains(&local_image("sha256:1", "web:1")), "{referenced:?}");
    }
}

#[test]
fn image_is_referenced_through_its_ownership_tag() {
    let digest = "0a".repeat(32);
    let pinned = image::TemplateImage { name: "web:1".into(), id: format!("sha256:{digest}"), source: None };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "annotations": {(quorate_objects::image::pin_annotation("c")): pinned.to_string()}},
            "spec": {"replicas": 0, "template": template("web:1")}}),
    ]);
    let referenced = ReferencedImages::from_snapshot(&snapshot);
    assert!(
        referenced.contains(&local_image("sha256:1", &format!("quorate/image:1-0-0-{digest}"))),
        "the ownership tag should identify the image"
    );
    assert!(!referenced.contains(&local_image("sha256:1", "quorate/image:1-0-0-2")));
}

proptest! {
    #[test]
    fn only_owned_unused_images_are_removable_in_lru_order(
        images in prop::collection::vec((any::<bool>(), any::<bool>(), any::<bool>(), 0..1_000_u64), 0..20),
    ) {
        let now = at(1_000);
        let (mut local, mut referenced, mut used) = (Vec::new(), ReferencedImages::default(), BTreeMap::new());
        for (number, (ours, in_use, is_referenced, last)) in images.iter().enumerate() {
            let id = format!("sha256:{number}");
            local.push(LocalImage { id: id.clone(), names: vec![format!("image:{number}")], owned: *ours, in_use: *in_use, size: 0 });
            used.insert(id.clone(), at(*last));
            if *is_referenced {
                referenced.ids.insert(id);
            }
        }
        let eligible = removable(&local, &referenced, &used, now);
        for image in &eligible {
            prop_assert!(image.owned && !image.in_use && !referenced.contains(image) && now.since(used[&image.id]) >= MIN_UNUSED_AGE);
        }
        prop_assert!(eligible.windows(2).all(|pair| used[&pair[0].id] <= used[&pair[1].id]));
        let may = images.iter().filter(|(ours, in_use, is_referenced, last)| *ours && !in_use && !is_referenced && *last <= 880).count();
        prop_assert_eq!(eligible.len(), may, "every eligible image should be returned");
    }
}

#[test]
fn gc_starts_above_85_percent_and_stops_at_80() {
    let disk = |free| DiskSpace { size: 1_000, free, ..DiskSpace::default() };
    let inodes = |inodes_free| DiskSpace { inodes: 1_000, inodes_free, ..disk(1_000) };
    assert_eq!([150, 149].map(|free| usage_exceeds(inodes(free), HIGH_THRESHOLD)), [false, true]);
    assert_eq!([150, 149].map(|free| usage_exceeds(disk(free), HIGH_THRESHOLD)), [false, true]);
    assert_eq!([200, 199].map(|free| usage_exceeds(disk(free), LOW_THRESHOLD)), [false, true]);
}
