//! The `exec` mode, which waits for a command that an OCI runtime starts in the background.
//!
//! Its arguments are the PID file that the runtime writes, the name that this file gets once the
//! runtime has succeeded, the command's `oom_score_adj`, and the runtime's command line. The runtime
//! inherits its stdio.
//!
//! If [`READER_LOCK`] exists beside the PID file, the daemon keeps it locked while it reads the command's output.
//! Afterwards the output is discarded here, so that a restart of the daemon sends the command no `SIGPIPE`.
//! If [`DETACHED`] exists there too, that goes on after the command's exit, for its background processes.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::{Command, ExitCode, ExitStatus},
    thread::{self, JoinHandle},
};

use crate::sys;

/// The exit code for a command that cannot be started, as in a shell.
const NOT_STARTED: u8 = 126;

const READER_LOCK: &str = "reader.lock";
const DETACHED: &str = "detached";
const OOM_SCORE: &str = "/proc/self/oom_score_adj";
const OUTPUTS: [&str; 2] = ["/proc/self/fd/1", "/proc/self/fd/2"];

/// Returns the command's exit code, or 128 plus the number of the signal that killed it.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let code = run(arguments).unwrap_or_else(|error| {
        // There is no other place to report to.
        let _ = writeln!(io::stderr(), "failed to run the OCI runtime: {error}");
        NOT_STARTED
    });
    ExitCode::from(code)
}

fn run(arguments: &[OsString]) -> io::Result<u8> {
    let [pid_file, started_file, oom_score, runtime, runtime_arguments @ ..] = arguments else {
        return Err(io::Error::other("expected two files, an OOM score and a command line"));
    };
    sys::become_subreaper()?;
    let reader_lock = Path::new(pid_file).with_file_name(READER_LOCK);
    let is_detached = Path::new(pid_file).with_file_name(DETACHED).exists();
    let mut discarders = Vec::new();
    if reader_lock.exists() {
        for pipe in OUTPUTS {
            discarders.push(discard_after_reader(&reader_lock, pipe)?);
        }
    }
    if !run_with_oom_score(Command::new(runtime).args(runtime_arguments), oom_score)?.success() {
        // The runtime has written the cause to stderr.
        return Ok(NOT_STARTED);
    }
    let pid = fs::read_to_string(pid_file)?.trim().parse().map_err(io::Error::other)?;
    fs::rename(pid_file, started_file)?;
    let code = sys::wait_for_child(pid).map(sys::exit_code)?;
    if is_detached {
        // The pipes cannot end while this process can write to them.
        sys::close_stdio()?;
        // However a thread ends, its pipe is closed.
        discarders.into_iter().for_each(|thread| drop(thread.join()));
    }
    Ok(code)
}

/// Runs the OCI runtime with the command's OOM score. crun sets none for a command, which would
/// otherwise inherit the daemon's and outlast all pods when memory runs out.
fn run_with_oom_score(runtime: &mut Command, score: &OsStr) -> io::Result<ExitStatus> {
    let own_score = fs::read(OOM_SCORE)?;
    fs::write(OOM_SCORE, score.as_encoded_bytes())?;
    let status = runtime.status()?;
    fs::write(OOM_SCORE, own_score)?;
    Ok(status)
}

/// Opens the reading end of a pipe, and empties it once `reader_lock` is free.
fn discard_after_reader(reader_lock: &Path, pipe: &str) -> io::Result<JoinHandle<io::Result<u64>>> {
    let reader_lock = File::open(reader_lock)?;
    let mut pipe = File::open(pipe)?;
    // After an error the pipe closes, as it would have without this thread.
    let discard = move || reader_lock.lock_shared().and_then(|()| io::copy(&mut pipe, &mut io::sink()));
    thread::Builder::new().spawn(discard)
}
