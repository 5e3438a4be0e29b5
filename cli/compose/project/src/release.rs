//! The history of a project's releases: reading it, adding one, and forgetting the oldest.
//!
//! Only the project's one operation changes the history, and `down -v` after it.
//!
//! Invariant: a release is recorded, and its claims name it, before any of its pods can see the data.

mod contents;
pub(crate) mod copy;
pub(crate) mod observation;
mod quota;
pub(crate) mod store;

use std::{collections::BTreeSet, ops::Range};

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS},
    image,
    volume::project::release_copy,
};
use quorate_compose::RECORD_LABEL;
use quorate_objects::{
    compose::release::{CopyKind, CopyPart, KEPT_COPY, Outcome, RELEASE, Release, SUMMARY_KEY, Source},
    kinds::{CONFIGMAPS, PERSISTENTVOLUMECLAIMS, PODS, REPLICASETS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Propagation, image::ImageAction},
};
use quorate_storage::volume_backup;
use serde_json::json;

pub(crate) use self::contents::{Contents, LoadedName, ReleasedService, programs};
use crate::journal::Journal;

/// The number of releases in the history.
const HISTORY_LENGTH: usize = 10;

/// The interval, in releases, at which the backup target is asked which archived releases its backups still name.
const ARCHIVE_CHECK_INTERVAL: u32 = 5;

/// The releases of a project in the session's namespace.
pub(crate) struct History {
    pub(crate) project: String,
    /// Oldest first, with the archived ones.
    pub(crate) releases: Vec<Release>,
}

impl History {
    pub(crate) async fn read(session: &Session<'_>, project: &str) -> Result<Self, ApiError> {
        let releases = list(session, &format!("{RECORD_LABEL}={project},{RELEASE}")).await?;
        Ok(Self { project: project.to_owned(), releases })
    }

    pub(crate) fn current(&self) -> Option<&Release> {
        self.releases.last()
    }

