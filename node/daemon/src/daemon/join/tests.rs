//! Tests in which a machine joins a real node, loses power partway, and joins again.

use std::{fs, path::Path, time::Duration};

use quorate_apiserver::ObjectStore as _;
use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_keys::{sealer::SecretSealer, testing::CLUSTER};
use quorate_membership::{
    join_approval::JoinApprover,
    join_tokens,
    registration::{CreationContext, bootstrap},
};
use quorate_mesh::{ClusterAuthority, ClusterKey, Identity, Mesh, PrivateKey, join::is_pending};
use quorate_objects::kinds::NODES;
use quorate_options::voters::MAX_VOTERS;
use quorate_proto::{clock::Clock, ids::NodeId, kv::query::ReadConsistency, random::Random, rpc::handshake::Epoch};
use quorate_state::{cluster_config::ClusterSettings, data_dir::DataDir};

use super::*;
use crate::{
    daemon::{
        Settings,
        tests::{existing_node, settings, stopped},
        up,
    },
    testing::{SingleNode, pending_handler, start_mesh},
};

/// A single-node cluster, n1, and a single-use join token.
struct Cluster {
    alone: SingleNode,
    token: Token,
    _mesh: Mesh,
}

impl Cluster {
    async fn start() -> Self {
        let alone = SingleNode::start().await;
        let (clock, random): (Arc<dyn Clock>, Arc<dyn Random>) =
            (Arc::new(SystemClock::start()), Arc::new(SystemRandom));
        let wall = clock.wall();
        let authority = ClusterAuthority::generate(CLUSTER, wall, &*random).unwrap();
        let identity = Identity::issue(&authority, NodeId(1), wall, &*random).unwrap();
        let sealer = SecretSealer::new(ClusterKey::from_bytes([7; 32]), Arc::clone(&random));
        let cluster = ClusterSettings {
            cluster_id: CLUSTER,
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: MAX_VOTERS,
        };
        let secrets = sealer.initial_state(&authority).unwrap();
        let context = CreationContext { wall, random: &*random };
        let first = bootstrap(&cluster, &secrets, identity.node, "n1", &context).unwrap();
        alone.node.objects.propose(random.request_id(), first.txn).await.unwrap();

        let approver = JoinApprover::new(
            Arc::new(alone.node.objects.clone()),
            alone.node.services.store.status(),
            sealer.clone(),
            Epoch::default(),
            Arc::clone(&clock),
            Arc::clone(&random),
        );
        let mesh = start_mesh(identity, pending_handler(), Some(Arc::new(approver)), clock, &alone.shutdown);
        let (pin, addresses) = (authority.pin().unwrap(), vec![mesh.local_address().to_string()]);
        let new = join_tokens::create(
            pin,
            addresses,
            Duration::from_secs(3600),
            (1, Default::default()),
            &sealer,
            &*random,
            wall,
        )
        .unwrap();
        alone.node.objects.propose(random.request_id(), new.txn).await.unwrap();
        Self { alone, token: new.token, _mesh: mesh }
    }

    /// Joins a machine named n2 and returns its identity. Its node is not started.
    async fn join(&self, data: &Path, fresh: bool) -> Result<(NodeId, PrivateKey), ApiError> {
        let daemon = Daemon::prepare(named(data))?;
        if fresh || daemon.load_joined_record()?.is_none() {
            daemon.join(&self.token, fresh, &CancellationToken::new()).await?;
        }
        let identity = Identity::load(data).unwrap();
        Ok((identity.node, identity.credentials.key))
    }

    async fn members(&self) -> Vec<String> {
        let snapshot = self.alone.node.objects.snapshot(ReadConsistency::Linearizable).await.unwrap();
        snapshot.list(&NODES).map(|stored| stored.object.name().to_owned()).collect()
    }
}

fn named(data: &Path) -> Settings {
    Settings { name: Some("n2".to_owned()), ..settings(data) }
}

/// Runs `quorate up` with a shutdown token that is already cancelled.
async fn try_start(data: &Path) -> Result<(), ApiError> {
    up(named(data), Box::new(|_| Ok(())), stopped()).await
}

/// The files that a join writes, in order.
const JOIN_FILES: [&str; 4] = ["joining.pem", "node.json", "cluster.key", "identity.pem"];

/// Simulates a power failure after which only `files` are on disk.
fn copy_partial(from: &Path, to: &Path, files: &[&str]) {
    fs::create_dir(to).unwrap();
    for file in files {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

#[tokio::test]
async fn interrupted_join_resumes_as_same_node_with_same_token() {
    let cluster = Cluster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let complete = directory.path().join("whole");
    let first = cluster.join(&complete, false).await.unwrap();
    for count in 1..=JOIN_FILES.len() {
        let written = &JOIN_FILES[..count];
        let data = directory.path().join(format!("cut-{count}"));
        copy_partial(&complete, &data, written);
        if count < JOIN_FILES.len() {
            let error = try_start(&data).await.unwrap_err();
            assert_eq!(error.because, "joining a cluster was interrupted", "{written:?}");
            assert!(error.hint.is_some_and(|hint| hint.contains("the same `quorate join TOKEN`")), "{written:?}");
        }
        assert_eq!(cluster.join(&data, false).await.unwrap(), first, "{written:?}");
        // Once the node has run, its join request can no longer be replayed.
        assert!(is_pending(&data));
        try_start(&data).await.unwrap();
        assert!(!is_pending(&data));
        assert_eq!(cluster.join(&data, false).await.unwrap(), first, "{written:?}");
    }
    let elsewhere = cluster.join(&directory.path().join("elsewhere"), false).await.unwrap_err();
    assert_eq!(elsewhere.because, "the token has no uses left");
    assert_eq!(cluster.members().await, ["n1", "n2"]);
}

#[tokio::test]
async fn fresh_join_keeps_old_node_until_approved_and_resumes() {
    let cluster = Cluster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let [old, joined, requested, half] = ["old", "joined", "asked", "half"].map(|name| directory.path().join(name));
    existing_node(&old).await;
    let data_dir = DataDir::open(&old).unwrap();
    let record = data_dir.record().unwrap().unwrap();
    data_dir.save_record(&NodeRecord { incarnation: 7, ..record }).unwrap();
    drop(data_dir);
    let was = Identity::load(&old).unwrap().node;
    let first = cluster.join(&joined, true).await.unwrap();

    // The request was sent, and the old node's files are intact.
    copy_partial(&old, &requested, &JOIN_FILES[1..]);
    fs::copy(joined.join(JOIN_FILES[0]), requested.join(JOIN_FILES[0])).unwrap();
    try_start(&requested).await.unwrap();
    assert_eq!(Identity::load(&requested).unwrap().node, was);
    assert_eq!(cluster.join(&requested, true).await.unwrap(), first);

    // The old node's files are partly removed.
    copy_partial(&old, &half, &JOIN_FILES[2..]);
    fs::copy(joined.join(JOIN_FILES[0]), half.join(JOIN_FILES[0])).unwrap();
    fs::create_dir(half.join("store")).unwrap();
    let error = cluster.join(&half, false).await.unwrap_err();
    assert!(error.hint.is_some_and(|hint| hint.contains("`quorate join TOKEN --fresh`")));
    assert_eq!(cluster.join(&half, true).await.unwrap(), first);
    assert!(!half.join("store").exists());
}
