//! The history of a project's releases: reading it, adding one, and forgetting the oldest.
//!
//! Invariant: a release is recorded, and its claims name it, before any of its pods can see the data.

mod contents;
pub(crate) mod copy;
mod observation;
mod quota;
mod store;

use std::{collections::BTreeSet, ops::Range};

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory::{self, WORKLOAD_KINDS},
        observed_storage::node_summary,
    },
    image,
    volume::project::release_copy,
};
use quorate_compose::RECORD_LABEL;
use quorate_objects::{
    compose::release::{CopyKind, CopyPart, KEPT_COPY, Outcome, RELEASE, Release, SUMMARY_KEY, Source},
    kinds::{CONFIGMAPS, PERSISTENTVOLUMECLAIMS, PODS, REPLICASETS, SECRETS},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Propagation, image::ImageAction},
};
use quorate_storage::volume_backup;
use serde_json::json;

pub(crate) use self::contents::{Contents, LoadedName, ReleasedService};

/// The number of releases in the history.
const HISTORY_LENGTH: usize = 10;

/// Every this many releases, the backup target is asked which of the archived ones it still names.
const ARCHIVE_CHECK_INTERVAL: u32 = 5;

/// The releases of a project in the session's namespace.
pub(crate) struct History {
    pub(crate) project: String,
    /// Oldest first, with the archived ones.
    pub(crate) releases: Vec<Release>,
    user: String,
}

impl History {
    pub(crate) async fn read(session: &Session<'_>, project: &str) -> Result<Self, ApiError> {
        let summary = node_summary(session).await?;
        let empty = Self { project: project.to_owned(), releases: Vec::new(), user: summary.user };
        Ok(Self { releases: empty.stored(session).await?, ..empty })
    }

    pub(crate) fn current(&self) -> Option<&Release> {
        self.releases.last()
    }

    fn current_id(&self) -> Option<&String> {
        self.current().map(|current| &current.id)
    }

    pub(crate) fn next_number(&self) -> u32 {
        self.current().map_or(1, |current| current.number.saturating_add(1))
    }

    pub(crate) async fn contents(&self, session: &Session<'_>, release: &Release) -> Result<Contents, ApiError> {
        let read = store::read(session, &self.project, release).await;
        let repeated = release.source.repeats().and_then(|to| self.releases.iter().rfind(|it| it.number == to));
        match (read, repeated) {
            (Err(error), Some(repeated)) if error.reason == Reason::NotFound => {
                store::read(session, &self.project, repeated).await
            }
            (read, _) => read,
        }
    }

    /// Returns the contents of the current release. One that cannot be read must not block the next one.
    pub(crate) async fn current_contents(&self, session: &mut Session<'_>) -> Result<Option<Contents>, CliError> {
        let Some(current) = self.current() else { return Ok(None) };
        match self.contents(session, current).await {
            Err(error) if matches!(error.reason, Reason::NotFound | Reason::Invalid) => {
                session.warn(&[format!("{}: {}", error.what, error.because)])?;
                Ok(None)
            }
            read => Ok(Some(read?)),
        }
    }

    /// Records the next release. `draft` has its source, its outcome so far and its copy of the data.
    pub(crate) async fn add(
        &mut self,
        session: &Session<'_>,
        contents: &Contents,
        draft: Release,
    ) -> Result<(), ApiError> {
        self.ensure_latest(session).await?;
        Box::pin(self.observe_current(session)).await?;
        let number = self.next_number();
        let random = session.client.request_id().to_string();
        let repeated = match draft.source {
            Source::Rollback { to } | Source::Restore { to } => self.releases.iter().rfind(|it| it.number == to),
            Source::ImageUpdate => self.current(),
            Source::Up | Source::Found => None,
        };
        let release = Release {
            commit: repeated.map_or_else(|| draft.commit.clone(), |repeated| repeated.commit.clone()),
            finished_tasks: Some(repeated.and_then(|repeated| repeated.finished_tasks.clone()).unwrap_or_default()),
            id: format!("{number}-{}", &random[..8]),
            number,
            time: session.clock.wall().as_second(),
            author: if draft.source == Source::Found { String::new() } else { self.user.clone() },
            images: contents.images(),
            retained_images: contents.retained_images(),
            ..draft
        };

        let mut summary = store::manifest(session, "ConfigMap", &self.project, &release);
        summary["data"] = json!({SUMMARY_KEY: json!(release).to_string()});
        let written = async {
            match store::write(session, &self.project, &release, contents).await {
                // No quota may block a way back, and the release that it repeats has the same contents.
                Err(error) if error.reason == Reason::Forbidden && release.source.repeats().is_some() => {}
                written => written?,
            }
            session.create(&summary).await
        };
        if let Err(error) = written.await {
            // What a quota has let through would take the place of the project's own Secrets.
            if error.reason == Reason::Forbidden {
                match store::remove_unused(session, &self.project, &self.releases, &[release]).await {
                    Err(other) if other.reason != Reason::Forbidden => return Err(other),
                    _ => {}
                }
            }
            return Err(error);
        }
        self.releases.push(release);
        // Two commands may have passed the first check together. Whichever sees the other's number gives way.
        let stored = self.stored(session).await?;
        if let Some(rival) = stored.iter().find(|it| it.number == number && Some(&it.id) != self.current_id()) {
            if let Some(withdrawn) = self.releases.pop() {
                let name = store::name(&self.project, &withdrawn);
                for kind in [&CONFIGMAPS, &SECRETS] {
                    session.delete_if_exists(kind, &name, None, Propagation::Background).await?;
                }
            }
            return Err(superseded(rival));
        }
        Ok(())
    }

