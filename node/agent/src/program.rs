//! Execution of the host's storage programs, with a deadline and bounded output.

use std::{
    env, io,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
    time::timeout,
};

/// Directories that are searched after `PATH`, which may lack the `sbin` directories.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(150);

/// How long killed processes are given to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of bytes that are kept of each output stream.
const MAX_OUTPUT: u64 = 4096;

/// A failed call of a program. Its text does not include the arguments.
#[derive(Debug, Error)]
pub(crate) enum ProgramError {
    #[error("the node has no program `{program}`; install it")]
    Missing { program: String },
    #[error("failed to run `{program}`: {error}")]
    Io { program: String, error: io::Error },
    #[error("`{program}` did not finish within {seconds} s")]
    Timeout { program: String, seconds: u64 },
    #[error("`{program}` failed ({status}): {output}")]
    Failed { program: String, status: ExitStatus, output: String },
}

/// A call of a program.
pub(crate) struct Program<'a> {
    pub(crate) name: &'a str,
    pub(crate) arguments: Vec<&'a str>,
    /// A short text for standard input.
    pub(crate) input: &'a str,
    /// The exit codes besides 0 that are answers instead of failures.
    pub(crate) accepted: &'a [i32],
    pub(crate) limit: Duration,
}

/// The result of a program that has exited with an accepted code.
#[derive(Debug)]
pub(crate) struct Exit {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl<'a> Program<'a> {
    pub(crate) fn new(name: &'a str, arguments: &[&'a str]) -> Self {
        Self { name, arguments: arguments.to_vec(), input: "", accepted: &[], limit: DEFAULT_TIMEOUT }
    }

    /// Runs the program. It is killed when the future is dropped, and with its children at the deadline.
    pub(crate) async fn run(self) -> Result<Exit, ProgramError> {
        let program = self.name.to_owned();
        let mut child = match self.spawn() {
            Ok(child) => child,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ProgramError::Missing { program }),
            Err(error) => return Err(ProgramError::Io { program, error }),
        };
        let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
        let mut finished = Box::pin(async {
            if let Some(mut stdin) = child.stdin.take() {
                match stdin.write_all(self.input.as_bytes()).await {
                    // A failing program may not read its input. Its messages give the reason.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                    written => written?,
                }
            }
            let (stdout, stderr) = tokio::try_join!(read_text(child.stdout.take()), read_text(child.stderr.take()))?;
            Ok::<_, io::Error>((child.wait().await?, stdout, stderr))
        });
        let outcome = timeout(self.limit, &mut finished).await;
        let (status, stdout, stderr) = match outcome {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return Err(ProgramError::Io { program, error }),
            Err(_) => {
                // `mount` leaves the work to a child, which could otherwise mount a volume in a directory
                // that is being deleted. The output ends when the last process of the group does.
                let is_killed = group.is_some_and(|group| killpg(group, Signal::SIGKILL).is_ok());
                if !is_killed || timeout(KILL_TIMEOUT, finished).await.is_err() {
                    tracing::warn!(%program, "a process has outlived the deadline of its program");
                }
                return Err(ProgramError::Timeout { program, seconds: self.limit.as_secs() });
            }
        };
        match status.code() {
            Some(code) if code == 0 || self.accepted.contains(&code) => Ok(Exit { code, stdout, stderr }),
            _ => Err(ProgramError::Failed { program, status, output: one_line(&stderr) }),
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let path = env::var("PATH").map_or_else(|_| SYSTEM_PATH.to_owned(), |path| format!("{path}:{SYSTEM_PATH}"));
        let mut command = Command::new(self.name);
        command.args(&self.arguments).env("PATH", path).env("LC_ALL", "C").env_remove("NOTIFY_SOCKET");
        command.process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()
    }
}

/// Joins the lines of a program's output, for an event.
pub(crate) fn one_line(output: &str) -> String {
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads a stream to its end, and returns its start.
async fn read_text(stream: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let Some(mut stream) = stream else { return Ok(String::new()) };
    let mut bytes = Vec::new();
    (&mut stream).take(MAX_OUTPUT).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_and_time_are_bounded_and_failures_are_described() {
        assert_eq!(Program::new("seq", &["100000"]).run().await.unwrap().stdout.len(), 4096);
        assert_eq!(Program { input: "a", ..Program::new("cat", &[]) }.run().await.unwrap().stdout, "a");
        assert_eq!(Program { accepted: &[1], ..Program::new("false", &[]) }.run().await.unwrap().code, 1);
        for (program, expected) in [
            (Program::new("cat", &["/missing"]), "`cat` failed (exit status: 1): cat: /missing"),
            (Program::new("mkfs.missing", &[]), "the node has no program `mkfs.missing`"),
            (Program { limit: Duration::from_millis(10), ..Program::new("sleep", &["3600"]) }, "did not finish"),
        ] {
            let error = program.run().await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn deadline_also_ends_the_programs_children() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock").display().to_string();
        // The child of `flock` inherits the lock, and holds it for as long as it runs.
        let holder = Program { limit: Duration::from_millis(500), ..Program::new("flock", &[&lock, "sleep", "60"]) };
        assert!(matches!(holder.run().await, Err(ProgramError::Timeout { .. })));
        Program::new("flock", &["--wait", "20", &lock, "true"]).run().await.unwrap();
    }
}
