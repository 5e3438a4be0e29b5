//! The rollback that follows a failed release of a source, if its file has `on-failure: rollback-with-data`.
//!
//! The release's own operation requests the rollback, so the rollback needs neither the source nor its Git server.
//!
//! Invariant: writes are discarded only if the failed release has run, and only the writes of the last minutes.

use std::time::Duration;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory;
use quorate_objects::{
    compose::{
        ONE_OFF_LABEL,
        release::{DataCopy, Outcome, Release, Source},
    },
    kinds::{CONFIGMAPS, PODS},
    object::Object,
    pod::{run_state, task},
    source::{self, Phase, State},
};
use quorate_proto::{
    error::ApiError,
    rpc::project::{OperationKind, ProjectFacts},
};
use serde_json::json;

use crate::{
    journal::Journal,
    release::History,
    request::{Command, OrderType},
    rollback::{self, COPY_IS_OLD, RollbackOrder},
    settings::DEFAULT_TIMEOUT,
    status,
};

/// The time beyond a release's timeout during which the copy from before the release may still be restored.
const MARGIN: Duration = Duration::from_secs(60);

/// The age in seconds up to which the copy of an earlier failed release may replace the data, whatever the timeout.
const MAX_AGE_OF_EARLIER_COPY: i64 = (DEFAULT_TIMEOUT.as_secs() + MARGIN.as_secs()).cast_signed();

/// Whether the project's current release is rolled back.
#[derive(Debug, PartialEq, Eq)]
enum Decision<'a> {
    /// The release has not failed.
    Stay,
    /// The release has crashed once. It counts as failed only if it keeps crashing.
    Wait,
    /// A user must decide, for this reason.
    Refuse(&'static str),
    /// The project returns to this earlier release. If the data returns too, this has the copy and its Unix time.
    Return(&'a Release, Option<(i64, DataCopy)>),
}

/// What an operation does next about the rollback of its release.
pub(crate) enum NextAction {
    Nothing,
    CheckAgain,
    Ask(RollbackOrder),
}

/// Decides whether an operation's release is rolled back, and prints the decision with its reason.
pub(crate) async fn plan(session: &mut Session<'_>, journal: &Journal, project: &str) -> Result<NextAction, CliError> {
    let Some(timeout) = journal.notes.borrow().return_timeout else { return Ok(NextAction::Nothing) };
    let history = History::read(session, project).await?;
    let pods = inventory::list(session, project, &[&PODS]).await?;
    let max_age = i64::try_from(timeout.saturating_add(MARGIN).as_secs()).unwrap_or(i64::MAX);
    let decision = decide(&history.releases, &journal.facts.borrow(), &pods, max_age, session.clock.wall().as_second());
    match decision {
        Decision::Stay => Ok(NextAction::Nothing),
        Decision::Wait => Ok(NextAction::CheckAgain),
        Decision::Refuse(because) => {
            journal.notes.borrow_mut().return_timeout = None;
            session.warn(&[format!("`on-failure` has no effect, because {because}")])?;
            Ok(NextAction::Nothing)
        }
        // A newer commit may correct the failure, so it is deployed first. It would also go first if the failed release
        // were still waiting for readiness.
        Decision::Return(_, Some(_)) if Box::pin(has_correction(session, &history)).await? => {
            Ok(NextAction::CheckAgain)
        }
        Decision::Return(target, data) => {
            let loss = data.as_ref().map(|(time, copy)| rollback::describe_loss(*time, copy, session));
            let loss = loss.as_deref().unwrap_or("The data stays as it is.");
            writeln!(session.console.err, "Returning to release {}, as `on-failure` asks. {loss}", target.number)?;
            let data = data.map(|(time, copy)| (copy, time.saturating_add(max_age)));
            Ok(NextAction::Ask(RollbackOrder::automatic(target, data, timeout.max(DEFAULT_TIMEOUT))))
        }
    }
}

/// Returns whether the project's source is about to deploy another commit than that of the current release.
async fn has_correction(session: &Session<'_>, history: &History) -> Result<bool, ApiError> {
    let stored = session.find(&CONFIGMAPS, &source::object_name(&history.project)).await?;
    // A source whose status cannot be read is reported as a separate problem.
    let attempt = stored.and_then(|stored| State::read(&stored).ok()?.status.attempt);
    let failed = history.current().and_then(|current| current.commit.as_ref());
    Ok(attempt.is_some_and(|attempt| attempt.phase == Phase::Deploying && Some(&attempt.commit) != failed))
}

/// Requests the rollback, which ends the calling operation. If a user has started another operation meanwhile, no
/// rollback starts.
pub(crate) async fn ask(session: &Session<'_>, project: &str, order: &RollbackOrder) -> Result<(), CliError> {
    let status = status::read(session, project, None).await?;
    let command = Command::new(project, OperationKind::Rollback, &json!(order));
    command.start(session, &status, OrderType::Rollback, order).await?;
    Ok(())
}

/// Decides whether the current release is rolled back (pure). `max_age` is the age in seconds up to which a copy may
/// replace the data.
fn decide<'a>(releases: &'a [Release], facts: &ProjectFacts, pods: &[Object], max_age: i64, now: i64) -> Decision<'a> {
    let Some((current, earlier)) = releases.split_last().filter(|(it, _)| it.outcome == Outcome::Failed) else {
        return Decision::Stay;
    };
    let is_recent = |time: i64| (0..=max_age).contains(&now.saturating_sub(time));
    let keeps_failing = |pod: &Object| pod.as_pod().keeps_exiting() || task::failed_container(pod).is_some();
    if current.has_served() && !pods.iter().any(keeps_failing) {
        return if is_recent(current.time) { Decision::Wait } else { Decision::Stay };
    }
    let Some(index) = earlier.iter().rposition(Release::has_served) else {
        return Decision::Refuse("no earlier release has served");
    };
    let (target, failed) = (&releases[index], &releases[index + 1..]);
    let is_of_source =
        |it: &Release| it.source == Source::ImageUpdate || it.source == Source::Up && it.commit.is_some();
    if !failed.iter().all(is_of_source) {
        return Decision::Refuse("the release before this one has failed too");
    }
    if !facts.verified_releases.contains(&target.id) {
        return Decision::Refuse("the earlier release is unverified");
    }
    if pods.iter().any(|pod| run_state::is_stopped(pod) && is_created_since(pod, current.time)) {
        return Decision::Refuse("a user has stopped a service of this release");
    }
    // An earlier failed release may have run even though its pods are gone.
    let may_have_run = failed.len() > 1 || pods.iter().any(|pod| has_run_since(pod, current.time));
    if !may_have_run || failed.iter().all(|release| release.data_before.is_none()) {
        return Decision::Return(target, None);
    }
    match rollback::data_of(releases, target) {
        // An earlier failed release may have had a shorter timeout, after which only a user may discard its writes.
        Ok((time, _)) if time < current.time && now.saturating_sub(time) > MAX_AGE_OF_EARLIER_COPY => {
            Decision::Refuse(COPY_IS_OLD)
        }
        Ok((time, copy)) if is_recent(time) => Decision::Return(target, Some((time, copy))),
        Ok(_) => Decision::Refuse(COPY_IS_OLD),
        Err(_) => Decision::Refuse("the data of the earlier release has no copy"),
    }
}

