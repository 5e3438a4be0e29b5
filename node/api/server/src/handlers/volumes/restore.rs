//! Starts a restore: selects the backup, and creates the claims that are missing as the backup has recorded them.
//!
//! Invariant: a new claim passes the write pipeline as its user's own, and is stored held and in the
//! transaction of its operation, so no pod starts on it before it has its data.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::{
    compose::{PROJECT_CLAIM, RESTORED_FROM},
    kinds::{PERSISTENTVOLUMECLAIMS, STORAGECLASSES},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::{pod_security::exceptions::Exceptions, security_settings};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        query::ReadConsistency,
        txn::{Document, Txn, Write},
    },
    rpc::{
        Reference,
        volume::{BackedUpVolume, BackupSnapshot, ClaimMetadata, OperationStatus},
        write::{Patch, PatchType, WriteOperation, WriteRequest},
    },
};
use quorate_storage::{
    in_place::{HOST_FILES, HOST_PATH, InPlace, SEPARATE},
    persistent_volume, replicated_volume,
    volume_backup::{
        claim_metadata,
        selection::{self, SelectError, WantedClaim},
    },
    volume_operation::{
        Operation, Origin,
        create::{CreateError, Hold, RestoredClaim},
    },
};
use serde_json::json;

use super::{NOT_VERIFIED, Planned, batch::Batch, check_backup_id, earlier_attempt, internal, plan_operation};
use crate::{
    authorization::guarded_writes,
    backend::Caller,
    handlers::{Shared, write::IdOrigin},
};

pub(super) const NOT_RESTORED: &str = "failed to start the restore";
const LIST_HINT: &str = "`quorate backup list -n NAMESPACE` lists its backups";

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
    /// The node that gets the volumes.
    pub node: Option<&'a str>,
    pub force: bool,
}

impl RestoreRequest<'_> {
    fn check(&self) -> Result<(), ApiError> {
        let because = if self.claims.is_empty() {
            CreateError::NoClaims.to_string()
        } else if self.from.is_some() && self.claims.len() > 1 {
            "only one claim can be restored under another name".to_owned()
        } else {
            return self.backup.map_or(Ok(()), |id| check_backup_id(NOT_RESTORED, id));
        };
        Err(ApiError::new(Reason::Invalid, NOT_RESTORED, because))
    }
}

/// Returns the claims with these names in a backup, each with the volume that it has now.
fn wanted_claims<'a>(snapshot: &'a Snapshot, namespace: &str, names: &[&'a str]) -> Vec<WantedClaim<'a>> {
    let volume = |name| snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name)?.object.as_claim().bound_volume();
    names.iter().map(|name| WantedClaim { name, volume: volume(name) }).collect()
}

