//! `quorate rollout history`: list the revisions of a deployment, daemon set or stateful set.
//!
//! Every listed revision is a valid rollback target.

use quorate_args::RolloutTarget;
use quorate_client::{
    error::CliError,
    output::{self, escape, qualified_name},
    session::{Filter, Session},
};
use quorate_objects::{kinds::Kind, object::Object};
use quorate_policy::workload::rollout::{self, CHANGE_CAUSE};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};

use super::{resolve_targets, rollout_error};
use crate::describe;

pub(super) async fn run(session: &mut Session<'_>, what: &RolloutTarget, only: Option<i64>) -> Result<(), CliError> {
    let mut errors = Vec::new();
    for (kind, name) in resolve_targets(what, "show the history of")? {
        let title = qualified_name(kind, &name);
        match (revisions(session, kind, &name).await, only) {
            (Ok((_, revisions)), Some(number)) => match revisions.iter().find(|(found, _)| *found == number) {
                Some((_, stored)) => {
                    writeln!(session.console.out, "{title} with revision #{number}")?;
                    writeln!(session.console.out, "Pod Template:")?;
                    output::lines(&describe::template(stored), session.console.out)?;
                }
                None => errors.push(revision_not_found(kind, &name, "show the history of", number)),
            },
            (Ok((_, revisions)), None) => {
                writeln!(session.console.out, "{title}")?;
                writeln!(session.console.out, "REVISION  CHANGE-CAUSE")?;
                for (number, stored) in revisions {
                    let cause = escape::cell(stored.annotation(CHANGE_CAUSE).unwrap_or("<none>"));
                    writeln!(session.console.out, "{number:<8}  {cause}")?;
                }
            }
            (Err(error), _) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

/// Returns the workload and its ReplicaSets or ControllerRevisions, oldest first.
pub(super) async fn revisions(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
) -> Result<(Object, Vec<(i64, Object)>), ApiError> {
    let owner = session.get(kind, name, ReadConsistency::Linearizable).await?;
    let stored = session.list(rollout::revision_kind(&owner), &Filter::default()).await?;
    let revisions = rollout::history(&owner, stored);
    Ok((owner, revisions))
}

pub(super) fn revision_not_found(kind: &Kind, name: &str, verb: &str, revision: i64) -> ApiError {
    let because = format!("revision {revision} was not found in its history");
    rollout_error(kind, name, verb, Reason::NotFound, because)
        .hint(format!("`quorate rollout history {}/{name}` lists the revisions", kind.singular))
}