/// Returns whether a pod of a service was created at a Unix time or later, and has had a process.
fn has_run_since(pod: &Object, time: i64) -> bool {
    let mut statuses = pod.as_pod().status().container_statuses();
    let has_run = statuses.any(|status| {
        let mut exits = [status.state(), status.last_state()].into_iter().filter_map(|state| state.terminated());
        status.state().running().is_some() || exits.any(|exit| exit.reason() != Some("ContainerCannotRun"))
    });
    is_created_since(pod, time) && has_run && pod.label(ONE_OFF_LABEL).is_none()
}

fn is_created_since(pod: &Object, time: i64) -> bool {
    pod.creation_time().is_none_or(|created| created.as_second() >= time)
}

#[cfg(test)]
mod tests {
    use quorate_objects::compose::release::{CopyKind, CopyPart};
    use quorate_proto::clock::Timestamp;
    use serde_json::Value;

    use super::*;

    const COPIED: i64 = 1000;

    fn releases() -> Vec<Release> {
        let part = CopyPart { kind: CopyKind::Checkpoint, id: "a".to_owned(), claims: Vec::new() };
        let data_before = Some(DataCopy { parts: vec![part], left_out: Vec::new() });
        let commit = Some("1a".to_owned());
        vec![
            Release { id: "1-a".to_owned(), number: 1, outcome: Outcome::Ready, ..Release::default() },
            Release { number: 2, time: COPIED, outcome: Outcome::Failed, commit, data_before, ..Release::default() },
        ]
    }

    /// Decides with a pod of the failed release, some seconds after its copy.
    fn decision(releases: &[Release], state: &Value, age: i64) -> String {
        let created = Timestamp::from_second(COPIED + 1).unwrap().to_string();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "creationTimestamp": created},
            "status": {"containerStatuses": [{"name": "web", "state": state}]}});
        let facts = ProjectFacts { verified_releases: ["1-a".to_owned()].into(), ..ProjectFacts::default() };
        match decide(releases, &facts, &[Object::from_value(pod).unwrap()], 360, COPIED + age) {
            Decision::Return(_, data) => format!("return, with data: {}", data.is_some()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn only_the_writes_of_the_last_minutes_are_given_up() {
        let exited = json!({"terminated": {"exitCode": 3, "reason": "Error"}});
        assert_eq!(decision(&releases(), &exited, 360), "return, with data: true");
        for age in [361, -1] {
            assert!(decision(&releases(), &exited, age).contains("too old"), "{age}");
        }
    }

    #[test]
    fn neither_a_stop_nor_a_longer_timeout_gives_up_writes() {
        let facts = ProjectFacts { verified_releases: ["1-a".to_owned()].into(), ..ProjectFacts::default() };
        let metadata = json!({"name": "web", "annotations": {run_state::STOPPED: "true"}});
        let stopped = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
        let mut releases = releases();
        assert!(matches!(decide(&releases, &facts, &[stopped], 360, COPIED), Decision::Refuse(_)));

        releases.push(Release { number: 3, time: COPIED + 100, ..releases[1].clone() });
        assert!(matches!(decide(&releases, &facts, &[], 1860, COPIED + 360), Decision::Return(_, Some(_))));
        assert_eq!(decide(&releases, &facts, &[], 1860, COPIED + 361), Decision::Refuse(COPY_IS_OLD));
    }

    #[test]
    fn version_that_has_never_run_costs_no_writes() {
        for state in [json!({"waiting": {}}), json!({"terminated": {"reason": "ContainerCannotRun"}})] {
            assert_eq!(decision(&releases(), &state, 86_400), "return, with data: false");
        }
    }

    #[test]
    fn single_crash_and_unverified_release_lead_to_no_return() {
        let (mut releases, running) = (releases(), json!({"running": {}}));
        releases[1].ready_at = Some(COPIED + 5);
        assert_eq!([30, 400].map(|age| decision(&releases, &running, age)), ["Wait", "Stay"]);
        releases[1].ready_at = None;
        releases[0].id = "1-b".to_owned();
        assert!(decision(&releases, &running, 30).contains("unverified"));
    }
}
