//! `quorate rollout history`: the revisions of a deployment, a daemon set or a stateful set.
//!
//! Invariant: a revision that is listed can be gone back to.

use quorate_objects::{
    kinds::Kind,
    object::Object,
    workload::rollout::{self, CHANGE_CAUSE},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
};

use super::{meant, not_done};
use crate::{
    args::What,
    commands::describe,
    error::Failure,
    output::qualified_name,
    session::{Filter, Session},
};

pub(super) async fn run(session: &mut Session<'_>, what: &What, only: Option<i64>) -> Result<(), Failure> {
    let mut refusals = Vec::new();
    for (kind, name) in meant(what, "listed")? {
        let title = qualified_name(kind, &name);
        match (revisions(session, kind, &name).await, only) {
            (Ok((_, revisions)), Some(number)) => match revisions.iter().find(|(found, _)| *found == number) {
                Some((_, kept)) => {
                    let template = describe::template(kept);
                    write!(session.console.out, "{title} with revision #{number}\nPod Template:\n{template}")?;
                }
                None => refusals.push(unknown(kind, &name, "shown", number)),
            },
            (Ok((_, revisions)), None) => {
                writeln!(session.console.out, "{title}\nREVISION  CHANGE-CAUSE")?;
                for (number, kept) in revisions {
                    let cause = kept.annotation(CHANGE_CAUSE).unwrap_or("<none>");
                    writeln!(session.console.out, "{number:<8}  {cause}")?;
                }
            }
            (Err(refusal), _) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

/// What is rolled out, and what keeps its revisions, oldest first.
pub(super) async fn revisions(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
) -> Result<(Object, Vec<(i64, Object)>), Refusal> {
    let owner = session.get(kind, name, Read::Linearizable).await?;
    let (_, kept) = session.list(rollout::keeper(&owner), &Filter::default()).await?;
    let revisions = rollout::history(&owner, kept);
    Ok((owner, revisions))
}

pub(super) fn unknown(kind: &Kind, name: &str, done: &str, revision: i64) -> Refusal {
    let because = format!("there is no revision {revision} in its history");
    not_done(kind, name, done, Reason::NotFound, because)
        .hint(format!("`quorate rollout history {}/{name}` lists them", kind.singular))
}
