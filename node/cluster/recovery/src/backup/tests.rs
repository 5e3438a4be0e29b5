use std::fs;

use quorate_backup::inspect;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_membership::registration::CreationContext;
use quorate_objects::kinds::CONFIGMAPS;
use quorate_proto::{
    kv::txn::{Outcome, Txn},
    testing::FakeClock,
};
use quorate_raft::{Config, MessagePriority, Network, NetworkError, Pipe, Storage, Store, Timing};
use quorate_state::data_dir::FenceRecord;
use quorate_storage::backup_target::location::Location;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::*;
use crate::{
    backup_stream,
    quorum_loss::{self, RecoveryPoint},
};

/// A network without peers.
struct NoPeerNetwork;

#[async_trait::async_trait]
impl Network for NoPeerNetwork {
    async fn call(
        &self,
        _to: quorate_proto::ids::NodeId,
        _request: bytes::Bytes,
        _urgency: MessagePriority,
        _deadline: std::time::Duration,
    ) -> Result<bytes::Bytes, NetworkError> {
        Err(NetworkError::Unreachable("no peers".to_owned()))
    }

    async fn open(&self, _to: quorate_proto::ids::NodeId) -> Result<Pipe, NetworkError> {
        Err(NetworkError::Unreachable("no peers".to_owned()))
    }
}

/// Bootstraps a single-node cluster in a directory, writes a ConfigMap and a Secret, takes a backup and stops.
async fn backup_of_new_cluster(data: &Path) -> Vec<u8> {
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    let settings = ClusterSettings {
        cluster_id: ClusterId(7),
        service_range: "10.213.0.0/16".parse().unwrap(),
        pod_range: "10.214.0.0/16".parse().unwrap(),
        ipv6: None,
        zone: "cluster.local".to_owned(),
        max_voters: quorate_options::voters::MAX_VOTERS,
    };
    let clock = SystemClock::start();
    let NewCluster { identity, key: cluster_key, mut record, .. } =
        bootstrap::generate(settings, "n1", &random, clock.wall()).unwrap();
    let data_dir = DataDir::open(data).unwrap();
    identity.store(data_dir.path()).unwrap();
    data_dir.save_cluster_key(&cluster_key).unwrap();
    let (tasks, shutdown) = (TaskTracker::new(), CancellationToken::new());
    let config = Config::new(record.cluster.cluster_id, identity.node, Timing::QUICK);
    let storage = Storage::Disk(data_dir.store());
    let store = Store::open(config, storage, Arc::new(NoPeerNetwork), Arc::clone(&random), tasks.clone(), shutdown)
        .await
        .unwrap();
    store.initialize().await.unwrap();
    let context = CreationContext { wall: clock.wall(), random: &*random };
    let secrets = record.founding.take().unwrap();
    let first = registration::bootstrap(&record.cluster, &secrets, identity.node, "n1", &context).unwrap();
    store.propose(random.request_id(), first.txn).await.unwrap();
    let greeting = br#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"greeting","namespace":"default"}}"#;
    let key = CONFIGMAPS.key(Some("default"), "greeting").unwrap();
    let txn = Txn::new().put(key, quorate_proto::kv::txn::Document(bytes::Bytes::from_static(greeting)));
    assert!(matches!(store.propose(random.request_id(), txn).await.unwrap(), Outcome::Applied(_)));
    let sealer = SecretSealer::new(cluster_key, Arc::clone(&random));
    let snapshot = quorate_state::snapshots::load(&store).unwrap();
    sealer.learn(&state::KeyState::read(&snapshot).unwrap());
    let secret = serde_json::json!({"apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": "db", "namespace": "default"}, "data": {"password": "aHVudGVyMg=="}});
    let key = SECRETS.key(Some("default"), "db").unwrap();
    let txn = Txn::new().put(key, Object::from_value(secret).unwrap().to_document());
    let txn = envelope::seal_writes(txn, &snapshot, &sealer).unwrap();
    assert!(matches!(store.propose(random.request_id(), txn).await.unwrap(), Outcome::Applied(_)));
    data_dir.save_record(&record).unwrap();
    let read = quorate_proto::kv::query::ReadConsistency::Linearizable;
    let chunks: Vec<bytes::Bytes> = futures_util::TryStreamExt::try_collect(
        backup_stream::stream(&store, &sealer, read, clock.wall()).await.unwrap(),
    )
    .await
    .unwrap();
    store.shutdown().await;
    tasks.close();
    tasks.wait().await;
    chunks.concat()
}

