//! Keeps the node's certificate, trusted CAs and keys current.
//!
//! A member with an up-to-date store signs its own certificate. Any other node asks a member. It also
//! asks while it is cut off, because the cause may be a rotation or a change of role that it missed.
//!
//! Invariant: the key and the node ID never change, a new certificate is on disk before it is used,
//! and a CA that this node has dropped is never trusted again.

use std::{error::Error, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quorate_apiserver::ObjectStore;
use quorate_keys::{
    sealer::SecretSealer,
    state::{self, KeyState},
};
use quorate_membership::{join_approval::JoinSettings, roles};
use quorate_mesh::{
    Identity, Mesh, RegisteredAt, fingerprint,
    join::{self, JoinGrant},
};
use quorate_metrics::credentials::{RENEWAL_TASK, record_node_certificate};
use quorate_objects::{
    node_role::{self, ISSUER, NodeRole},
    snapshot::{Snapshot, Stored},
};
use quorate_offload::offload;
use quorate_peer::Upstream;
use quorate_proto::{
    clock::{Clock, TimeQuality, Timestamp},
    error::chain,
    ids::NodeId,
    kv::txn::{Document, Revision},
    limits::backoff::Backoff,
    random::Random,
    rpc::handshake::Epoch,
};
use quorate_state::{data_dir::DataDir, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, wait_until};
use tokio::{sync::oneshot, time::Instant};

use super::sealed_files::SealedFiles;

/// Validity of a new certificate.
pub(super) const LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Remaining validity below which a certificate is renewed: half of its thirty days.
const RENEW_BEFORE: Duration = Duration::from_secs(15 * 24 * 3600);
/// Interval between checks. Polling is needed because the wall clock can jump without notice.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a node must be cut off before it asks why.
const CUT_OFF_AFTER: Duration = Duration::from_secs(3);
/// Delays between requests to the members.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

type Failure = Box<dyn Error + Send + Sync>;

/// The keys that a node holds besides its own.
pub(super) enum Keys {
    /// A member's cluster keys, and the store in which it records its certificate.
    Member(SecretSealer, Arc<dyn ObjectStore>),
    /// The key of a worker's local copy.
    Worker(Arc<SealedFiles>),
    Witness,
}

/// The task that maintains the credentials.
pub(super) struct CredentialManager {
    pub data_dir: Arc<DataDir>,
    pub keys: Keys,
    pub epoch: Epoch,
    pub snapshots: Snapshots,
    pub upstream: Upstream,
    pub mesh: Mesh,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
}

/// The parts of a snapshot on which the credentials depend.
#[derive(Default, PartialEq)]
struct Inputs {
    /// Its revision does not change in a worker's view.
    cluster: Option<Document>,
    own_node: Option<Revision>,
}

impl Inputs {
    fn read(snapshot: &Snapshot, own: NodeId) -> Self {
        let cluster = state::cluster(snapshot).map(|cluster| cluster.object.to_document());
        Self { cluster, own_node: snapshot.node_by_id(own).map(|node| node.modified) }
    }
}

struct Renewal {
    manager: CredentialManager,
    grant: Option<oneshot::Sender<JoinGrant>>,
    seen: Inputs,
    backoff: Backoff,
    ask_at: Instant,
    cut_off_since: Option<Instant>,
}

impl Task for Renewal {
    /// Each member that is down takes its timeout.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);
    const RETRY: Backoff = Backoff::fixed(INITIAL_BACKOFF);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let CredentialManager { snapshots, upstream, mesh, .. } = &mut self.manager;
        tokio::select! {
            Ok(()) = wait_until(snapshots, |snapshot| Inputs::read(snapshot, mesh.node()) != self.seen) => Ok(()),
            Ok(()) = upstream.changed() => Ok(()),
            else => Err(Closed),
        }
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let manager = &mut self.manager;
        let snapshot = Arc::clone(&manager.snapshots.borrow());
        self.seen = Inputs::read(&snapshot, manager.mesh.node());
        let has_upstream = manager.upstream.borrow_and_update().is_some();
        self.cut_off_since = (!has_upstream).then(|| self.cut_off_since.unwrap_or_else(Instant::now));
        let is_cut_off = self.cut_off_since.is_some_and(|since| since.elapsed() >= CUT_OFF_AFTER);
        let mut result = manager.update_locally(&snapshot).await;
        let is_outdated = matches!(result, Ok(false));
        // A member signs its own certificate. Members of release 0.5 grant no subject, which is no failure.
        let wants_subject = !matches!(manager.keys, Keys::Member(..)) && !manager.mesh.identity().has_subject_name();
        let must_ask = is_outdated || is_cut_off || wants_subject;
        if !must_ask {
            self.backoff.reset();
            self.ask_at = Instant::now();
        } else if Instant::now() >= self.ask_at {
            match Box::pin(manager.ask_members(&snapshot)).await {
                Ok(Some(grant)) => {
                    // The receiver outlives this task.
                    if let Some(sender) = self.grant.take() {
                        drop(sender.send(grant));
                    }
                    return Ok(Next::Done);
                }
                Err(error) if is_outdated => result = Err(error),
                Err(error) => tracing::debug!(error = %chain(&*error), "no member renewed the certificate"),
                Ok(None) => {}
            }
            self.ask_at = Instant::now() + self.backoff.next_delay();
        }
        result.map_err(|error| chain(&*error))?;
        if is_outdated {
            pass.inconclusive();
        }
        Ok(Next::After(if !must_ask && has_upstream { POLL_INTERVAL } else { INITIAL_BACKOFF }))
    }
}

