//! The frame of a command's process: its arguments, its console, its runtime and its exit code.
//!
//! Results go to stdout and diagnostics to stderr. `CliError` defines the exit codes. Error
//! messages give the operation, the cause and a hint, and are covered by snapshot tests.

use std::{path::Path, process::ExitCode};

use quorate_args::{Arguments, socket_url};
use quorate_client::{
    error::CliError,
    interrupt,
    output::{Console, console, progress},
};

use crate::{dispatch, node_commands};

/// Runs the client program, which refuses the commands of a node.
pub fn run_client() -> ExitCode {
    run_process(|Arguments { global, verb }, console| {
        node_commands::refuse(&verb)?;
        let console = Console { out: console.out, err: console.err };
        block_on(dispatch::run_verb(&global, verb, Path::new(socket_url::DAEMON_SOCKET), console))
    })
}

/// Parses the process arguments, passes them to `execute`, and prints its error.
pub fn run_process(execute: impl FnOnce(Arguments, Console<'_>) -> Result<(), CliError>) -> ExitCode {
    let arguments = match quorate_args::parse(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(error) => {
            // clap reports `--help` and `--version` as errors with exit code 0. A failure to print
            // cannot be reported.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    progress::enable_on_terminal();
    let (mut out, mut err) = (console::stdout(), console::stderr());
    match execute(arguments, Console { out: &mut out, err: &mut err }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.is_broken_pipe() && !matches!(failure, CliError::Exit(_)) {
                let _ = failure.print(&mut console::stderr());
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Runs a command that an interrupt may end at once, which excludes a daemon: the handler would cut
/// its shutdown short.
///
/// Writes to stdout block while the reader is slow, so a separate worker thread keeps the cluster
/// connections alive.
pub fn block_on(future: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    interrupt::enable();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(future)
}
