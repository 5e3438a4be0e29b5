//! Starts a restore: selects the backup, and creates the claims that are missing.
//!
//! Invariant: a new claim passes the write pipeline as its user's own, and is stored held and in the
//! transaction of its operation, so no pod starts on it before it has its data.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::{
    compose::RESTORED_FROM,
    kinds::{PERSISTENTVOLUMECLAIMS, STORAGECLASSES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        query::ReadConsistency,
        txn::{Document, Txn, Write},
    },
    rpc::{
        volume::{BackedUpVolume, BackupSnapshot, OperationStatus},
        write::{WriteOperation, WriteRequest},
    },
};
use quorate_storage::{
    persistent_volume, replicated_volume,
    volume_operation::create::{CreateError, Hold, RestoredClaim},
};
use serde_json::json;

use super::{Planned, earlier_attempt, internal, plan_operation};
use crate::{
    backend::Caller,
    errors::truncate,
    handlers::{Shared, write::IdOrigin},
};

const NOT_RESTORED: &str = "failed to start the restore";
const LIST_HINT: &str = "`quorate volume snapshots` lists the backups of the namespace";

/// A user's request for a restore.
#[derive(Debug, Clone, Copy)]
pub(super) struct RestoreRequest<'a> {
    pub request: RequestId,
    pub namespace: &'a str,
    pub claims: &'a [String],
    /// The ID of a backup, or its start.
    pub backup: Option<&'a str>,
    /// The name of the only claim in the backup.
    pub from: Option<&'a str>,
    pub force: bool,
}

impl RestoreRequest<'_> {
    fn check(&self) -> Result<(), ApiError> {
        let because = if self.claims.is_empty() {
            CreateError::NoClaims.to_string()
        } else if self.from.is_some() && self.claims.len() > 1 {
            "only one claim can be restored under another name".to_owned()
        } else if self.backup.is_some_and(|id| id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            "the ID of a backup consists of hexadecimal digits".to_owned()
        } else {
            return Ok(());
        };
        Err(ApiError::new(Reason::Invalid, NOT_RESTORED, because))
    }

    /// Returns the volume of a backup from which a claim is restored.
    fn source<'b>(&self, backup: &'b BackupSnapshot, claim: &str) -> Result<&'b BackedUpVolume, ApiError> {
        let name = self.from.unwrap_or(claim);
        let found = backup.volumes.iter().find(|volume| volume.claim == name);
        found.ok_or_else(|| not_found(format!("backup {:.8} does not contain claim {}", backup.id, truncate(name))))
    }

    /// Selects the requested backup among those of the namespace, which are ordered oldest first.
    fn select<'b>(&self, backups: &'b [BackupSnapshot]) -> Result<&'b BackupSnapshot, ApiError> {
        let check =
            |backup: &BackupSnapshot| self.claims.iter().try_for_each(|claim| self.source(backup, claim).map(drop));
        let Some(start) = self.backup.map(str::to_ascii_lowercase) else {
            return backups.iter().rfind(|backup| check(backup).is_ok()).ok_or_else(|| {
                let names = self.from.map_or_else(|| self.claims.join(" and "), str::to_owned);
                not_found(format!("no backup in namespace {} contains {}", self.namespace, truncate(&names)))
            });
        };
        let matching: Vec<_> = backups.iter().filter(|backup| backup.id.starts_with(&start)).collect();
        match matching[..] {
            [backup] => check(backup).map(|()| backup),
            [] => Err(not_found(format!("namespace {} has no backup {}", self.namespace, truncate(&start)))),
            _ => {
                let because = format!("the IDs of {} backups start with {start}", matching.len());
                Err(ApiError::new(Reason::Invalid, NOT_RESTORED, because).hint("give more digits of the ID"))
            }
        }
    }
}

impl Shared {
    pub(super) async fn restore(
        &self,
        caller: &Caller,
        restore: RestoreRequest<'_>,
    ) -> Result<OperationStatus, ApiError> {
        restore.check()?;
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        if let Some(earlier) = earlier_attempt(NOT_RESTORED, &snapshot, restore.request, Some(restore.namespace))? {
            return Ok(earlier);
        }
        drop(snapshot);
        let backups = self.list_backups(caller, restore.namespace).await;
        let backups = backups.map_err(|error| ApiError { what: NOT_RESTORED.to_owned(), ..error })?;
        let backup = restore.select(&backups)?;
        let plan = |snapshot| self.plan_restore(caller, restore, backup, snapshot);
        self.commit_with(NOT_RESTORED, restore.request, plan).await
    }