impl CredentialManager {
    /// Maintains the credentials while the result is polled. It completes when a member grants some that take
    /// effect only with a restart of the node: another role, another epoch, or a cluster key that it has missed.
    pub(super) fn run(self, runner: &Runner) -> BoxFuture<'static, JoinGrant> {
        let (grant, granted) = oneshot::channel();
        let renewal = Renewal {
            seen: Inputs::default(),
            manager: self,
            grant: Some(grant),
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            ask_at: Instant::now(),
            cut_off_since: None,
        };
        let renewal = runner.run(RENEWAL_TASK, renewal);
        Box::pin(async move {
            renewal.await;
            match granted.await {
                Ok(grant) => grant,
                // The node is stopping.
                Err(_) => std::future::pending().await,
            }
        })
    }

    /// Does what needs no other node. Returns whether the credentials are then up to date.
    async fn update_locally(&self, snapshot: &Snapshot) -> Result<bool, Failure> {
        // The time may step at the moment at which it is confirmed, so read the quality first.
        let may_be_ahead = self.clock.quality() == TimeQuality::Unconfirmed;
        let (mut identity, wall) = (self.mesh.identity(), self.clock.wall());
        record_node_certificate(identity.credentials.not_after);
        let (Ok(state), Some(node)) = (KeyState::read(snapshot), snapshot.node_by_id(identity.node)) else {
            return Ok(!is_due(identity.credentials.not_after, wall));
        };
        let (authorities, issuer) = (state.authorities()?, state.fingerprint()?);
        let has_issuer = identity.credentials.authorities.first() == authorities.first();
        if has_issuer && identity.credentials.authorities.iter().any(|known| !authorities.contains(known)) {
            identity.credentials.authorities.retain(|known| authorities.contains(known));
            self.install(identity.clone())?;
            tracing::info!("stopped trusting the previous CA");
        }
        let needs_certificate = !has_issuer || is_due(identity.credentials.not_after, wall);
        if node_role::role(&node.object) != identity.role {
            return Ok(false);
        }
        let Keys::Member(sealer, objects) = &self.keys else {
            return Ok(!needs_certificate && node.object.annotation(ISSUER) == Some(&issuer));
        };
        if !sealer.is_current(&state) {
            return Ok(!is_due(identity.credentials.not_after, wall));
        }
        if state.rotation.is_none() {
            sealer.forget_older_keys();
        }
        if offload(|| self.data_dir.cluster_keys())? != sealer.keys() {
            offload(|| self.data_dir.save_cluster_keys(&sealer.keys()))?;
        }
        let is_incomplete = should_complete(&identity, wall);
        let key = identity.credentials.key;
        // Only a new CA cannot wait for the time. Peers accept an expired certificate meanwhile.
        let can_date = !may_be_ahead || !has_issuer;
        if can_date && (needs_certificate || is_incomplete) {
            let leaf = sealer.authority(snapshot)?.issue_registered_node(
                &key.signing_request()?,
                (identity.node, identity.role),
                RegisteredAt { epoch: self.epoch.number, revision: snapshot.revision() },
                wall,
                &*self.random,
            )?;
            self.install(Identity::assemble(key, leaf, authorities, wall)?)?;
            tracing::info!("renewed the node certificate");
        }
        // The record also tells the leader that this member has stored the cluster key.
        let record = roles::record_certificate(node, &fingerprint(&identity.credentials.leaf)?, &issuer);
        let is_connected = self.upstream.borrow().is_some();
        if let Some(txn) = record.filter(|_| is_connected) {
            objects.propose(self.random.request_id(), txn).await?;
        }
        Ok(true)
    }

    /// Requests credentials from the members. Returns the grant if it needs a restart.
    async fn ask_members(&self, snapshot: &Snapshot) -> Result<Option<JoinGrant>, Failure> {
        let old = self.mesh.identity();
        let grant = join::renew(&old, &self.member_addresses(snapshot), Arc::clone(&self.clock)).await?;
        let (held, granted) = (&old.credentials.authorities, &grant.identity.credentials.authorities);
        if granted.first().is_some_and(|issuer| held.iter().skip(1).any(|previous| previous == issuer)) {
            return Err("the member has not seen the rotation yet".into());
        }
        let settings: JoinSettings = serde_json::from_slice(&grant.settings)?;
        let needs_restart = match &self.keys {
            Keys::Member(sealer, _) => !sealer.keys().contains(&grant.cluster_key),
            Keys::Worker(_) => settings.epoch.number > self.epoch.number,
            Keys::Witness => false,
        };
        if needs_restart || grant.identity.role != old.role {
            return Ok(Some(grant));
        }
        if held.first() != granted.first()
            || granted.len() < held.len()
            || is_due(old.credentials.not_after, self.clock.wall())
            || old.registered_at().is_none() && grant.identity.registered_at().is_some()
            || !old.has_subject_name() && grant.identity.has_subject_name()
        {
            if let Keys::Worker(files) = &self.keys {
                offload(|| files.replace_key(&grant.cluster_key))?;
            }
            self.install(grant.identity)?;
            tracing::info!("renewed the node certificate through a member");
        }
        Ok(None)
    }

    /// Returns the addresses at which members may be, those of the upstream first.
    fn member_addresses(&self, snapshot: &Snapshot) -> Vec<SocketAddr> {
        let (peers, upstream) = (Arc::clone(&self.mesh.peers().borrow()), *self.upstream.borrow());
        // Read a copy, so that the snapshot does not keep the parsed form of every node.
        let is_member = |node: &Arc<Stored>| node_role::role(&node.object.unparsed()) == NodeRole::Member;
        let may_be_member = |id| snapshot.node_by_id(id).is_none_or(is_member);
        let mut members: Vec<_> = peers.iter().filter(|(id, _)| may_be_member(**id)).collect();
        members.sort_by_key(|(id, peer)| (Some(**id) != upstream, !peer.is_up));
        members.into_iter().flat_map(|(_, peer)| peer.addresses.clone()).collect()
    }

    fn install(&self, identity: Identity) -> Result<(), Failure> {
        offload(|| identity.store(self.data_dir.path()))?;
        Ok(self.mesh.replace_identity(identity)?)
    }
}

