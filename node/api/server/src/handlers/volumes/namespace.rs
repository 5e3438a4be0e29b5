//! Creates the objects of a namespace from a backup of the site.
//!
//! Invariant: each object is authorized, admitted and audited like a create that the user has sent, and no existing
//! object is changed. A repeated request therefore continues an interrupted one.

mod access;
mod images;
mod plan;

use std::sync::Arc;

use quorate_objects::{kinds::NAMESPACES, quoting::one_line, snapshot::Snapshot};
use quorate_offload::offload;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{
        Request,
        volume::RestoredObjects,
        write::{WriteOperation, WriteRequest},
    },
};
use quorate_storage::volume_backup::namespace_identity;
use serde_json::json;

use self::plan::{Creation, NamespacePlan, Stage};
use super::{MAX_RESPONSE, Planned, batch::Batch, check_backup_id, internal};
use crate::{
    authorization::{guarded_writes, rbac},
    backend::{Attributes, Caller, SiteObjects},
    handlers::{Shared, write::IdOrigin},
};

const NOT_RESTORED: &str = "failed to restore the objects";

/// Maximum length of the reason for which an object was refused.
const MAX_REASON_CHARS: usize = 500;

/// Maximum number of warnings about bindings. The list of created objects has the others.
const MAX_ACCESS_WARNINGS: usize = 100;

/// A user's request for the objects of a namespace.
#[derive(Debug, Clone, Copy)]
pub(super) struct ObjectsRequest<'a> {
    pub namespace: &'a str,
    /// The ID of a site backup, or its start.
    pub backup: Option<&'a str>,
    /// The Compose project to which the restore is limited.
    pub project: Option<&'a str>,
    pub dry_run: bool,
}

/// The create of one object.
struct AuthorizedWrite {
    caller: Caller,
    write: WriteRequest,
    is_held: bool,
}

/// The progress of one request.
struct Restorer<'a> {
    shared: &'a Shared,
    caller: &'a Caller,
    dry_run: bool,
    /// The cluster with the objects that were created, or that a dry run would have created.
    state: Arc<Snapshot>,
    report: RestoredObjects,
}

impl Shared {
    pub(super) async fn restore_objects(
        &self,
        caller: &Caller,
        restore: ObjectsRequest<'_>,
    ) -> Result<RestoredObjects, ApiError> {
        let ObjectsRequest { namespace, backup, project, dry_run } = restore;
        backup.map(|id| check_backup_id(NOT_RESTORED, id)).transpose()?;
        let (snapshot, permit) = self.begin_repository_read(NOT_RESTORED, caller).await?;
        let now = self.clock.wall().as_second();
        let SiteObjects { id, time, cluster, revision, objects, images: sources } =
            self.cluster.volumes().site_objects(&snapshot, namespace, backup, now).await?;
        let backed_up = objects.find(&NAMESPACES, None, namespace);
        let identity = backed_up.map(|stored| namespace_identity::of(&stored.object).to_owned());
        // A user may have been revoked during the download.
        let state = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let present = &*state;
        let is_administrator = guarded_writes::check_chooses_levels(&caller.user(), present).is_ok();
        let NamespacePlan { creations, claims, void_bindings, images } =
            offload(move || plan::plan(&objects, present, namespace, project, is_administrator));
        // The permit also bounds the number of backups in memory.
        drop((snapshot, permit));
        if let Some(identity) = &identity {
            check_identity(&state, namespace, identity, &id)?;
        }
        let report = RestoredObjects {
            snapshot: id,
            time,
            cluster,
            revision,
            claims,
            namespace_identity: identity,
            ..RestoredObjects::default()
        };
        let mut restorer = Restorer { shared: self, caller, dry_run, state, report };
        void_bindings.iter().for_each(|warning| restorer.warn_of_access(warning));
        let (before_pods, others) = creations.split_at(creations.partition_point(|it| it.stage < Stage::Workload));
        Box::pin(restorer.restore_all(before_pods)).await?;
        // Without its record, a loaded name would be pulled from a registry, where anyone may own it.
        let may_load = Attributes::new("create", "", "pods").on(namespace, "");
        let state = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        if !dry_run && rbac::is_allowed(&caller.user(), &may_load, &state) {
            for txn in images.transactions(namespace, &sources, &state, &*self.random, self.clock.wall()) {
                // A stale one means that the name has just been loaded.
                self.objects.propose(self.random.request_id(), txn).await?;
            }
        }
        Box::pin(restorer.restore_all(others)).await?;
        Ok(offload(|| shorten(restorer.report, MAX_RESPONSE)))
    }

