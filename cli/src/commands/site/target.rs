//! The backup target on the command line of `quorate site`.

use quorate_args::volume::TargetLocationArgs;
use quorate_client::error::CliError;
use quorate_commands::volume::{credentials, recovery_file::Recovery};
use quorate_operations::site::offline::SiteTarget;
use quorate_proto::error::chain;
use quorate_storage::backup_target::location::Location;

/// Parses the location and reads the credentials. `what` is the summary line of errors.
pub(super) fn read(arguments: &TargetLocationArgs, what: &str) -> Result<SiteTarget, CliError> {
    let Recovery { location, credentials, .. } = credentials::read(arguments, false)?;
    let location = Location::parse(&location).map_err(|error| {
        CliError::usage(what, chain(&error), "use the location that `quorate backup target` showed")
    })?;
    Ok(SiteTarget::new(location, credentials)?)
}