struct Fixture {
    _directory: tempfile::TempDir,
    old: PathBuf,
    file: PathBuf,
    target: RestoreTarget,
}

async fn fixture() -> Fixture {
    let directory = tempfile::tempdir().unwrap();
    let (old, file) = (directory.path().join("old"), directory.path().join("backup"));
    fs::write(&file, backup_of_new_cluster(&old).await).unwrap();
    let target = RestoreTarget {
        data: directory.path().join("new"),
        name: "m1".to_owned(),
        addresses: Vec::new(),
        fresh: false,
    };
    Fixture { _directory: directory, old, file, target }
}

fn restore_to(file: &Path, target: &RestoreTarget, dry_run: bool) -> Result<RestoreReport, ApiError> {
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    restore(
        RestoreSource { file, key: None },
        target,
        dry_run,
        &FakeClock::new("2027-01-01T12:00:00Z".parse().unwrap()),
        &random,
        &|_| {},
        Box::new(|_| Ok(())),
    )
}

fn because(result: Result<impl std::fmt::Debug, ApiError>) -> String {
    result.unwrap_err().because
}

#[tokio::test]
async fn dry_run_reports_restore_and_writes_nothing() {
    let Fixture { file, target, _directory, .. } = fixture().await;
    let dry = restore_to(&file, &target, true).unwrap();
    assert_eq!((dry.cluster, dry.cleanup.nodes, dry.summary.resources.get("configmaps")), (None, 1, Some(&1)));
    assert!(!target.data.exists());
    assert_eq!(inspect(File::open(&file).unwrap()).unwrap(), dry.summary);
}

#[tokio::test]
async fn site_restore_saves_its_plan_without_clear_credentials() {
    let Fixture { file, target, _directory, .. } = fixture().await;
    let plan = SitePlan {
        location: Location::parse("/mnt/backups").unwrap(),
        backup: "0123abcd".to_owned(),
        minimum_nodes: 1,
        resumes_schedules: false,
        restores: Vec::new(),
        lost_claims: vec!["shop/data".to_owned()],
        undecided_claims: [].into(),
        unprotected: Vec::new(),
        images: [].into(),
        lost_images: Vec::new(),
        newer_backups: Vec::new(),
        unread_namespaces: Default::default(),
    };
    let credentials = TargetCredentials { password: "correct horse".to_owned(), ..TargetCredentials::default() };
    let contents = fs::read(&file).unwrap();
    let source = SiteSource { contents: &contents, plan: &plan, credentials: &credentials };
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    let report = restore_site(source, &target, false, &SystemClock::start(), &random, Box::new(|_| Ok(()))).unwrap();
    assert_eq!(site_plan::read(&target.data, report.cluster.unwrap()).unwrap(), Some(plan));
    assert!(!fs::read_to_string(target.data.join("site-restore.json")).unwrap().contains("correct horse"));

    let target = RestoreTarget { fresh: true, ..target };
    let later = restore_to(&file, &target, false).unwrap().cluster.unwrap();
    assert_eq!(site_plan::read(&target.data, later).unwrap(), None, "the plan belongs to the discarded cluster");
}

#[tokio::test]
async fn restore_creates_new_cluster_with_new_ca_and_old_state() {
    let Fixture { file, target, old, _directory } = fixture().await;
    let report = restore_to(&file, &target, false).unwrap();
    let data_dir = DataDir::open(&target.data).unwrap();
    let record = data_dir.load_for_start().unwrap().unwrap();
    assert_eq!(Some(record.cluster.cluster_id), report.cluster);
    assert_ne!(record.cluster.cluster_id, ClusterId(7));
    assert!(matches!(record.adoption, Some(RecoveryKind::Restored { .. })) && !data_dir.restoring().exists());
    let [new, before] = [&target.data, &old].map(|data| quorate_mesh::Identity::load(data).unwrap());
    assert!(new.node != before.node && new.pins().unwrap() != before.pins().unwrap());
    assert_eq!(
        because(restore_to(&file, &target, false)),
        format!("data directory {} is in use by another daemon", target.data.display())
    );
    drop(data_dir);
    assert_eq!(
        because(restore_to(&file, &target, false)),
        format!("{} already contains a node", target.data.display())
    );
    assert_eq!(because(restore_to(&file, &target, true)), format!("{} already contains a node", target.data.display()));
}

