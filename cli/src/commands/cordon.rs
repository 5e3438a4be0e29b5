//! `quorate cordon` and `quorate uncordon`: whether new pods may be bound to a node.
//!
//! Invariant: pods that run there go on.

use quorate_objects::kinds::NODES;
use quorate_proto::{error::Refusal, rpc::ChangeKind};
use serde_json::{Value, json};

use crate::{args::NodeNames, error::Failure, output::qualified_name, session::Session};

/// Keeps new pods off nodes.
pub(crate) async fn cordon(session: &mut Session<'_>, nodes: NodeNames) -> Result<(), Failure> {
    Failure::if_any(keep_off(session, &nodes.names, false).await?)
}

/// Lets new pods on nodes again.
pub(crate) async fn uncordon(session: &mut Session<'_>, nodes: NodeNames) -> Result<(), Failure> {
    Failure::if_any(patch(session, &nodes.names, Value::Null, "uncordoned", false).await?)
}

/// Keeps new pods off nodes; returns why some were not cordoned.
pub(super) async fn keep_off(
    session: &mut Session<'_>,
    nodes: &[String],
    dry_run: bool,
) -> Result<Vec<Refusal>, Failure> {
    patch(session, nodes, true.into(), "cordoned", dry_run).await
}

async fn patch(
    session: &mut Session<'_>,
    nodes: &[String],
    unschedulable: Value,
    done: &str,
    dry_run: bool,
) -> Result<Vec<Refusal>, Failure> {
    let patch = json!({"spec": {"unschedulable": unschedulable}});
    let mut refusals = Vec::new();
    for name in nodes {
        match session.patch(&NODES, name, &patch, dry_run).await {
            Ok(changed) => {
                let already = if changed.change == ChangeKind::Unchanged { "already " } else { "" };
                let note = if dry_run { " (dry run)" } else { "" };
                writeln!(session.console.out, "{} {already}{done}{note}", qualified_name(&NODES, name))?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Ok(refusals)
}
