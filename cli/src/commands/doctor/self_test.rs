//! Runs the self-test of the local node, and reports its outcomes.

use std::{path::Path, time::Duration};

use quorate_client::local_node;
use quorate_proto::rpc::{
    Request, Response,
    self_test::{Check, CheckReport, Outcome},
};

use super::finding::Finding;

const NAME: &str = "self-test";

/// A container can take this long to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The check fails if the running node fails the check `containers`, `disk`, `services` or `local-pods` of its
/// [self-test](self-test.md). It warns if the node fails the check `peers` or `published-ports`.
/// Manual: problems/doctor; name: `self-test`
pub(super) async fn check(socket: &Path) -> Vec<Finding> {
    let reports = match local_node::request(socket, &Request::SelfTest, TIMEOUT).await {
        Ok(Response::Overview(json)) => {
            serde_json::from_slice::<Vec<CheckReport>>(&json.0).map_err(|error| error.to_string())
        }
        Ok(Response::Error(error)) | Err(error) => Err(error.because),
        Ok(_) => Err("the daemon's response is unexpected".to_owned()),
    };
    match reports {
        Ok(reports) => reports.into_iter().map(evaluate).collect(),
        Err(because) => {
            let fix = "try again once the node is Ready";
            vec![Finding::warning(NAME, format!("nothing was tried from a pod's side: {because}"), fix)]
        }
    }
}

fn evaluate(CheckReport { check, outcome }: CheckReport) -> Finding {
    // The cause of these may lie on another machine, and the node's own pods work.
    let is_external = [Check::Peers, Check::PublishedPorts].iter().any(|external| external.name() == check);
    match outcome {
        Outcome::Passed(text) => Finding::ok(NAME, format!("{check}: {text}")),
        Outcome::Skipped(reason) => Finding::skipped(NAME, format!("{check}: {reason}")),
        Outcome::Failed(failure) if is_external => {
            Finding::warning(NAME, format!("{check}: {}", failure.cause), failure.fix)
        }
        Outcome::Failed(failure) => Finding::failure(NAME, format!("{check}: {}", failure.cause), failure.fix),
    }
}