    /// Plans creates on top of each other. The result is the state that follows them.
    async fn plan_creates(&self, writes: &[AuthorizedWrite], snapshot: Arc<Snapshot>) -> Planned<Snapshot> {
        let mut batch = Batch::new(&snapshot);
        for AuthorizedWrite { caller, write, is_held } in writes {
            let txn = if *is_held {
                Box::pin(self.plan_held_claim(caller, write, &batch.snapshot)).await?.0
            } else {
                Box::pin(self.plan_admitted(caller, write, &batch.snapshot, IdOrigin::Server)).await?.txn
            };
            batch.push(txn).map_err(|error| internal(NOT_RESTORED, &error))?;
        }
        Ok((batch.txn, batch.snapshot))
    }
}

impl Restorer<'_> {
    async fn restore_all(&mut self, mut creations: &[Creation]) -> Result<(), ApiError> {
        // The cluster gives a new namespace a `default` account at once, which would lack the backup's pull secrets.
        // If the pair is refused, each is tried alone and gets its own error.
        if let [namespace, account, others @ ..] = creations
            && account.stage == Stage::DefaultAccount
            && self.state.get(&namespace.key).is_none()
            && Box::pin(self.create(&creations[..2])).await.is_ok()
        {
            creations = others;
        }
        for creation in creations {
            let Some(refusal) = Box::pin(self.restore(creation)).await? else { continue };
            if creation.stage == Stage::Namespace {
                return Err(refusal);
            }
            self.report.refused.insert(creation.name.clone(), one_line(&refusal.because, MAX_REASON_CHARS));
        }
        Ok(())
    }

    /// Creates an object unless it exists. Returns its refusal, and fails only if the cluster is unavailable.
    async fn restore(&mut self, creation: &Creation) -> Result<Option<ApiError>, ApiError> {
        let conflict = |because: String| Some(ApiError::new(Reason::Conflict, NOT_RESTORED, because));
        if self.state.get(&creation.key).is_none() {
            if let Some(claim) = creation.own_claims.iter().find(|claim| self.report.refused.contains_key(*claim)) {
                return Ok(conflict(format!("it would create an empty volume in place of {claim}, which was refused")));
            }
            let Err(refusal) = Box::pin(self.create(std::slice::from_ref(creation))).await else { return Ok(None) };
            // A controller, or another attempt of the request, may have created it meanwhile.
            if self.shared.objects.snapshot(ReadConsistency::Linearizable).await?.get(&creation.key).is_none() {
                return Ok(Some(refusal));
            }
        } else if self.state.get(&creation.key).is_some_and(|stored| stored.object.is_terminating()) {
            return Ok(conflict(format!("{} is being deleted; restore it when it is gone", creation.name)));
        }
        self.report.existing += 1;
        Ok(None)
    }

    /// Creates one object, or several built-in ones in one transaction.
    async fn create(&mut self, creations: &[Creation]) -> Result<(), ApiError> {
        let mut writes = Vec::new();
        let mut audits = Vec::new();
        for creation in creations {
            // An ID derived from the request's would replay the outcome of an attempt that saw another state.
            let id = self.shared.random.request_id();
            let write = WriteRequest::new(id, WriteOperation::Create(creation.manifest.clone()), self.dry_run);
            let request = Request::Write(write.clone());
            let (caller, audit) = Box::pin(self.shared.authorize(self.caller.unauthorized(), &request)).await?;
            writes.push(AuthorizedWrite { caller, write, is_held: creation.is_held });
            audits.push(audit);
        }
        let committed = Box::pin(self.commit(&writes)).await;
        for audit in audits {
            audit.complete(committed.as_ref().err());
        }
        committed?;
        self.report.created.extend(creations.iter().map(|creation| creation.name.clone()));
        for warning in creations.iter().filter_map(|creation| creation.access_warning.as_ref()) {
            self.warn_of_access(warning);
        }
        Ok(())
    }

    fn warn_of_access(&mut self, warning: &str) {
        if self.report.access_warnings.len() < MAX_ACCESS_WARNINGS {
            self.report.access_warnings.push(one_line(warning, MAX_REASON_CHARS));
        }
    }

    async fn commit(&mut self, writes: &[AuthorizedWrite]) -> Result<(), ApiError> {
        let Some(first) = writes.first() else { return Ok(()) };
        let custom = self.shared.for_custom_write(&first.caller, &first.write).await?;
        let writer = custom.as_deref().unwrap_or(self.shared);
        let next = if self.dry_run {
            writer.plan_creates(writes, Arc::clone(&self.state)).await?.1
        } else {
            let plan = |snapshot| writer.plan_creates(writes, snapshot);
            writer.commit_with(NOT_RESTORED, first.write.request, plan).await?
        };
        self.state = Arc::new(next);
        Ok(())
    }
}

