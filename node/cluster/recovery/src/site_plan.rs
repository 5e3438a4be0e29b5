//! The plan of a site restore: the backups from which a restored cluster gets its volumes and images.
//!
//! The restore saves the plan beside the store. The first start turns it into stored records before
//! the store serves any client, so no pod starts without its data, and the work survives the CLI. The
//! file also lets a repeated command recognize the restore that it began.
//!
//! Invariant: a plan counts only in the cluster that was created with it.

mod records;

use std::{fmt::Display, fs, path::Path};

use data_encoding::BASE64;
use quorate_fs::{atomic_file, if_exists};
use quorate_keys::{envelope, sealer::SecretSealer, state::KeyState};
use quorate_mesh::ClusterKey;
use quorate_operations::site::plan::SitePlan;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason, chain},
    ids::ClusterId,
    kv::txn::Outcome,
    random::Random,
    rpc::volume::TargetCredentials,
};
use quorate_raft::Store;
use quorate_state::{cluster_config::ClusterSettings, snapshots};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The name of the plan's file in the data directory.
const FILE_NAME: &str = "site-restore.json";
/// Sealing context of the backup target's credentials.
const SEALING_CONTEXT: &str = "site-restore-credentials";
const PLAN_FAILED: &str = "failed to restore the site";

/// The contents of the file.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedPlan {
    cluster: ClusterId,
    plan: SitePlan,
    /// Sealed with the cluster key, in base64.
    sealed_credentials: String,
}

/// Durably saves the plan of the new cluster in `data`.
pub(super) fn save(
    data: &Path,
    cluster: ClusterId,
    plan: &SitePlan,
    credentials: &TargetCredentials,
    key: &ClusterKey,
    random: &dyn Random,
) -> Result<(), ApiError> {
    let credentials = Zeroizing::new(serde_json::to_vec(credentials).map_err(|error| file_error(data, &error))?);
    let sealed = key.seal(SEALING_CONTEXT, &credentials, random).map_err(|error| file_error(data, &error))?;
    let saved = SavedPlan { cluster, plan: plan.clone(), sealed_credentials: BASE64.encode(&sealed) };
    let contents = serde_json::to_vec(&saved).map_err(|error| file_error(data, &error))?;
    atomic_file::write_durable(&data.join(FILE_NAME), &contents).map_err(|error| file_error(data, &error))
}

/// Reads the plan with which `cluster` was restored into `data`, if there is one.
///
/// # Errors
/// Fails if the file is unreadable or corrupt.
pub fn read(data: &Path, cluster: ClusterId) -> Result<Option<SitePlan>, ApiError> {
    Ok(read_saved(data, cluster)?.map(|saved| saved.plan))
}

/// Removes the plan. The node must have started once.
///
/// # Errors
/// Fails if the file cannot be removed.
pub fn remove(data: &Path) -> Result<(), ApiError> {
    if_exists(fs::remove_file(data.join(FILE_NAME))).map(drop).map_err(|error| file_error(data, &error))
}

fn read_saved(data: &Path, cluster: ClusterId) -> Result<Option<SavedPlan>, ApiError> {
    let contents = if_exists(fs::read(data.join(FILE_NAME))).map_err(|error| file_error(data, &error))?;
    let Some(contents) = contents else { return Ok(None) };
    let saved: SavedPlan = serde_json::from_slice(&contents).map_err(|error| file_error(data, &error))?;
    Ok((saved.cluster == cluster).then_some(saved))
}

/// Prepares the volumes of a cluster that was restored from any kind of backup, and applies the plan in
/// `data` if it has one. The store must have the new cluster's record, and no other writer. A crash may
/// repeat the call.
pub async fn apply(
    data: &Path,
    store: &Store,
    sealer: &SecretSealer,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(), ApiError> {
    let snapshot = snapshots::load(store).map_err(|error| store_error(chain(&error)))?;
    let settings = ClusterSettings::read(&snapshot).ok_or_else(|| store_error("the store has no cluster record"))?;
    let saved = read_saved(data, settings.cluster_id)?;
    let credentials = saved.as_ref().map(|saved| open_credentials(data, saved, sealer)).transpose()?;
    let restored = records::RestoredCluster {
        cluster: settings.cluster_id,
        site: saved.as_ref().map(|saved| &saved.plan).zip(credentials.as_ref()),
        now: wall.as_second(),
    };
    // The object snapshots, which otherwise learns the data keys, has not started yet.
    sealer.learn(&KeyState::read(&snapshot).map_err(|error| store_error(chain(&error)))?);
    for txn in records::transactions(&snapshot, &restored).map_err(|error| store_error(chain(&error)))? {
        let txn = envelope::seal_writes(txn, &snapshot, sealer).map_err(|error| store_error(chain(&error)))?;
        match store.propose(random.request_id(), txn).await.map_err(|error| store_error(chain(&error)))? {
            Outcome::Applied(_) => {}
            Outcome::Stale(_) => return Err(store_error("the store was modified during its first start")),
        }
    }
    Ok(())
}

fn open_credentials(data: &Path, saved: &SavedPlan, sealer: &SecretSealer) -> Result<TargetCredentials, ApiError> {
    let sealed = BASE64.decode(saved.sealed_credentials.as_bytes()).map_err(|error| file_error(data, &error))?;
    let opened = sealer.key().open(SEALING_CONTEXT, &sealed).map_err(|error| file_error(data, &error))?;
    serde_json::from_slice(&opened).map_err(|error| file_error(data, &error))
}

fn file_error(data: &Path, cause: &dyn Display) -> ApiError {
    ApiError::new(Reason::Internal, PLAN_FAILED, format!("{}: {cause}", data.join(FILE_NAME).display()))
        .hint("check the disk, then run `quorate reset` and restore again")
}

fn store_error(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Internal, "failed to prepare the restored volumes", because).hint("start the node again")
}
