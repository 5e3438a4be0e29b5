//! Shared `main` of the load test and benchmark programs.
//!
//! Invariant: a program releases everything that it started, even when a signal stops it.

use std::process::ExitCode;

use crate::{error::BoxError, progress::print_progress, stores::signals};

/// Runs `body` with the parsed options. It uses a single thread, so that the clients leave the CPUs
/// to the system under test.
///
/// The exit code is 0 on success, 1 if a check failed or the run named `name` was aborted, and 2
/// for invalid arguments.
pub fn run<A>(
    options: Result<A, String>,
    usage: &str,
    name: &str,
    body: impl AsyncFnOnce(&A) -> Result<bool, BoxError>,
) -> ExitCode {
    let options = match options {
        Ok(options) => options,
        Err(error) => {
            print_progress(&format!("{error}\n{usage}"));
            return ExitCode::from(2);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.map_err(BoxError::from).and_then(|runtime| runtime.block_on(signals::run_until_signal(body(&options))));
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            print_progress(&format!("error: failed to complete {name}\n  because: {error}"));
            ExitCode::FAILURE
        }
    }
}
