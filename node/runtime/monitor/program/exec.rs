//! The `exec` mode, which waits for a command that an OCI runtime starts in the background.
//!
//! Its arguments are the PID file that the runtime writes, the name that this file gets once the
//! runtime has succeeded, and the runtime's command line. The runtime inherits its stdio.
//!
//! If [`READER_LOCK`] exists beside the PID file, the daemon keeps it locked while it reads the command's output.
//! Afterwards the output is discarded here, so that a restart of the daemon sends the command no `SIGPIPE`.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::{Command, ExitCode},
    thread,
};

use crate::sys;

/// The exit code for a command that cannot be started, as in a shell.
const NOT_STARTED: u8 = 126;

const READER_LOCK: &str = "reader.lock";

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
    let [pid_file, started_file, runtime, runtime_arguments @ ..] = arguments else {
        return Err(io::Error::other("expected two files and a command line"));
    };
    sys::become_subreaper()?;
    let reader_lock = Path::new(pid_file).with_file_name(READER_LOCK);
    if reader_lock.exists() {
        discard_after_reader(&reader_lock, "/proc/self/fd/1")?;
        discard_after_reader(&reader_lock, "/proc/self/fd/2")?;
    }
    if !Command::new(runtime).args(runtime_arguments).status()?.success() {
        // The runtime has written the cause to stderr.
        return Ok(NOT_STARTED);
    }
    let pid = fs::read_to_string(pid_file)?.trim().parse().map_err(io::Error::other)?;
    fs::rename(pid_file, started_file)?;
    sys::wait_for_child(pid).map(sys::exit_code)
}

/// Opens the reading end of a pipe, and empties it once `reader_lock` is free.
fn discard_after_reader(reader_lock: &Path, pipe: &str) -> io::Result<()> {
    let reader_lock = File::open(reader_lock)?;
    let mut pipe = File::open(pipe)?;
    // After an error the pipe closes, as it would have without this thread.
    let discard = move || reader_lock.lock_shared().and_then(|()| io::copy(&mut pipe, &mut io::sink()));
    thread::Builder::new().spawn(discard).map(drop)
}
