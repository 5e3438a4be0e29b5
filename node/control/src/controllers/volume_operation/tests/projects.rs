//! Compose projects: volumes in place, the claims that stay together, and the restore after the loss of a machine.

use quorate_objects::compose::{PROJECT_CLAIM, PROJECT_LABEL};
use quorate_policy::pod_security::ENFORCE;
use quorate_proto::rpc::volume::MAX_VOLUMES;
use quorate_storage::{
    in_place::{HOST_PATH, SEPARATE},
    volume_operation::{create::MAX_MOVED_VOLUMES, markers},
};

use super::*;
use crate::controllers::persistent_volume::SELECTED_NODE;

/// Returns a cluster in which a project without pods has its project claim and `count` volumes in place on n1.
fn project(count: usize) -> Cluster {
    let mut cluster = empty_cluster();
    for name in (0..count).map(|number| format!("bind-{number}")).chain([PROJECT_CLAIM.to_owned()]) {
        let mut own = claim(&name);
        own["metadata"]["labels"] = json!({PROJECT_LABEL: "shop"});
        own["metadata"]["annotations"] = json!({SELECTED_NODE: "n1", HOST_PATH: format!("/srv/{name}")});
        cluster.apply(own);
    }
    cluster.run();
    cluster
}

fn plan_restore_on(cluster: &Cluster, node: &str) -> Result<Operation, CreateError> {
    let claims = [RestoredClaim { claim: cluster.stored_claim(DATA), from: None }];
    cluster.new_operation().restore(&cluster.objects, "default", &claims, BACKUP.to_owned(), Some(node), false)
}

#[test]
fn stopped_project_moves_as_a_whole_with_its_paths() {
    let mut cluster = project(2);
    let id = cluster.start_operation(cluster.plan_move("bind-0", Some("n2")));
    let volumes = cluster.operation(&id).volumes;
    let paths: Vec<String> = volumes.into_iter().map(|volume| volume.in_place.unwrap().directory).collect();
    assert_eq!(paths, ["/srv/bind-0", "/srv/bind-1", "/srv/compose-home"]);
}

#[test]
fn move_does_not_replace_the_data_of_another_project() {
    for (path, is_refused) in
        [("/srv/bind-0", true), ("/srv", true), ("/srv/bind-0/logs", true), ("/srv/bind-00", false)]
    {
        let mut cluster = project(1);
        let mut other = claim("other");
        other["metadata"]["annotations"] = json!({SELECTED_NODE: "n2", HOST_PATH: path});
        cluster.apply(other);
        cluster.run();
        let id = cluster.start_operation(cluster.plan_move("bind-0", Some("n2")));
        let error = cluster.operation(&id).error;
        assert_eq!(error.is_some_and(|error| error.contains("its data would be replaced")), is_refused, "{path}");
    }
}

#[test]
fn project_beyond_the_limit_of_an_operation_is_backed_up_in_parts() {
    let cluster = project(MAX_VOLUMES);
    assert_eq!(cluster.plan_backup("bind-0", true).unwrap().volumes.len(), 1);
}

#[test]
fn largest_project_moves_in_one_operation() {
    let mut cluster = project(MAX_MOVED_VOLUMES - 1);
    let id = cluster.start_operation(cluster.plan_move("bind-0", Some("n2")));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.operation(&id).volumes.len(), MAX_MOVED_VOLUMES);
    assert_eq!(cluster.volume_node("bind-18"), "n2");
    let refusal = project(MAX_MOVED_VOLUMES).plan_move("bind-0", Some("n2"));
    assert!(matches!(refusal, Err(CreateError::TooManyVolumes { limit: MAX_MOVED_VOLUMES })));
}

#[test]
fn path_is_not_used_once_its_namespace_forbids_host_paths() {
    let mut cluster = project(1);
    let metadata = json!({"name": "default", "labels": {ENFORCE: "baseline"}});
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
    let id = cluster.start_operation(cluster.plan_restore("bind-0"));
    assert!(cluster.operation_error(&id).contains("forbids host paths"));
}