#[tokio::test]
async fn fresh_restore_replaces_the_node_and_keeps_its_volumes() {
    let Fixture { file, target, old, _directory } = fixture().await;
    let (target, volume) = (RestoreTarget { data: old.clone(), fresh: true, ..target }, old.join("pods/volumes/pvc-1"));
    fs::create_dir_all(&volume).unwrap();
    let cluster = || DataDir::open(&old).unwrap().load_for_start().unwrap().unwrap().cluster.cluster_id;
    restore_to(&file, &target, true).unwrap();
    restore_to(&old.join("node.json"), &target, false).unwrap_err();
    assert_eq!(cluster(), ClusterId(7), "a dry run or an invalid backup must not discard the node");
    assert_eq!(restore_to(&file, &target, false).unwrap().cluster, Some(cluster()));
    assert!(volume.is_dir());
}

#[tokio::test]
async fn interrupted_restore_blocks_start_and_can_be_repeated() {
    let Fixture { file, target, _directory, .. } = fixture().await;
    // Simulate a crash while the store was written, and one just before the record was written.
    for leaves in ["restoring/store/db", "store/db"] {
        fs::create_dir_all(target.data.join("restoring")).unwrap();
        fs::create_dir_all(target.data.join(leaves)).unwrap();
    }
    let data_dir = DataDir::open(&target.data).unwrap();
    let failure = data_dir.load_for_start().unwrap_err().to_api_error("failed to start the daemon");
    assert!(failure.to_string().contains("restore into") && failure.hint.unwrap().contains("again"), "{data_dir:?}");
    drop(data_dir);
    restore_to(&file, &target, false).unwrap();
    assert!(DataDir::open(&target.data).unwrap().load_for_start().unwrap().is_some());
}

#[tokio::test]
async fn restore_does_not_overwrite_remains_of_a_node() {
    let Fixture { file, target, old, _directory } = fixture().await;
    fs::create_dir_all(target.data.join("store")).unwrap();
    assert!(because(restore_to(&file, &target, false)).ends_with("contains part of a node: store"));
    fs::copy(old.join("identity.pem"), target.data.join("identity.pem")).unwrap();
    fs::remove_dir(target.data.join("store")).unwrap();
    assert!(because(restore_to(&file, &target, false)).ends_with("contains part of a node: identity.pem"));
    assert_eq!(fs::read(target.data.join("identity.pem")).unwrap(), fs::read(old.join("identity.pem")).unwrap());
}

#[tokio::test]
async fn truncated_backup_creates_nothing() {
    let Fixture { file, target, _directory, .. } = fixture().await;
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[..intact.len() / 2]).unwrap();
    let failure = restore_to(&file, &target, false).unwrap_err();
    assert!(failure.because.contains("is truncated") && failure.hint.unwrap().contains("another copy"));
    assert!(!target.data.exists());
}

#[tokio::test]
async fn recovery_starts_new_epoch_and_must_be_completed() {
    let Fixture { old, _directory, .. } = fixture().await;
    let before = quorum_loss::inspect(&old).unwrap();
    assert_eq!((before.epoch.number, before.names.values().cloned().collect::<Vec<_>>()), (0, vec!["n1".to_owned()]));

    // Simulate a crash after the recovery has started.
    let data_dir = DataDir::open(&old).unwrap();
    let failure = quorum_loss::inspect(&old).unwrap_err();
    assert_eq!(failure.because, format!("a daemon is running in {}", old.display()));
    let mut record = data_dir.record().unwrap().unwrap();
    record.recovering = Some(record.epoch.successor(before.node));
    data_dir.save_record(&record).unwrap();
    assert!(data_dir.load_for_start().unwrap_err().to_string().ends_with("was interrupted"));
    drop(data_dir);

    let after = quorum_loss::recover(&old, RecoveryPoint::Last).unwrap();
    assert_eq!(
        (after.epoch.number, after.epoch.survivor, after.survivor.revision),
        (1, before.node, before.survivor.revision)
    );
    let data_dir = DataDir::open(&old).unwrap();
    let record = data_dir.load_for_start().unwrap().unwrap();
    assert_eq!((record.adoption, record.epoch), (Some(RecoveryKind::Recovered), after.epoch));
    drop(data_dir);
    assert_eq!(
        quorum_loss::recover(&old, RecoveryPoint::Last).unwrap().epoch.number,
        2,
        "each recovery starts a new epoch"
    );
    let none = quorum_loss::inspect(&old.join("nothing")).unwrap_err();
    assert!(none.because.ends_with("contains no node") && !old.join("nothing").exists());
}

