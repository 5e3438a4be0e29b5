//! How programs begin and end that load or measure stores and hosts.
//!
//! Invariant: whatever a program started is let go of, also when it is told to stop.

use std::process::ExitCode;

use crate::{
    progress::tell,
    stores::{Failure, signals},
};

/// Does what was asked for, on one thread: the clients are to leave the machine to those whom they load.
///
/// Ends with 0 if all was as it should be, with 1 if not or if `what` came to no end, and with 2 if the words were not understood.
pub fn run<A>(
    asked: Result<A, String>,
    usage: &str,
    what: &str,
    done: impl AsyncFnOnce(&A) -> Result<bool, Failure>,
) -> ExitCode {
    let asked = match asked {
        Ok(asked) => asked,
        Err(error) => {
            tell(&format!("{error}\n{usage}"));
            return ExitCode::from(2);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended =
        runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(signals::unless_told_to_stop(done(&asked))));
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            tell(&format!("error: {what} did not come to its end\n  because: {error}"));
            ExitCode::FAILURE
        }
    }
}