    /// Returns whether the journal's operation has recorded the current release, possibly in an interrupted run.
    pub(crate) fn ends_with_own(&self, journal: &Journal) -> bool {
        self.current().is_some_and(|current| current.id.ends_with(journal.suffix()))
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

    /// Returns the contents of the current release. Unreadable contents cause only a warning, because they must not
    /// block the next release.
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

    /// Records the next release. `draft` has the release's source, its outcome so far, its copy of the data, and the
    /// time at which the copy began.
    pub(crate) async fn add(
        &mut self,
        session: &Session<'_>,
        journal: &Journal,
        contents: &Contents,
        draft: Release,
    ) -> Result<(), ApiError> {
        Box::pin(self.observe_current(session)).await?;
        let number = self.next_number();
        let is_found = draft.source == Source::Found;
        let random = session.client.request_id().to_string();
        let repeated = match draft.source {
            Source::Rollback { to } | Source::Restore { to } => self.releases.iter().rfind(|it| it.number == to),
            Source::ImageUpdate => self.current(),
            Source::Up | Source::Found => None,
        };
        let release = Release {
            commit: repeated.map_or_else(|| draft.commit.clone(), |repeated| repeated.commit.clone()),
            finished_tasks: Some(repeated.and_then(|repeated| repeated.finished_tasks.clone()).unwrap_or_default()),
            id: format!("{number}-{}", if is_found { &random[..8] } else { journal.suffix() }),
            number,
            time: if draft.time == 0 { session.clock.wall().as_second() } else { draft.time },
            author: if is_found { String::new() } else { journal.requester.clone() },
            claims: Some(contents.claims()),
            images: contents.images(),
            retained_images: contents.retained_images(),
            ..draft
        };

        let mut summary = store::manifest(session, "ConfigMap", &self.project, &release);
        summary["data"] = json!({SUMMARY_KEY: json!(release).to_string()});
        let written = async {
            match store::write(session, &self.project, &release, contents).await {
                // No quota may block a rollback. The contents can be read from the release that this one repeats.
                Err(error) if error.reason == Reason::Forbidden && release.source.repeats().is_some() => {}
                written => written?,
            }
            store::create_once(session, &summary).await
        };
        if let Err(error) = written.await {
            // The Secrets that were written before the refusal would use up quota that the project's own Secrets need.
            if error.reason == Reason::Forbidden {
                match store::remove_unused(session, &self.project, &self.releases).await {
                    Err(other) if other.reason != Reason::Forbidden => return Err(other),
                    _ => {}
                }
            }
            return Err(error);
        }
        journal.notes.borrow_mut().release = Some(release.id.clone());
        self.releases.push(release);
        Ok(())
    }

    /// Records what the cluster shows of the current release: which of its tasks have finished, and whether it is good.
    pub(crate) async fn observe_current(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let Some(current) = self.current() else { return Ok(()) };
        let objects = self.observed_objects(session).await?;
        let mut contents = None;
        if current.outcome != Outcome::Ready {
            contents = match self.contents(session, current).await {
                // A release that cannot be read must not block the next one.
                Err(error) if matches!(error.reason, Reason::NotFound | Reason::Invalid) => None,
                read => Some(read?),
            };
        }
        let observed = observation::observe(current, contents.as_ref(), &objects, session.clock.wall());
        self.replace_current(session, observed).await
    }

    /// Lists the objects that tell the outcome of the current release.
    pub(crate) async fn observed_objects(&self, session: &Session<'_>) -> Result<Vec<Object>, ApiError> {
        inventory::list(session, &self.project, &[WORKLOAD_KINDS, &[&REPLICASETS, &PODS]].concat()).await
    }

    async fn replace_current(&mut self, session: &Session<'_>, release: Release) -> Result<(), ApiError> {
        let Some(current) = self.releases.last_mut().filter(|current| **current != release) else { return Ok(()) };
        *current = release;
        update(session, &self.project, current).await
    }

    /// Annotates the project's claims with the current release, which their next backups then record, and with the copy
    /// of the data that a rollback from the release needs.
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
        // A release that was ready stays ready. A repeated `up` may not have waited, or may have met a later fault that
        // the release has not caused.
        if ended.outcome != Outcome::Ready {
            ended.outcome = outcome;
            ended.ready_at = (outcome == Outcome::Ready).then(|| session.clock.wall().as_second());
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
            return store::remove_unused(session, &self.project, &self.releases).await;
        }
        let claims = inventory::list(session, &self.project, &[&PERSISTENTVOLUMECLAIMS]).await?;
        let mut parts = self.releases.iter().flat_map(|release| &release.data_before).flat_map(|copy| &copy.parts);
        let has_backups = claims.iter().any(|claim| volume_backup::last_backup(claim).is_some())
            || parts.any(|part| part.kind == CopyKind::Backup);
        let named = match has_backups {
            false => BTreeSet::new(),
            // Listing the backups takes seconds on a slow link, so it is not done for every release.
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
        for release in releases {
            let name = store::name(&self.project, release);
            session.delete_if_exists(&CONFIGMAPS, &name, None, Propagation::Background).await?;
        }
        store::remove_unused(session, &self.project, &self.releases).await?;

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

/// Returns the target of a rollback without a number: the last good release before the current one.
pub(crate) fn default_rollback_target(releases: &[Release], with_data: bool) -> Option<&Release> {
    let (current, earlier) = releases.split_last()?;
    // If the data stays, returning to a release that a good release merely repeats would change nothing.
    let repetitions = releases.iter().rev().take_while(|it| !with_data && it.is_repetition && it.is_good()).count();
    let last_good = earlier[..earlier.len().saturating_sub(repetitions)].iter().rfind(|it| it.is_good());
    let Some(number) = current.source.repeats() else { return last_good };
    // Repeating the command must not return to the release that it has just left, unless its target has never worked.
    let repeated = releases.iter().rfind(|it| it.number == number)?;
    let has_failed_again = current.outcome == Outcome::Failed && !repeated.is_good();
    last_good.filter(|_| has_failed_again).or(Some(repeated))
}

/// Returns the indexes from the last good release to the later release that has the copy of its data. A rollback needs
/// these releases even after ten failures in a row.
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
