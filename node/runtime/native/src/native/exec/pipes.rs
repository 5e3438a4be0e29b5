//! The pipes of a command.
//!
//! Invariant: all three streams are pipes, whether or not they are used. An OCI runtime passes on what
//! it has inherited, and crun gives it to the command's user, even if that is the node's `/dev/null`.

use std::{
    io::{self, PipeReader, PipeWriter},
    os::fd::OwnedFd,
    process,
};

use rustix::fs::{Mode, fchmod};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

/// Opening `/dev/stdout` checks the pipe's permissions, and the command may be any user of any user namespace.
/// Only a process that may inspect the command can reach the pipe.
const PIPE_MODE: Mode = Mode::from_raw_mode(0o666);

/// The daemon's ends of the pipes.
pub(super) struct Pipes {
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    stderr: OwnedFd,
}

impl Pipes {
    /// Gives `command` the other ends. Without `has_input`, its stdin is at its end from the start.
    pub(super) fn connect(command: &mut Command, has_input: bool) -> io::Result<Self> {
        let (stdin_reader, stdin_writer) = pipe()?;
        let (stdout_reader, stdout_writer) = pipe()?;
        let (stderr_reader, stderr_writer) = pipe()?;
        command.stdin(stdin_reader).stdout(stdout_writer).stderr(stderr_writer);
        Ok(Self {
            stdin: has_input.then(|| stdin_writer.into()),
            stdout: stdout_reader.into(),
            stderr: stderr_reader.into(),
        })
    }

    /// Makes the ends the streams of the process that has the others.
    pub(super) fn hand_over(self, child: &mut Child) -> io::Result<()> {
        child.stdin = self.stdin.map(process::ChildStdin::from).map(ChildStdin::from_std).transpose()?;
        child.stdout = Some(ChildStdout::from_std(self.stdout.into())?);
        child.stderr = Some(ChildStderr::from_std(self.stderr.into())?);
        Ok(())
    }
}

fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    fchmod(&reader, PIPE_MODE)?;
    Ok((reader, writer))
}