#[test]
fn restore_on_another_node_gives_up_only_the_copy_of_a_node_that_is_not_ready() {
    let mut cluster = database();
    assert!(matches!(plan_restore_on(&cluster, "n3"), Err(CreateError::DataElsewhere { .. })));

    cluster.partitioned.extend(["n1".to_owned()]);
    cluster.advance(60);
    let id = cluster.start_operation(plan_restore_on(&cluster, "n3"));
    cluster.complete_steps_until(&id, Phase::Stopping);
    assert_eq!(cluster.volume_node(DATA), "n1");

    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.show(), ["db n3 Ready"]);
    assert!(markers::is_outdated(cluster.volume_of(DATA), None));
}

#[test]
fn node_that_returns_during_the_download_keeps_its_data() {
    let mut cluster = database();
    cluster.partitioned.extend(["n1".to_owned()]);
    cluster.advance(60);
    let id = cluster.start_operation(plan_restore_on(&cluster, "n3"));
    cluster.complete_steps_until(&id, Phase::Copying);

    cluster.partitioned.clear();
    cluster.advance(5);
    assert!(cluster.operation_error(&id).contains("is Ready"));
    assert_eq!(cluster.volume_node(DATA), "n1");
    assert!(cluster.is_released(DATA));
}

#[test]
fn operation_that_is_too_large_for_a_transaction_says_so_until_it_fits() {
    let mut cluster = project(8);
    let set_notes = |cluster: &mut Cluster, note: &str| {
        for number in 0..8 {
            let mut claim = cluster.stored_claim(&format!("bind-{number}")).clone();
            claim.set(&["metadata", "annotations", "note"], note);
            cluster.apply(claim.into_value());
        }
        cluster.run();
    };
    set_notes(&mut cluster, &"x".repeat(200_000));
    let id = cluster.start_operation(cluster.plan_backup("bind-0", false));
    let stalled = cluster.operation(&id);
    assert_eq!(stalled.phase, Phase::Pending);
    assert!(stalled.waiting.unwrap().contains("exceeds the limit"));

    set_notes(&mut cluster, "short");
    assert_eq!(cluster.operation(&id).phase, Phase::Opening);
}

#[test]
fn project_without_bind_mounts_is_backed_up_once_its_namespace_forbids_host_paths() {
    let mut cluster = project(0);
    let metadata = json!({"name": "default", "labels": {ENFORCE: "baseline"}});
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
    let id = cluster.start_operation(cluster.plan_backup(PROJECT_CLAIM, false));
    let backup = cluster.operation(&id);
    assert_eq!((backup.phase, &backup.volumes[0].in_place), (Phase::Opening, &None));
}

#[test]
fn restore_and_move_refuse_while_another_project_writes_to_the_directory() {
    for (path, is_refused) in
        [("/srv/bind-0", true), ("/srv/bind-0/logs", true), ("/srv", false), ("/srv/other", false)]
    {
        for is_move in [false, true] {
            let mut cluster = project(1);
            let container =
                json!({"name": "app", "image": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
            cluster.apply(json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer", "labels": {PROJECT_LABEL: "blog"}},
                "spec": {"nodeName": "n1", "containers": [container], "volumes": [{"name": "data", "hostPath": {"path": path}}]},
            }));
            cluster.run();
            let planned =
                if is_move { cluster.plan_move("bind-0", Some("n2")) } else { cluster.plan_restore("bind-0") };
            let id = cluster.start_operation(planned);
            let error = cluster.operation(&id).error;
            assert_eq!(error.is_some_and(|error| error.contains("project blog also writes")), is_refused, "{path}");
        }
    }
}

const LIBRARY: &str = "bind-library";

/// Returns a project with a volume in place and a separate volume, which another project writes to as well.
fn project_with_library() -> Cluster {
    let mut cluster = project(1);
    let mut library = claim(LIBRARY);
    library["metadata"]["labels"] = json!({PROJECT_LABEL: "shop"});
    library["metadata"]["annotations"] = json!({SELECTED_NODE: "n1", HOST_PATH: "/media", SEPARATE: "true"});
    cluster.apply(library);
    let container = json!({"name": "app", "image": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    cluster.apply(json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer", "labels": {PROJECT_LABEL: "blog"}},
        "spec": {"nodeName": "n1", "containers": [container], "volumes": [{"name": "data", "hostPath": {"path": "/media"}}]},
    }));
    cluster.run();
    cluster
}

