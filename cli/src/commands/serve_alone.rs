//! `quorate serve-alone`: end the fences of a primary that has lost both its standby and the quorum.
//!
//! It needs no daemon and no cluster. The owner vouches for what no node can know: that the standby has not taken over.

use std::io::BufRead;

use quorate_args::{FlagValues, ServeAlone};
use quorate_client::{confirmation::ask, error::CliError, output::Console};
use quorate_objects::dual_stack::DualStack;
use quorate_operations::standby::{FenceError, Fences, Guard};
use quorate_proto::error::{ApiError, Reason};

use super::{init, up};
use crate::service::config_file::{ConfigFile, DATA_DIR};

const FAILED: &str = "failed to let this machine serve alone";

pub(crate) async fn run(
    arguments: &ServeAlone,
    stdin: &mut dyn BufRead,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    init::require_root(FAILED)?;
    let mut explicit = FlagValues::new();
    explicit.extend(arguments.data_dir.iter().map(|path| (DATA_DIR.to_owned(), vec![path.into()])));
    let settings = up::bootstrap_settings(ConfigFile::read(None)?.resolve(&explicit)?)?;
    // Only a fence that is added needs the cluster's ranges.
    let fences = Fences::new(&settings.data, DualStack::default());
    let failed = |error: FenceError| ApiError::new(Reason::Internal, FAILED, error.to_string());
    let guards = fences.guards().await.map_err(|error| failed(error.into()))?;
    for Guard { subject, node, .. } in guards.values() {
        writeln!(console.out, "{subject} serves only while node {} grants it a lease.", node.name)?;
    }
    if !guards.is_empty() && !arguments.yes {
        let question = "If its standby has taken over, both would serve, and the writes to this one would be set aside \
            later. Is the standby's machine off?";
        if !ask(question, stdin, console)? {
            let error = ApiError::new(Reason::BadRequest, FAILED, "it was not confirmed; nothing was changed");
            return Err(error.hint("switch that machine off and answer y, or repair the network").into());
        }
    }
    // This also removes a fence that an interrupted run has left.
    fences.remove(&Vec::from_iter(guards.keys().cloned())).await.map_err(failed)?;
    let outcome = match guards.is_empty() {
        true => format!("No pod of the node in {} needs a lease.", settings.data.display()),
        false => "This machine serves without a lease, until it reaches its standby and a quorum again.".to_owned(),
    };
    Ok(writeln!(console.out, "{outcome}")?)
}