#[tokio::test]
async fn fenced_node_is_recoverable_only_after_manual_override() {
    let Fixture { old, _directory, .. } = fixture().await;
    let node = quorum_loss::inspect(&old).unwrap().node;
    let data_dir = DataDir::open(&old).unwrap();
    let because = "store data is an older copy".to_owned();
    let since = "2027-01-01T12:00:00Z".to_owned();
    let request = SystemRandom.request_id();
    data_dir
        .fence(&FenceRecord {
            because,
            node,
            request,
            since,
            left_behind: None,
            role_change: false,
            required_index: None,
        })
        .unwrap();
    drop(data_dir);
    for failure in [quorum_loss::inspect(&old), quorum_loss::recover(&old, RecoveryPoint::Last)] {
        let failure = failure.unwrap_err();
        assert_eq!(failure.because, "n1 has been fenced since 2027-01-01T12:00:00Z: store data is an older copy");
        assert!(failure.hint.unwrap().contains("fenced.json"));
    }

    fs::remove_file(old.join("fenced.json")).unwrap();
    assert_eq!(quorum_loss::recover(&old, RecoveryPoint::Last).unwrap().epoch.number, 1);
}

#[test]
fn non_backup_file_and_newer_format_have_distinct_errors() {
    let message = |bytes: &[u8]| backup_error(&inspect(bytes).unwrap_err(), "f", "failed to read f").to_string();
    assert_eq!(
        message(b"kind: Pod"),
        "error: failed to read f\n  because: f: the file is not a backup: it does not start with `quorate backup`\n  hint: create a backup with `quorate backup save FILE`"
    );
    assert!(message(b"quorate backup\n\x02").contains("has format version 2"));
}

#[tokio::test]
async fn restore_seals_the_data_keys_with_the_new_cluster_key() {
    let Fixture { file, target, _directory, .. } = fixture().await;
    let (_, snapshot) = load(File::open(&file).unwrap(), "backup").unwrap();
    let exported = state::KeyState::read(&snapshot).unwrap().encryption.unwrap().keys.remove(0);
    assert!(exported.key.is_some());
    restore_to(&file, &target, false).unwrap();
    let record = DataDir::open(&target.data).unwrap().load_for_start().unwrap().unwrap();
    let Some(RecoveryKind::Restored { secrets }) = record.adoption else { panic!("the node was not restored") };
    let keys = serde_json::from_value::<state::KeyState>(secrets).unwrap().encryption.unwrap().keys;
    assert_eq!((keys.len(), &keys[1].id, &keys[1].key), (2, &exported.id, &None));
}

#[tokio::test]
async fn secrets_of_one_namespace_are_decrypted_with_the_keys_in_the_backup() {
    let directory = tempfile::tempdir().unwrap();
    let contents = backup_of_new_cluster(&directory.path().join("old")).await;
    let random: Arc<dyn Random> = Arc::new(SystemRandom);
    for (namespace, password) in [("default", Some("aHVudGVyMg==")), ("other", None)] {
        let objects = load_with_secrets(&contents, "backup", namespace, &random).unwrap();
        let secret = &objects.find(&SECRETS, Some("default"), "db").unwrap().object;
        assert_eq!(secret.text(&["data", "password"]), password);
        assert_eq!(secret.at(&["sealed"]).is_some(), password.is_none());
    }
}