fn start_service(cluster: &mut Cluster) {
    let mut web = crate::testing::deployment("web", 1, "web:1");
    let volume = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    web["spec"]["template"]["spec"]["volumes"] = json!([PROJECT_CLAIM, "bind-0", LIBRARY].map(volume));
    cluster.apply(web);
    cluster.run();
}

#[test]
fn backup_of_a_separate_volume_neither_joins_nor_delays_the_others() {
    let mut cluster = project_with_library();
    start_service(&mut cluster);
    let long = cluster.start_operation(cluster.plan_backup(LIBRARY, false));
    cluster.complete_steps_until(&long, Phase::Copying);
    let id = cluster.start_operation(cluster.plan_backup("bind-0", false));
    cluster.complete_steps_until(&id, Phase::Succeeded);
    assert_eq!(cluster.operation(&long).status().claims, [LIBRARY]);
    assert_eq!(cluster.operation(&id).status().claims, ["bind-0", PROJECT_CLAIM]);
}

#[test]
fn move_leaves_a_separate_volume_out_and_no_service_without_it() {
    let mut cluster = project_with_library();
    assert_eq!(cluster.plan_move("bind-0", Some("n2")).unwrap().status().claims, ["bind-0", PROJECT_CLAIM]);
    start_service(&mut cluster);
    for claim in ["bind-0", LIBRARY] {
        let refusal = cluster.plan_move(claim, None).unwrap_err().to_string();
        assert!(refusal.starts_with("moves leave out /media"), "{refusal}");
    }
}

#[test]
fn restore_that_spares_a_separate_volume_stops_no_pod_and_says_so() {
    let mut cluster = project_with_library();
    start_service(&mut cluster);
    let id = cluster.start_operation(cluster.plan_restore(LIBRARY));
    cluster.complete_steps_until(&id, Phase::Copying);
    cluster.report_result(&id, StepResult { spared: vec![LIBRARY.to_owned()], ..StepResult::default() });
    assert_eq!(cluster.operation_phase(&id), Phase::Cleaning);
    assert!(cluster.operation_error(&id).starts_with("/media already has files"));
    assert!(cluster.is_released(LIBRARY));
    cluster.complete_steps_until(&id, Phase::Succeeded);

    let named = [RestoredClaim { claim: cluster.stored_claim(LIBRARY), from: Some(LIBRARY) }];
    let planned = cluster.new_operation().restore(&cluster.objects, "default", &named, BACKUP.to_owned(), None, false);
    let id = cluster.start_operation(planned);
    assert!(cluster.operation_error(&id).contains("project blog also writes"));
}

#[test]
fn each_backup_records_whether_its_node_shares_the_file_system_of_the_target() {
    let mut cluster = database();
    for (reported, is_recorded) in [(Some(vec!["/srv".to_owned()]), true), (None, true), (Some(Vec::new()), false)] {
        let id = cluster.start_operation(cluster.plan_backup(DATA, false));
        cluster.complete_steps_until(&id, Phase::Copying);
        let snapshot = Some(BACKUP.to_owned());
        cluster.report_result(&id, StepResult { snapshot, beside_target: reported, ..StepResult::default() });
        let target = BackupTarget::read(&cluster.objects).unwrap().unwrap();
        assert_eq!(target.same_file_system.contains_key("n1"), is_recorded);
        let node = cluster.objects.find(&NODES, None, "n1").unwrap();
        let loss = crate::node_loss::predict(&cluster.objects, node, true, &cluster.context());
        assert_eq!(loss.volumes[0].backup_age_seconds.is_none(), is_recorded, "{loss:?}");
    }
}

#[test]
fn restore_of_a_deleted_claim_in_place_returns_to_the_node_that_has_its_files() {
    for node in ["n1", "n2"] {
        let mut cluster = project(1);
        let mut library = claim(LIBRARY);
        library["metadata"]["annotations"] = json!({SELECTED_NODE: node, HOST_PATH: "/media", SEPARATE: "true"});
        cluster.apply(library);
        let id = cluster.start_operation(cluster.plan_restore(LIBRARY));
        assert_eq!(cluster.operation(&id).node.unwrap().name, node);
    }
}