    /// Fails if another command has recorded a release since this one has read the history. That release replaces this
    /// command's, whose further writes would mix the two.
    pub(crate) async fn ensure_latest(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let stored = self.stored(session).await?;
        stored.last().filter(|latest| latest.number >= self.next_number()).map_or(Ok(()), |it| Err(superseded(it)))
    }

    async fn stored(&self, session: &Session<'_>) -> Result<Vec<Release>, ApiError> {
        list(session, &format!("{RECORD_LABEL}={},{RELEASE}", self.project)).await
    }

    /// Records what the cluster shows of the current release before it is replaced: which of its tasks have finished, and
    /// whether it has served.
    async fn observe_current(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let Some(current) = self.releases.last_mut() else { return Ok(()) };
        let objects =
            inventory::list(session, &self.project, &[WORKLOAD_KINDS, &[&REPLICASETS, &PODS]].concat()).await?;
        let mut observed = current.clone();
        observed.finished_tasks = Some(observation::finished_tasks(current.finished_tasks.as_ref(), &objects));
        if current.outcome != Outcome::Ready {
            match store::read(session, &self.project, current).await {
                // A release that cannot be read must not block the next one.
                Err(error) if matches!(error.reason, Reason::NotFound | Reason::Invalid) => {}
                read => {
                    let now = session.clock.wall().as_second();
                    observed.outcome = observation::outcome(current, &read?, &objects, now);
                }
            }
            observed.cause.take_if(|_| observed.outcome == Outcome::Ready);
        }
        self.replace_current(session, observed).await
    }

    async fn replace_current(&mut self, session: &Session<'_>, release: Release) -> Result<(), ApiError> {
        let Some(current) = self.releases.last_mut().filter(|current| **current != release) else { return Ok(()) };
        *current = release;
        update(session, &self.project, current).await
    }

    /// Makes the project's claims name the current release, which their next backups then record, and the copy that a
    /// rollback from it needs.
    pub(crate) async fn mark_claims(&self, session: &Session<'_>) -> Result<(), ApiError> {
        self.mark_claims_with(session, self.current().map(|current| current.id.as_str())).await
    }

    pub(crate) async fn mark_claims_with(&self, session: &Session<'_>, id: Option<&str>) -> Result<(), ApiError> {
        let holder = needed_for_rollback(&self.releases).skip(1).last().and_then(|index| self.releases.get(index));
        let parts: Vec<&CopyPart> = holder.iter().flat_map(|it| &it.data_before).flat_map(|copy| &copy.parts).collect();
        for claim in inventory::list(session, &self.project, &[&PERSISTENTVOLUMECLAIMS]).await? {
            let part = parts.iter().find(|part| part.claims.iter().any(|name| name == claim.name()));
            let kept = part.map(|part| part.id.as_str());
            if (claim.annotation(RELEASE), claim.annotation(KEPT_COPY)) != (id, kept) && !claim.is_terminating() {
                let patch = json!({"metadata": {"annotations": {RELEASE: id, KEPT_COPY: kept}}});
                session.patch(&PERSISTENTVOLUMECLAIMS, claim.name(), &patch, false).await?;
            }
        }
        Ok(())
    }

    /// Records how the deployment of the current release has ended.
    pub(crate) async fn end(
        &mut self,
        session: &Session<'_>,
        outcome: Outcome,
        cause: Option<String>,
    ) -> Result<(), ApiError> {
        let Some(mut ended) = self.current().cloned() else { return Ok(()) };
        let objects = inventory::list(session, &self.project, &[WORKLOAD_KINDS, &[&PODS]].concat()).await?;
        ended.finished_tasks = Some(observation::finished_tasks(ended.finished_tasks.as_ref(), &objects));
        // A repeated `up` has not waited, or has met a later fault, which is not the release's.
        if ended.outcome != Outcome::Ready {
            ended.outcome = outcome;
            ended.cause = cause;
        }
        self.replace_current(session, ended).await
    }