fn selection_error(what: &str, error: &SelectError) -> ApiError {
    let reason = match error {
        SelectError::AmbiguousId(_) => Reason::Invalid,
        SelectError::MustChoose { .. } => Reason::Conflict,
        SelectError::NoBackup(_) | SelectError::UnknownId(_) | SelectError::MissingClaim { .. } => Reason::NotFound,
    };
    ApiError::new(reason, what, error.to_string()).hint(LIST_HINT)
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
        let backups = self.list_backups(caller, restore.namespace).await;
        let backups = backups.map_err(|error| ApiError { what: NOT_RESTORED.to_owned(), ..error })?;
        let names: Vec<&str> = restore.claims.iter().map(|claim| restore.from.unwrap_or(claim)).collect();
        let wanted = wanted_claims(&snapshot, restore.namespace, &names);
        let backup = selection::select(&backups, &wanted, restore.backup, self.clock.wall().as_second());
        let backup = backup.map_err(|error| selection_error(NOT_RESTORED, &error))?;
        drop(snapshot);
        let plan = |snapshot| self.plan_restore(caller, restore, backup, snapshot);
        self.commit_with(NOT_RESTORED, restore.request, plan).await
    }

    /// Returns the full ID of the backup that a test restores: the named one, or the latest of the claims' volumes.
    pub(super) async fn select_own_backup(
        &self,
        caller: &Caller,
        namespace: &str,
        claims: &[String],
        id: Option<&str>,
    ) -> Result<String, ApiError> {
        id.map(|id| check_backup_id(NOT_VERIFIED, id)).transpose()?;
        let mut backups = self.list_backups(caller, namespace).await?;
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let wanted = wanted_claims(&snapshot, namespace, &claims.iter().map(String::as_str).collect::<Vec<_>>());
        // A test replaces nothing, so it need not ask which origin is meant.
        let is_own = |backup: &BackupSnapshot| selection::has_current_volumes(backup, &wanted);
        if id.is_none()
            && let Some(latest) = backups.iter().rposition(is_own)
        {
            return Ok(backups.swap_remove(latest).id);
        }
        let selected = selection::select(&backups, &wanted, id, self.clock.wall().as_second());
        selected.map(|backup| backup.id.clone()).map_err(|error| selection_error(NOT_VERIFIED, &error))
    }

    async fn plan_restore(
        &self,
        caller: &Caller,
        restore: RestoreRequest<'_>,
        backup: &BackupSnapshot,
        snapshot: Arc<Snapshot>,
    ) -> Planned<OperationStatus> {
        let RestoreRequest { request, namespace, from, node, force, .. } = restore;
        if let Some(earlier) = earlier_attempt(NOT_RESTORED, &snapshot, request, Some(namespace))? {
            return Ok((Txn::new(), earlier));
        }
        // Each new claim is planned on top of the previous ones, so that quotas count them all.
        let mut batch = Batch::new(&snapshot);
        let mut claims = Vec::new();
        let is_administrator = guarded_writes::check_chooses_levels(&caller.user(), &snapshot).is_ok();
        let names: BTreeSet<&String> = restore.claims.iter().collect();
        for name in names {
            let Some(source) = selection::volume_of(backup, from.unwrap_or(name)) else { continue };
            // Under another name, its labels could make the claim part of the original's application.
            let metadata = source.metadata.as_ref().filter(|_| source.claim == *name);
            let (txn, claim) = if let Some(stored) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name) {
                if !is_administrator {
                    check_read_only_place(&snapshot, &stored.object, source)?;
                }
                // A claim that still has the volume has its current metadata too.
                let is_created_again = stored.object.as_claim().volume_name() != Some(source.directory.as_str());
                let missing = metadata.filter(|_| is_created_again);
                let Some(patch) = missing.and_then(|metadata| missing_metadata(&stored.object, metadata)) else {
                    claims.push(stored.object.clone());
                    continue;
                };
                let write = WriteRequest::new(request, patch, false);
                let plan = Box::pin(self.plan_admitted(caller, &write, &batch.snapshot, IdOrigin::Client)).await?;
                (plan.txn, plan.object)
            } else {
                let exceptions =
                    if is_administrator { Exceptions::read(&snapshot, Some(namespace)) } else { Exceptions::default() };
                let manifest = claim_manifest(&snapshot, namespace, name, &backup.id, source, metadata, &exceptions);
                let write = WriteRequest::new(request, WriteOperation::Create(manifest), false);
                Box::pin(self.plan_held_claim(caller, &write, &batch.snapshot)).await?
            };
            batch.push(txn).map_err(|error| internal(NOT_RESTORED, &error))?;
            claims.push(claim);
        }
        let restored: Vec<_> = claims.iter().map(|claim| RestoredClaim { claim, from }).collect();
        let operation =
            self.new_operation(request).restore(&snapshot, namespace, &restored, backup.id.clone(), node, force);
        let origin = if backup.is_before_release { Origin::Release } else { Origin::Request };
        let operation = operation.map(|operation| Operation { origin, ..operation });
        let (txn, status) = plan_operation(NOT_RESTORED, &snapshot, operation)?;
        batch.push(txn).map_err(|error| internal(NOT_RESTORED, &error))?;
        Ok((batch.txn, status))
    }

    /// Plans the creation of a claim, and adds the hold, which the pipeline would discard.
    pub(super) async fn plan_held_claim(
        &self,
        caller: &Caller,
        write: &WriteRequest,
        snapshot: &Snapshot,
    ) -> Planned<Object> {
        let plan = self.plan_admitted(caller, write, snapshot, IdOrigin::Client).await?;
        let (mut txn, mut claim) = (plan.txn, plan.object);
        Hold::Unrestored.set(&mut claim);
        let key = PERSISTENTVOLUMECLAIMS.key(claim.namespace(), claim.name());
        let key = key.map_err(|error| internal(NOT_RESTORED, &error))?;
        txn.writes.retain(|write| *write.key() != key);
        txn.writes.push(Write::Put(key, claim.to_document()));
        Ok((txn, claim))
    }
}

