//! The backup target on the command line of `quorate site`, and the display of its backups.

use quorate_args::volume::TargetLocationArgs;
use quorate_client::error::CliError;
use quorate_commands::volume::credentials;
use quorate_operations::site::offline::SiteTarget;
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::chain,
};
use quorate_storage::backup_target::location::Location;

/// Parses the location and reads the credentials. `what` is the summary line of errors.
pub(super) fn read(arguments: &TargetLocationArgs, what: &str) -> Result<SiteTarget, CliError> {
    let location = Location::parse(&arguments.location).map_err(|error| {
        CliError::usage(what, chain(&error), "use the location that `quorate volume target` showed")
    })?;
    let credentials = credentials::read(&arguments.location, &arguments.credentials, false)?;
    Ok(SiteTarget::new(location, credentials)?)
}

/// Formats a Unix timestamp.
pub(super) fn time_text(time: i64) -> String {
    Timestamp::from_second(time).map_or_else(|_| "unknown".to_owned(), rfc3339)
}