/// Returns whether a member should replace a certificate that lacks a subject, or does not state when
/// it was registered. Without the former, kdig rejects it. Without the latter, a peer that has missed
/// its join admits it only if another member confirms the join.
fn should_complete(identity: &Identity, wall: Timestamp) -> bool {
    let is_complete = identity.has_subject_name() && identity.registered_at().is_some();
    let left = identity.credentials.not_after.as_second().saturating_sub(wall.as_second());
    // With a clock that is behind, as after a boot without a battery, the new one would expire earlier.
    !is_complete && left <= LIFETIME.as_secs().cast_signed()
}

/// Returns whether a 30-day certificate should be renewed.
pub(super) fn is_due(not_after: Timestamp, wall: Timestamp) -> bool {
    let left = not_after.as_second().saturating_sub(wall.as_second());
    u64::try_from(left).is_ok_and(|left| left < RENEW_BEFORE.as_secs()) || left < 0
}

#[cfg(test)]
mod tests {
    use quorate_host::clock::SystemRandom;
    use quorate_keys::testing::{CLUSTER, at};
    use quorate_mesh::ClusterAuthority;
    use quorate_proto::ids::NodeId;

    use super::*;

    #[test]
    fn certificate_without_a_registration_is_not_replaced_by_a_shorter_one() {
        let authority = ClusterAuthority::generate(CLUSTER, at(0), &SystemRandom).unwrap();
        let identity = Identity::issue(&authority, NodeId(1), at(0), &SystemRandom).unwrap();
        assert_eq!([-1, 0, 1].map(|second| should_complete(&identity, at(second))), [false, true, true]);
    }

    #[test]
    fn registered_certificate_with_a_subject_is_kept() {
        let authority = ClusterAuthority::generate(CLUSTER, at(0), &SystemRandom).unwrap();
        let key = quorate_mesh::PrivateKey::generate().unwrap();
        let (request, node) = (key.signing_request().unwrap(), (NodeId(1), NodeRole::Member));
        let registered_at = RegisteredAt { epoch: 0, revision: Revision(1) };
        let leaf = authority.issue_registered_node(&request, node, registered_at, at(0), &SystemRandom).unwrap();
        let identity = Identity::assemble(key, leaf, vec![authority.certificate().clone()], at(0)).unwrap();
        assert!(!should_complete(&identity, at(1)));
    }

    #[test]
    fn certificate_is_due_in_second_half_and_after_expiry() {
        let at = |day: i64| Timestamp::from_second(1_800_000_000 + day * 86_400).unwrap();
        assert_eq!([0, 14, 16, 29, 31].map(|day| is_due(at(30), at(day))), [false, false, true, true, true]);
    }
}
