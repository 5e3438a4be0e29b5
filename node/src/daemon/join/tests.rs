//! A machine joins a real node, is switched off in the middle, and is told to join again.

use std::{fs, path::Path, time::Duration};

use quorate_apiserver::Desired as _;
use quorate_mesh::{ClusterAuthority, ClusterKey, Identity, Mesh, PrivateKey, join::is_begun};
use quorate_objects::kinds::NODES;
use quorate_proto::{clock::Clock, ids::NodeId, kv::query::Read, random::Random, rpc::handshake::Epoch};

use super::*;
use crate::{
    clock::{SystemClock, SystemRandom},
    cluster_config::{ClusterSettings, MAX_VOTERS},
    daemon::{
        Settings,
        data_dir::Home,
        tests::{lived, settings, stopped},
        up,
    },
    membership::{
        cluster_secrets::Vault,
        join_approval::Gate,
        join_tokens,
        registration::{Moment, found},
    },
    testing::{Alone, CLUSTER, answering, nobody},
};

/// A cluster of one, n1, and a token with which one machine may join it.
struct Cluster {
    alone: Alone,
    token: Token,
    _mesh: Mesh,
}

impl Cluster {
    async fn start() -> Self {
        let alone = Alone::start().await;
        let (clock, random): (Arc<dyn Clock>, Arc<dyn Random>) =
            (Arc::new(SystemClock::start()), Arc::new(SystemRandom));
        let wall = clock.wall();
        let authority = ClusterAuthority::generate(CLUSTER, wall, &*random).unwrap();
        let identity = Identity::issue(&authority, NodeId(1), wall, &*random).unwrap();
        let vault = Vault::new(ClusterKey::from_bytes([7; 32]), Arc::clone(&random));
        let cluster = ClusterSettings {
            cluster_id: CLUSTER,
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            zone: "cluster.local".to_owned(),
            max_voters: MAX_VOTERS,
        };
        let secrets = vault.keep_authority(&authority).unwrap();
        let moment = Moment { wall, random: &*random };
        let first = found(&cluster, &secrets, identity.node, "n1", &moment).unwrap();
        alone.node.agreed.propose(random.request_id(), first.txn).await.unwrap();

        let gate = Gate::new(
            alone.node.agreed.clone(),
            vault.clone(),
            Epoch::default(),
            Arc::clone(&clock),
            Arc::clone(&random),
        );
        let mesh = answering(identity, nobody(), Some(Arc::new(gate)), clock, &alone.shutdown);
        let (pin, addresses) = (authority.pin().unwrap(), vec![mesh.local_address().to_string()]);
        let new = join_tokens::make(pin, addresses, Duration::from_secs(3600), 1, &vault, &*random, wall).unwrap();
        alone.node.agreed.propose(random.request_id(), new.txn).await.unwrap();
        Self { alone, token: new.token, _mesh: mesh }
    }

    /// Has a machine join that is named n2; who it is then. Its node does not run yet.
    async fn join(&self, data: &Path, fresh: bool) -> Result<(NodeId, PrivateKey), Refusal> {
        let daemon = Daemon::prepare(named(data))?;
        if fresh || daemon.joined()?.is_none() {
            daemon.join(&self.token, fresh, &CancellationToken::new()).await?;
        }
        let identity = Identity::load(data).unwrap();
        Ok((identity.node, identity.credentials.key))
    }

    async fn members(&self) -> Vec<String> {
        let snapshot = self.alone.node.agreed.snapshot(Read::Linearizable).await.unwrap();
        snapshot.list(&NODES).map(|stored| stored.object.name().to_owned()).collect()
    }
}

fn named(data: &Path) -> Settings {
    Settings { name: Some("n2".to_owned()), ..settings(data) }
}

/// `quorate up`, told to stop before it starts anything.
async fn starts(data: &Path) -> Result<(), Refusal> {
    up(named(data), |_| Ok(()), stopped()).await
}

/// What a join writes, in this order.
const WRITTEN: [&str; 4] = ["joining.pem", "node.json", "cluster.key", "identity.pem"];

/// A machine as it is after a power cut, when only these files were on its disk.
fn cut(from: &Path, to: &Path, files: &[&str]) {
    fs::create_dir(to).unwrap();
    for file in files {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
}

#[tokio::test]
async fn a_machine_that_is_switched_off_at_any_moment_of_its_join_becomes_the_same_node_by_the_same_token() {
    let cluster = Cluster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let whole = directory.path().join("whole");
    let first = cluster.join(&whole, false).await.unwrap();
    for count in 1..=WRITTEN.len() {
        let written = &WRITTEN[..count];
        let data = directory.path().join(format!("cut-{count}"));
        cut(&whole, &data, written);
        if count < WRITTEN.len() {
            let refusal = starts(&data).await.unwrap_err();
            assert_eq!(refusal.because, "this machine was joining a cluster, and that was not finished", "{written:?}");
            assert!(refusal.hint.is_some_and(|hint| hint.contains("the same `quorate join TOKEN`")), "{written:?}");
        }
        assert_eq!(cluster.join(&data, false).await.unwrap(), first, "{written:?}");
        // Once the node runs, nobody can ask for its id again.
        assert!(is_begun(&data));
        starts(&data).await.unwrap();
        assert!(!is_begun(&data));
        assert_eq!(cluster.join(&data, false).await.unwrap(), first, "{written:?}");
    }
    let elsewhere = cluster.join(&directory.path().join("elsewhere"), false).await.unwrap_err();
    assert_eq!(elsewhere.because, "the token was used up by another join");
    assert_eq!(cluster.members().await, ["n1", "n2"]);
}

#[tokio::test]
async fn a_machine_that_was_another_node_is_that_until_it_is_admitted_and_goes_on_joining_when_it_is_told_to() {
    let cluster = Cluster::start().await;
    let directory = tempfile::tempdir().unwrap();
    let [old, joined, asked, half] = ["old", "joined", "asked", "half"].map(|name| directory.path().join(name));
    lived(&old).await;
    let home = Home::open(&old).unwrap();
    let record = home.record().unwrap().unwrap();
    home.remember(&Record { incarnation: 7, ..record }).unwrap();
    drop(home);
    let was = Identity::load(&old).unwrap().node;
    let first = cluster.join(&joined, true).await.unwrap();

    // It asked, and nothing of what it was is gone.
    cut(&old, &asked, &WRITTEN[1..]);
    fs::copy(joined.join(WRITTEN[0]), asked.join(WRITTEN[0])).unwrap();
    starts(&asked).await.unwrap();
    assert_eq!(Identity::load(&asked).unwrap().node, was);
    assert_eq!(cluster.join(&asked, true).await.unwrap(), first);

    // What it was is half gone.
    cut(&old, &half, &WRITTEN[2..]);
    fs::copy(joined.join(WRITTEN[0]), half.join(WRITTEN[0])).unwrap();
    fs::create_dir(half.join("store")).unwrap();
    let refusal = cluster.join(&half, false).await.unwrap_err();
    assert!(refusal.hint.is_some_and(|hint| hint.contains("`quorate join TOKEN --fresh`")));
    assert_eq!(cluster.join(&half, true).await.unwrap(), first);
    assert!(!half.join("store").exists());
}