    async fn plan_restore(
        &self,
        caller: &Caller,
        restore: RestoreRequest<'_>,
        backup: &BackupSnapshot,
        snapshot: Arc<Snapshot>,
    ) -> Planned<OperationStatus> {
        let RestoreRequest { request, namespace, from, force, .. } = restore;
        if let Some(earlier) = earlier_attempt(NOT_RESTORED, &snapshot, request, Some(namespace))? {
            return Ok((Txn::new(), earlier));
        }
        // Each new claim is planned on top of the previous ones, so that quotas count them all.
        let mut planned = Snapshot::clone(&snapshot);
        let mut creations = Txn::new();
        let mut claims = Vec::new();
        let names: BTreeSet<&String> = restore.claims.iter().collect();
        for name in names {
            if let Some(stored) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name) {
                claims.push(stored.object.clone());
                continue;
            }
            let source = restore.source(backup, name)?;
            let class = restored_class(&snapshot, source);
            let manifest = claim_manifest(namespace, name, &backup.id, class, source.requested_bytes);
            let (txn, claim) = Box::pin(self.plan_held_claim(caller, request, manifest, &planned)).await?;
            planned.commit(&txn).map_err(|key| {
                ApiError::new(Reason::Internal, NOT_RESTORED, format!("the plan conflicts with itself at {key}"))
            })?;
            append(&mut creations, txn);
            claims.push(claim);
        }
        let restored: Vec<_> = claims.iter().map(|claim| RestoredClaim { claim, from }).collect();
        let operation =
            self.new_operation(request).restore(&snapshot, namespace, &restored, Some(backup.id.clone()), force);
        let (txn, status) = plan_operation(NOT_RESTORED, &snapshot, operation)?;
        append(&mut creations, txn);
        Ok((creations, status))
    }

    /// Plans the creation of a claim, and adds the hold, which the pipeline would discard.
    async fn plan_held_claim(
        &self,
        caller: &Caller,
        request: RequestId,
        manifest: Document,
        snapshot: &Snapshot,
    ) -> Planned<Object> {
        let write = WriteRequest::new(request, WriteOperation::Create(manifest), false);
        let plan =
            self.plan_admitted(caller, &write, snapshot, IdOrigin::Client).await.map_err(|failure| failure.error)?;
        let (mut txn, mut claim) = (plan.txn, plan.object);
        Hold::Unrestored.set(&mut claim);
        let key = PERSISTENTVOLUMECLAIMS.key(claim.namespace(), claim.name());
        let key = key.map_err(|error| internal(NOT_RESTORED, &error))?;
        txn.writes.retain(|write| *write.key() != key);
        txn.writes.push(Write::Put(key, claim.to_document()));
        Ok((txn, claim))
    }
}

/// Returns the class of a new claim, which is replicated if the volume in the backup was.
fn restored_class<'a>(snapshot: &Snapshot, source: &'a BackedUpVolume) -> &'a str {
    let Some(name) = source.class.as_deref() else { return persistent_volume::CLASS };
    let class = snapshot.find(&STORAGECLASSES, None, name);
    let is_usable = class.is_some_and(|class| persistent_volume::is_replicated_class(&class.object));
    if is_usable { name } else { replicated_volume::CLASS }
}

fn claim_manifest(namespace: &str, name: &str, backup: &str, class: &str, bytes: u64) -> Document {
    let claim = json!({
        "apiVersion": "v1", "kind": PERSISTENTVOLUMECLAIMS.kind,
        "metadata": {"namespace": namespace, "name": name, "annotations": {RESTORED_FROM: backup}},
        "spec": {
            "storageClassName": class,
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": quantity(bytes.max(1))}},
        },
    });
    Document(claim.to_string().into())
}

/// Formats a size with the largest binary suffix that keeps it exact.
fn quantity(bytes: u64) -> String {
    let mut suffixes = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter();
    let (shift, suffix) = suffixes.find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, ""));
    format!("{}{suffix}", bytes >> shift)
}

/// Appends a transaction that was planned on the result of `combined`.
fn append(combined: &mut Txn, next: Txn) {
    for compare in next.compares {
        // A compare of a key that `combined` writes names a revision that the store never has.
        let is_covered = combined.compares.iter().any(|earlier| earlier.key == compare.key)
            || combined.writes.iter().any(|earlier| *earlier.key() == compare.key);
        if !is_covered {
            combined.compares.push(compare);
        }
    }
    for write in next.writes {
        combined.writes.retain(|earlier| earlier.key() != write.key());
        combined.writes.push(write);
    }
}

fn not_found(because: String) -> ApiError {
    ApiError::new(Reason::NotFound, NOT_RESTORED, because).hint(LIST_HINT)
}
