//! `quorate explain loss`: predict what the loss of a node would cost.

use std::io::{self, Write};

use quorate_args::StatusOutput;
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output,
    session::Session,
};
use quorate_objects::kinds::NODES;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Request, Response,
        node_loss::{LossSummary, NodeLoss, PodOutcome, VolumeLoss, WorkloadLoss},
    },
};

use crate::{resource::targets, volume::standby};

const FAILED: &str = "failed to predict the loss of a node";

/// Prints the prediction for the node that `what` names.
///
/// # Errors
/// Fails unless `what` is one existing node, and the user may read the whole cluster.
pub async fn run(session: &mut Session<'_>, what: &[String], format: StatusOutput) -> Result<(), CliError> {
    let node = match targets::parse(what)?.as_slice() {
        [target] if target.kind == &NODES => target.name.clone(),
        _ => None,
    };
    let node = node.ok_or_else(|| CliError::usage(FAILED, "exactly one node must be named", "use node/NAME"))?;
    let document = session.query_for_display(async |session| fetch(&session.client, Some(node)).await).await??;
    if format == StatusOutput::Json {
        return output::json(&output::decode_json::<serde_json::Value>(&document)?, session.console.out);
    }
    let loss: NodeLoss = output::decode_json(&document)?;
    print(&loss, session.console.out)?;
    let standbys =
        if loss.volumes.is_empty() { Vec::new() } else { standby::list_if_known(&session.client, None).await? };
    for standby in standbys.iter().filter(|standby| standby.primary == loss.node) {
        let cost = match &standby.copy {
            Some(copy) if standby.fault.is_none() => {
                format!("a failover now would lose {} s of writes", copy.lag_seconds)
            }
            _ => standby.to_string(),
        };
        writeln!(session.console.out, "Standby   {}: {cost}", standby::subject(standby))?;
    }
    Ok(())
}

/// Returns a warning for each volume whose only copy is on a node that is about to be deleted.
pub(crate) async fn deletion_warnings(client: &Client, node: &str) -> Vec<String> {
    let loss =
        fetch(client, Some(node.to_owned())).await.and_then(|document| output::decode_json::<NodeLoss>(&document));
    match loss {
        Ok(loss) => {
            let warn = |volume: &VolumeLoss| {
                let name = volume.scope.describe(&volume.object);
                format!("node {node} holds the only current copy of the data of {name}, and {}", volume.cause)
            };
            loss.volumes.iter().map(warn).collect()
        }
        // The deletion reports that itself.
        Err(error) if error.reason == Reason::NotFound => Vec::new(),
        Err(error) => vec![format!("cannot check whether node {node} holds the only copy of data: {}", error.because)],
    }
}

/// Requests the verdict on all nodes. Returns `None` if the user may not see it.
pub(crate) async fn fetch_summary(client: &Client) -> Result<Option<LossSummary>, ApiError> {
    match fetch(client, None).await {
        Ok(document) => output::decode_json(&document).map(Some),
        Err(error) if error.reason == Reason::Forbidden => Ok(None),
        Err(error) => Err(error),
    }
}

async fn fetch(client: &Client, node: Option<String>) -> Result<Document, ApiError> {
    let request = Request::NodeLoss { node };
    match client.request(request.clone()).await? {
        Response::Overview(document) => Ok(document),
        response => Err(unexpected(&request, &response)),
    }
}

fn print(loss: &NodeLoss, out: &mut dyn Write) -> io::Result<()> {
    if loss.keeps_quorum {
        writeln!(out, "Without {}, the cluster keeps its quorum.", loss.node)?;
    } else {
        writeln!(out, "Without {}, the cluster has no quorum: it accepts no writes, and replaces no pod.", loss.node)?;
        writeln!(out, "  hint: keep three healthy voters, of which one can be a witness; see `quorate status`")?;
    }
    if loss.workloads.is_empty() && loss.volumes.is_empty() {
        writeln!(out, "No workload or volume depends on it.")?;
    }
    for workload in &loss.workloads {
        writeln!(out, "{}", headline(workload))?;
        if let Some(cause) = &workload.cause {
            writeln!(out, "  because: {cause}")?;
        }
        if let Some(hint) = &workload.hint {
            writeln!(out, "  hint: {hint}")?;
        }
    }
    for volume in &loss.volumes {
        writeln!(out, "Data      {}: {}", volume.scope.describe(&volume.object), volume.cause)?;
        writeln!(out, "  hint: {}", volume.hint)?;
    }
    if loss.omitted > 0 {
        writeln!(out, "{} more workloads and volumes are not shown", loss.omitted)?;
    }
    Ok(())
}

fn headline(workload: &WorkloadLoss) -> String {
    let destinations: Vec<&str> = workload.destinations.iter().map(String::as_str).collect();
    let destinations = destinations.join(", ");
    let outcome = match workload.outcome {
        PodOutcome::Moves => format!("would move to {destinations}"),
        PodOutcome::MovesWithoutData => format!("would move to {destinations} without the data"),
        PodOutcome::DataOnNode => "would wait for the data".to_owned(),
        PodOutcome::NoQuorum | PodOutcome::NotReplaced => "would not be replaced".to_owned(),
        PodOutcome::NoRoom => "would fit on no other node".to_owned(),
        PodOutcome::NoImage => "would lack an image".to_owned(),
        PodOutcome::Unknown => "might not be replaced".to_owned(),
    };
    let effect = if workload.stops {
        "Stops"
    } else if destinations.is_empty() {
        "Degrades"
    } else {
        "Moves"
    };
    let unit = if workload.scope.project.is_some() { "container" } else { "pod" };
    let plural = if workload.pods == 1 { "" } else { "s" };
    format!("{effect:<10}{}: {} {unit}{plural} {outcome}", workload.scope.describe(&workload.object), workload.pods)
}
