//! The requests of `quorate upgrade`, which the API server has authorized.

use std::time::Duration;

use quorate_apiserver::ObjectStore as _;
use quorate_keys::state::KeyState;
use quorate_objects::{feature_gate::ClusterVersion, snapshot::Snapshot, upgrade::Upgrade};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        query::ReadConsistency,
        txn::{Document, Txn},
    },
    rpc::{
        Response,
        upgrade::{SignedChecksums, StartUpgrade, UpgradeRequest, UpgradeStatus},
    },
};
use quorate_upgrade::{
    commands::{self, Context},
    progress::{self, NodeFacts},
    trust::TrustedKeys,
};

use super::cluster::NodeClusterBackend;

/// Time that the status waits for a quorum, before it shows this member's own record.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

impl NodeClusterBackend {
    pub(super) async fn handle_upgrade_request(&self, request: UpgradeRequest) -> Result<Response, ApiError> {
        let status = match request {
            UpgradeRequest::Upload { sha256, size, offset, chunk } => {
                return self.upgrades.upload(sha256, size, offset, chunk).await.map(Response::Uploaded);
            }
            UpgradeRequest::Status => self.upgrade_status().await?,
            UpgradeRequest::Start(start) => self.start_upgrade(&start, None).await?,
            UpgradeRequest::StartSigned(start, signed) => self.start_upgrade(&start, Some(&signed)).await?,
            UpgradeRequest::Trust(keys) => {
                self.commit(|snapshot| TrustedKeys::replace(snapshot, &keys)).await?;
                self.upgrade_status().await?
            }
            UpgradeRequest::Abort => self.change_upgrade(|_, context| commands::abort(context)).await?,
            UpgradeRequest::Rollback => self.change_upgrade(|_, context| commands::rollback(context)).await?,
            UpgradeRequest::Finalize => self.change_upgrade(|_, context| commands::finalize(context)).await?,
        };
        let json = serde_json::to_vec(&status).map_err(|error| {
            ApiError::new(Reason::Internal, "failed to encode the upgrade's status", error.to_string())
        })?;
        Ok(Response::Upgrade(Document(json.into())))
    }

    async fn start_upgrade(
        &self,
        start: &StartUpgrade,
        signed: Option<&SignedChecksums>,
    ) -> Result<UpgradeStatus, ApiError> {
        let id = self.new_upgrade_id();
        let command = |snapshot: &Snapshot, context: &Context<'_>| {
            TrustedKeys::read(snapshot)?.check(&start.packages, signed)?;
            commands::start(context, start, id.clone())
        };
        if !start.dry_run {
            return self.change_upgrade(command).await;
        }
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let nodes = self.upgrades.survey(NodeFacts::list(&snapshot)).await;
        let upgrade = self.decide_upgrade(&snapshot, &nodes, command)?;
        Ok(UpgradeStatus { resumes: upgrade.id != id, ..progress::status(&upgrade, &nodes) })
    }

    fn new_upgrade_id(&self) -> String {
        format!("{:016x}", self.random.number())
    }

    async fn upgrade_status(&self) -> Result<UpgradeStatus, ApiError> {
        let current = tokio::time::timeout(QUORUM_TIMEOUT, self.objects.snapshot(ReadConsistency::Linearizable)).await;
        let (snapshot, stale) = match current {
            Ok(Ok(snapshot)) => (snapshot, false),
            _ => (self.objects.latest(), true),
        };
        let trusted_keys = TrustedKeys::read(&snapshot)?.keys;
        let are_keys_chosen = TrustedKeys::are_chosen(&snapshot)?;
        let cluster_release = ClusterVersion::read(&snapshot)?.map(|release| release.to_string());
        let Some(upgrade) = Upgrade::read(&snapshot)? else {
            return Ok(UpgradeStatus {
                stale,
                trusted_keys,
                are_keys_chosen,
                cluster_release,
                ..UpgradeStatus::default()
            });
        };
        let nodes = self.upgrades.survey(NodeFacts::list(&snapshot)).await;
        Ok(UpgradeStatus {
            stale,
            trusted_keys,
            are_keys_chosen,
            cluster_release,
            ..progress::status(&upgrade, &nodes)
        })
    }

    /// Commits the record that a command results in, and returns its status.
    async fn change_upgrade(
        &self,
        command: impl Fn(&Snapshot, &Context<'_>) -> Result<Upgrade, ApiError> + Send + Sync,
    ) -> Result<UpgradeStatus, ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let nodes = self.upgrades.survey(NodeFacts::list(&snapshot)).await;
        let plan = |snapshot: &Snapshot| {
            let upgrade = self.decide_upgrade(snapshot, &nodes, &command)?;
            if Upgrade::read(snapshot)?.as_ref() == Some(&upgrade) {
                return Ok(Txn::new());
            }
            TrustedKeys::expect_unchanged(snapshot, upgrade.write(snapshot)?)
        };
        self.commit(plan).await?;
        let upgrade = Upgrade::read(&self.objects.latest())?;
        Ok(upgrade.map(|upgrade| progress::status(&upgrade, &nodes)).unwrap_or_default())
    }

    fn decide_upgrade(
        &self,
        snapshot: &Snapshot,
        nodes: &[NodeFacts],
        command: impl FnOnce(&Snapshot, &Context<'_>) -> Result<Upgrade, ApiError>,
    ) -> Result<Upgrade, ApiError> {
        let current = Upgrade::read(snapshot)?;
        let is_rotating = KeyState::read(snapshot)?.rotation.is_some();
        command(snapshot, &Context { cluster: self.cluster, current: current.as_ref(), nodes, is_rotating })
    }
}