    /// Removes the current release, none of whose objects was written.
    pub(crate) async fn discard_current(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let discarded = Vec::from_iter(self.releases.pop());
        self.mark_claims(session).await?;
        self.delete(session, &discarded).await
    }

    /// Archives the releases that leave the history, and deletes those that no backup names.
    pub(crate) async fn forget_oldest(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let count = self.releases.len().saturating_sub(HISTORY_LENGTH);
        let needed = needed_for_rollback(&self.releases);
        let mut has_changed = false;
        for (index, release) in self.releases.iter_mut().enumerate().take(count) {
            if !release.is_archived && !needed.contains(&index) {
                release.is_archived = true;
                update(session, &self.project, release).await?;
                has_changed = true;
            }
        }
        if !has_changed {
            return Ok(());
        }
        let claims = inventory::list(session, &self.project, &[&PERSISTENTVOLUMECLAIMS]).await?;
        let mut parts = self.releases.iter().flat_map(|release| &release.data_before).flat_map(|copy| &copy.parts);
        let has_backups = claims.iter().any(|claim| volume_backup::last_backup(claim).is_some())
            || parts.any(|part| part.kind == CopyKind::Backup);
        let named = match has_backups {
            false => BTreeSet::new(),
            // That takes seconds on a slow link.
            true if self.next_number().is_multiple_of(ARCHIVE_CHECK_INTERVAL) => {
                release_copy::backed_up_releases(session, |_| true).await?
            }
            true => return Ok(()),
        };
        let unused: Vec<Release> =
            self.releases.extract_if(.., |it| it.is_archived && !named.contains(&it.id)).collect();
        self.delete(session, &unused).await
    }

    /// Deletes all releases.
    pub(crate) async fn clear(mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let all = std::mem::take(&mut self.releases);
        self.delete(session, &all).await
    }

    /// Deletes releases that are no longer in [`Self::releases`], with the contents and images that only they have.
    async fn delete(&self, session: &Session<'_>, releases: &[Release]) -> Result<(), ApiError> {
        if releases.is_empty() {
            return Ok(());
        }
        for release in releases {
            let name = store::name(&self.project, release);
            session.delete_if_exists(&CONFIGMAPS, &name, None, Propagation::Background).await?;
        }
        store::remove_unused(session, &self.project, &self.releases, releases).await?;

        // Another project of the namespace may run the same image.
        let remaining = list(session, RELEASE).await?;
        let mut images: BTreeSet<&String> = releases.iter().flat_map(|release| &release.retained_images).collect();
        images.retain(|image| remaining.iter().all(|release| !release.retained_images.contains(image)));
        for name in images {
            let action = ImageAction::Remove { request: session.client.request_id(), name: name.clone() };
            match image::wait_for_result(&session.client, &image::in_namespace(session.namespace(), action), |_| {})
                .await
            {
                Err(error) if error.reason == Reason::NotFound => {}
                removed => drop(removed?),
            }
        }
        Ok(())
    }
}

fn superseded(by: &Release) -> ApiError {
    let because = format!("{} has begun release {} meanwhile", by.author, by.number);
    ApiError::new(Reason::Conflict, "failed to deploy the project", because)
        .hint("`quorate compose history` shows that release; repeat the command to replace it")
}

/// Returns the indexes from the last good release to the one with the copy of its data. A rollback needs them even
/// after ten failures in a row.
fn needed_for_rollback(releases: &[Release]) -> Range<usize> {
    let Some(last_good) = releases.iter().rposition(Release::is_good) else { return 0..0 };
    let holder = (last_good + 1..releases.len()).find(|index| releases[*index].data_before.is_some());
    last_good..holder.unwrap_or(last_good) + 1
}

/// Lists the releases that a label selector matches, oldest first.
async fn list(session: &Session<'_>, selector: &str) -> Result<Vec<Release>, ApiError> {
    let mut releases = Vec::new();
    for summary in session.list(&CONFIGMAPS, &Filter::labelled(selector)).await? {
        let invalid = |error| {
            let because = format!("configmap/{} is invalid: {error}", summary.name());
            ApiError::new(Reason::Invalid, "failed to read the project's releases", because)
                .hint("correct or delete it")
        };
        releases.extend(Release::read(&summary).transpose().map_err(invalid)?);
    }
    // A restore can bring back releases from before `down -v`, whose numbers have been used again.
    releases.sort_by_key(|release| (release.number, release.time));
    Ok(releases)
}

async fn update(session: &Session<'_>, project: &str, release: &Release) -> Result<(), ApiError> {
    let patch = json!({"data": {SUMMARY_KEY: json!(release).to_string()}});
    session.patch(&CONFIGMAPS, &store::name(project, release), &patch, false).await.map(drop)
}