/// Refuses other data for excepted paths that pods cannot write. It could put a link in the place of a mounted file.
fn check_read_only_place(snapshot: &Snapshot, claim: &Object, source: &BackedUpVolume) -> Result<(), ApiError> {
    let exceptions = Exceptions::read(snapshot, claim.namespace());
    let is_read_only = exceptions.covers(claim, false) && !exceptions.covers(claim, true);
    let origin = source.metadata.as_ref().and_then(|metadata| metadata.annotations.get(HOST_PATH));
    if !is_read_only || source.claim == claim.name() && origin.map(String::as_str) == claim.annotation(HOST_PATH) {
        return Ok(());
    }
    let because = format!("claim {} has read-only paths of a node, and the backup is not of those", claim.name());
    Err(ApiError::new(Reason::Forbidden, NOT_RESTORED, because).hint("choose another backup, or ask an administrator"))
}

/// Returns the class of a new claim: the one that it had if that is still of the same type, or else the built-in one.
fn restored_class<'a>(snapshot: &Snapshot, source: &'a BackedUpVolume) -> &'a str {
    let is_replicated = source.class.is_some();
    let is_usable = |name: &&str| {
        let Some(class) = snapshot.find(&STORAGECLASSES, None, name) else { return false };
        let provisioner = if is_replicated { replicated_volume::PROVISIONER } else { persistent_volume::PROVISIONER };
        class.object.text(&["provisioner"]) == Some(provisioner)
    };
    let recorded = source.class.as_deref().or_else(|| source.metadata.as_ref()?.class.as_deref());
    recorded.filter(is_usable).unwrap_or(if is_replicated {
        replicated_volume::CLASS
    } else {
        persistent_volume::CLASS
    })
}

fn claim_manifest(
    snapshot: &Snapshot,
    namespace: &str,
    name: &str,
    backup: &str,
    source: &BackedUpVolume,
    metadata: Option<&ClaimMetadata>,
    exceptions: &Exceptions,
) -> Document {
    let ClaimMetadata { labels, mut annotations, mut access_modes, .. } = metadata.cloned().unwrap_or_default();
    // A node wrote them, and could have added any.
    annotations.retain(|key, _| claim_metadata::is_portable(key));
    let files = annotations.get(HOST_FILES).map(String::as_str);
    let place = annotations.get(HOST_PATH).and_then(|directory| InPlace::parse(directory, files).ok());
    let is_excepted = place.is_some_and(|place| exceptions.covers_place(&place, false));
    if name == PROJECT_CLAIM && !is_excepted && !security_settings::allows_host_paths_in(snapshot, Some(namespace)) {
        annotations.retain(|key, _| key != HOST_PATH && key != HOST_FILES);
    }
    annotations.insert(RESTORED_FROM.to_owned(), backup.to_owned());
    if access_modes.is_empty() {
        access_modes.push("ReadWriteOnce".to_owned());
    }
    let mut claim = json!({
        "apiVersion": "v1", "kind": PERSISTENTVOLUMECLAIMS.kind,
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {
            "storageClassName": restored_class(snapshot, source),
            "accessModes": access_modes,
            "resources": {"requests": {"storage": quantity(source.requested_bytes.max(1))}},
        },
    });
    if !labels.is_empty() {
        claim["metadata"]["labels"] = json!(labels);
    }
    Document(claim.to_string().into())
}

/// Returns the patch that gives a claim the recorded labels and annotations that it lacks.
fn missing_metadata(claim: &Object, recorded: &ClaimMetadata) -> Option<WriteOperation> {
    let ClaimMetadata { mut labels, mut annotations, .. } = recorded.clone();
    labels.retain(|key, _| claim.label(key).is_none());
    annotations.retain(|key, _| claim.annotation(key).is_none() && claim_metadata::is_portable(key));
    // An existing claim decides where its data is.
    annotations.remove(HOST_PATH);
    annotations.remove(HOST_FILES);
    annotations.remove(SEPARATE);
    if labels.is_empty() && annotations.is_empty() {
        return None;
    }
    let body = json!({"metadata": {"labels": labels, "annotations": annotations}});
    let reference = Reference {
        kind: "persistentvolumeclaims".to_owned(),
        namespace: claim.namespace().map(str::to_owned),
        name: claim.name().to_owned(),
    };
    Some(WriteOperation::Patch(reference, Patch::new(PatchType::Merge, Document(body.to_string().into()))))
}

/// Formats a size with the largest binary suffix that keeps it exact.
fn quantity(bytes: u64) -> String {
    let mut suffixes = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter();
    let (shift, suffix) = suffixes.find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, ""));
    format!("{}{suffix}", bytes >> shift)
}
