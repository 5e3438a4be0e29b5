//! The `logging` of a service. Each node stores and rotates the logs itself.

use quorate_objects::pod::container_options::LogLimits;

use super::{
    context::Context,
    graph::Member,
    pod::{Pod, invalid_option},
};
use crate::{diagnostic::Result, node::Node, units};

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    let Some(logging) = member.node.get("logging") else { return Ok(()) };
    // The number of files that Docker's driver keeps by default.
    let default_files = match logging.text_of("driver")? {
        None | Some("json-file") => 1,
        Some("local") => 5,
        Some("none") => {
            let error = logging.problem("cannot use the driver `none`: the node would still store the output");
            return Err(error.hint("redirect it to /dev/null in the `command`, or set `options: {max-size: 1m}`"));
        }
        Some(_) => {
            context.ignore(logging, "each node stores and rotates the logs, and sends them nowhere");
            return Ok(());
        }
    };
    let size = logging.at(&["options", "max-size"]).filter(|size| !is_unlimited(size)).map(units::bytes).transpose()?;
    let files = logging.at(&["options", "max-file"]).map(Node::number::<u32>).transpose()?;
    let limits = match (size, files) {
        (None, None) => return Ok(()),
        (Some(max_size), files) => LogLimits { max_size, max_files: files.unwrap_or(default_files) },
        (None, Some(max_files)) => LogLimits { max_files, ..LogLimits::default() },
    };
    let limits = with_fewer_files(limits);
    limits.check().map_err(|error| invalid_option(logging, &error))?;
    if !context.site.lacks_confining_options {
        pod.container_options(&member.label).logs = Some(limits);
    }
    Ok(())
}

fn is_unlimited(size: &Node) -> bool {
    size.text().is_ok_and(|text| text == "-1")
}

/// Keeps the total size in as many files as a node rotates.
fn with_fewer_files(limits: LogLimits) -> LogLimits {
    let max_files = limits.max_files.min(LogLimits::MAX_FILES);
    let total = limits.max_size.saturating_mul(limits.max_files.into());
    LogLimits { max_size: total / u64::from(max_files.max(1)), max_files }
}