/// Checks that the namespace in a backup is the one that has its name now, if there is one.
fn check_identity(state: &Snapshot, name: &str, identity: &str, backup: &str) -> Result<(), ApiError> {
    let present = state.find(&NAMESPACES, None, name).map(|stored| namespace_identity::of(&stored.object));
    if present.is_none_or(|present| present == identity) {
        return Ok(());
    }
    let because = format!("site backup {backup:.8} has an earlier namespace {name}, with Secrets and roles of its own");
    let adopt = namespace_identity::adopt_command(name, identity);
    Err(ApiError::new(Reason::Conflict, NOT_RESTORED, because)
        .hint(format!("delete the present one first; or, if both are the same team's, run `{adopt}`")))
}

/// Cuts the lists of a report until its JSON fits in `limit` bytes. Each then counts what it leaves out.
fn shorten(mut report: RestoredObjects, limit: usize) -> RestoredObjects {
    const COUNTS_BYTES: usize = 200;
    let created = report.created.len();
    let refused = report.refused.len();
    let mut listed = created.max(refused);
    while listed > 0 && json!(report).to_string().len() + COUNTS_BYTES > limit {
        listed /= 2;
        report.created.truncate(listed);
        report.refused = std::mem::take(&mut report.refused).into_iter().take(listed).collect();
    }
    if created > listed {
        report.created.push(format!("{} more objects", created - listed));
    }
    if refused > listed {
        let reason = "the response has no room for their reasons".to_owned();
        report.refused.insert(format!("{} more objects", refused - listed), reason);
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_report_is_cut_and_counts_the_rest() {
        let names = |count: usize| (0..count).map(|number| format!("configmap/{number:0>253}"));
        let report = RestoredObjects {
            created: names(8000).collect(),
            refused: names(3000).map(|name| (name, "\"".repeat(MAX_REASON_CHARS))).collect(),
            claims: [("db".to_owned(), "pvc-1".to_owned())].into(),
            ..RestoredObjects::default()
        };
        assert_eq!(shorten(report.clone(), usize::MAX), report);
        let short = shorten(report, MAX_RESPONSE);
        assert!(json!(short).to_string().len() <= MAX_RESPONSE);
        assert_eq!(short.created.last(), Some(&format!("{} more objects", 8001 - short.created.len())));
        assert!(short.refused.contains_key(&format!("{} more objects", 3001 - short.refused.len())));
        assert_eq!(short.claims.len(), 1);
    }
}
