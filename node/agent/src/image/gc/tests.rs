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
        let kind = Kind::of(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }
    snapshot
}

fn held(id: &str, name: &str) -> Held {
    Held { id: id.into(), names: vec![name.into()], ours: true, ..Held::default() }
}

fn template(image: &str) -> Value {
    json!({"spec": {"initContainers": [{"name": "i", "image": "init:1"}], "containers": [{"name": "c", "image": image}]}})
}

#[test]
fn what_any_template_names_stays_though_nothing_runs() {
    let agreed = image::TemplateImage { name: "moved:1".into(), id: "sha256:old".into(), source: None };
    let loaded = |name: &str, id: &str| {
        let name: ImageName = name.parse().unwrap();
        json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": quorate_objects::image::key(&name).unwrap().name()},
            "spec": {"name": name.to_string(), "id": id}})
    };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": 0, "template": template("web:1")}}),
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "old", "annotations": {(quorate_objects::image::pin_annotation("c")): agreed.to_string()}},
            "spec": {"replicas": 0, "template": template("moved:1")}}),
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "nightly"}, "spec": {"jobTemplate": {"spec": {"template": template("air-gapped:1")}}}}),
        json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {"name": "db-1"}, "data": {"spec": {"template": template("db:1")}}}),
        loaded("air-gapped:1", "sha256:loaded"),
        loaded("forgotten:1", "sha256:forgotten"),
    ]);
    let needed = Needed::of(&snapshot);
    let names = ["web:1", "docker.io/library/web:1", "init:1", "db:1"].map(|name| held("sha256:any", name));
    let ids = ["sha256:old", "sha256:loaded"].map(|id| held(id, "quorate/image:mark"));
    assert!(names.iter().chain(&ids).all(|image| needed.has(image)), "{needed:?}");
    assert!(!needed.has(&held("sha256:any", "web:2")) && !needed.has(&held("sha256:forgotten", "quorate/image:mark")));
    assert_eq!(needed.loaded, ["sha256:forgotten".to_owned()].into());
}

#[test]
fn what_only_jobs_and_pods_name_that_have_ended_is_not_needed() {
    let job = |name: &str, condition: &str| {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "status": status,
            "spec": {"template": template(&format!("{name}:1"))}})
    };
    let pod = |name: &str, phase: &str| {
        let spec = json!({"containers": [{"name": "c", "image": format!("{name}:1")}]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "shop"}, "spec": spec, "status": {"phase": phase}})
    };
    let needed = Needed::of(&snapshot(&[
        job("done", "Complete"),
        job("failed", "Failed"),
        job("paused", "Suspended"),
        pod("succeeded", "Succeeded"),
        pod("running", "Running"),
    ]));
    let names = ["done:1", "failed:1", "paused:1", "succeeded:1", "running:1"];
    assert_eq!(names.map(|name| needed.has(&held("sha256:any", name))), [false, false, true, false, true]);
}

#[test]
fn what_pods_agreed_on_stays_also_on_a_machine_that_has_it_under_another_id() {
    let source = format!("web@sha256:{}", "0a".repeat(32));
    let agreed = image::TemplateImage { name: "web:1".into(), id: "sha256:amd64".into(), source: Some(source.clone()) };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "annotations": {(quorate_objects::image::pin_annotation("c")): agreed.to_string()}},
            "spec": {"replicas": 0, "template": template("web:1")}}),
    ]);
    let needed = Needed::of(&snapshot);
    assert!(needed.has(&held("sha256:arm64", &source)), "no tag leads to what was fetched by its digest: {needed:?}");
    assert!(!needed.has(&held("sha256:arm64", &source.replace("0a", "0b"))));
    let digest = source.trim_start_matches("web@");
    assert!(needed.has(&held(digest, "quorate/image:mark")), "that is its id, and its tag has moved on: {needed:?}");
}

#[test]
fn what_a_template_names_by_its_digest_stays_under_whichever_name_it_came() {
    let digest = format!("sha256:{}", "0a".repeat(32));
    let nightly = |image: &str| {
        let spec = json!({"jobTemplate": {"spec": {"template": template(image)}}});
        let job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "nightly"}, "spec": spec});
        Needed::of(&snapshot(&[job]))
    };
    for name in [format!("web@{digest}"), format!("web:1@{digest}")] {
        let needed = nightly(&name);
        assert!(needed.has(&held(&digest, "web:1")), "containerd's store tells no digest of it but its id: {needed:?}");
        assert!(needed.has(&held("sha256:1", &format!("web@{digest}"))), "{needed:?}");
        assert!(!needed.has(&held("sha256:1", "web:1")), "{needed:?}");
    }
}

#[test]
fn what_an_engine_knows_by_another_id_than_the_cluster_stays() {
    let digest = "0a".repeat(32);
    let agreed = image::TemplateImage { name: "web:1".into(), id: format!("sha256:{digest}"), source: None };
    let snapshot = snapshot(&[
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "annotations": {(quorate_objects::image::pin_annotation("c")): agreed.to_string()}},
            "spec": {"replicas": 0, "template": template("web:1")}}),
    ]);
    let needed = Needed::of(&snapshot);
    assert!(needed.has(&held("sha256:1", &format!("quorate/image:1-0-0-{digest}"))), "its mark tells it");
    assert!(!needed.has(&held("sha256:1", "quorate/image:1-0-0-2")));
}

proptest! {
    #[test]
    fn only_our_own_unused_unneeded_images_go_and_the_least_recently_used_ones_first(
        images in prop::collection::vec((any::<bool>(), any::<bool>(), any::<bool>(), 0..1_000_u64), 0..20),
    ) {
        let now = at(1_000);
        let (mut held, mut needed, mut used) = (Vec::new(), Needed::default(), BTreeMap::new());
        for (number, (ours, in_use, wanted, last)) in images.iter().enumerate() {
            let id = format!("sha256:{number}");
            held.push(Held { id: id.clone(), names: vec![format!("image:{number}")], ours: *ours, used: *in_use, size: 0 });
            used.insert(id.clone(), at(*last));
            if *wanted {
                needed.ids.insert(id);
            }
        }
        let gone = removable(&held, &needed, &used, now);
        for image in &gone {
            prop_assert!(image.ours && !image.used && !needed.has(image) && now.since(used[&image.id]) >= AGE);
        }
        prop_assert!(gone.windows(2).all(|pair| used[&pair[0].id] <= used[&pair[1].id]));
        let may = images.iter().filter(|(ours, in_use, wanted, last)| *ours && !in_use && !wanted && *last <= 880).count();
        prop_assert_eq!(gone.len(), may, "all that may go is there to go");
    }
}

#[test]
fn images_begin_to_go_above_85_percent_and_stop_at_80() {
    let disk = |free| Disk { size: 1_000, free };
    assert_eq!([150, 149].map(|free| fuller(disk(free), HIGH)), [false, true]);
    assert_eq!([200, 199].map(|free| fuller(disk(free), LOW)), [false, true]);
}
