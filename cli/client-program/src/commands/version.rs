//! `quorate version`: print the version of this binary and of the node that it connects to.
//!
//! The first line equals the output of `quorate --version`. An unreachable cluster is not an error.

use std::io;

use quorate_client::{administration, client::Client, error::CliError, output::Console, session::Session};
use quorate_proto::error::{ApiError, Reason};

/// Prints this binary's version.
pub(crate) fn print_client(console: &mut Console<'_>) -> io::Result<()> {
    writeln!(console.out, "quorate {}", quorate_host::version::version())
}

/// Prints the versions of this binary and of the connected node.
pub(crate) async fn run(session: &mut Session<'_>) -> Result<(), CliError> {
    print_client(&mut session.console)?;
    match server_version(&session.client).await {
        Ok((version, node)) => writeln!(session.console.out, "server {version} (node {node})")?,
        Err(error) => writeln!(session.console.err, "note: the server version is unknown: {}", error.because)?,
    }
    Ok(())
}

/// Returns the version and the name of the connected node.
async fn server_version(client: &Client) -> Result<(String, String), ApiError> {
    let health = administration::health(client).await?;
    let failed = |because: String| ApiError::new(Reason::Internal, "failed to read the server version", because);
    let version = health.members.into_iter().find(|member| member.name == health.answered).and_then(|own| own.version);
    let version = version.ok_or_else(|| failed(format!("node {} has not reported it", health.answered)))?;
    // The node reports its version in the kubelet's format, which starts with `v`.
    Ok((version.trim_start_matches('v').to_owned(), health.answered))
}
