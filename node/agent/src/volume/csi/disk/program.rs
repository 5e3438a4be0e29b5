//! Execution of the host's storage programs, with a deadline and bounded output.

use std::{env, io, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
    time::timeout,
};

use super::error::DiskError;

/// Directories that are searched after `PATH`, which may lack the `sbin` directories.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(150);

/// Number of bytes that are kept of each output stream.
const MAX_OUTPUT: u64 = 4096;

/// A call of a program.
pub(super) struct Program<'a> {
    pub(super) name: &'a str,
    pub(super) arguments: Vec<&'a str>,
    /// A short text for standard input.
    pub(super) input: &'a str,
    /// The exit codes besides 0 that are answers instead of failures.
    pub(super) accepted: &'a [i32],
    pub(super) limit: Duration,
}

/// The result of a program that has exited with an accepted code.
#[derive(Debug)]
pub(super) struct Exit {
    pub(super) code: i32,
    pub(super) stdout: String,
}

impl<'a> Program<'a> {
    pub(super) fn new(name: &'a str, arguments: &[&'a str]) -> Self {
        Self { name, arguments: arguments.to_vec(), input: "", accepted: &[], limit: DEFAULT_TIMEOUT }
    }

    /// Runs the program. It is killed at the deadline, and when the future is dropped.
    pub(super) async fn run(self) -> Result<Exit, DiskError> {
        let program = self.name.to_owned();
        let mut child = match self.spawn() {
            Ok(child) => child,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(DiskError::ProgramMissing { program }),
            Err(error) => return Err(DiskError::ProgramIo { program, error }),
        };
        let finished = Box::pin(async {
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
        let (status, stdout, stderr) = match timeout(self.limit, finished).await {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return Err(DiskError::ProgramIo { program, error }),
            Err(_) => return Err(DiskError::ProgramTimeout { program, seconds: self.limit.as_secs() }),
        };
        match status.code() {
            Some(code) if code == 0 || self.accepted.contains(&code) => Ok(Exit { code, stdout }),
            _ => Err(DiskError::ProgramFailed { program, status, output: one_line(&stderr) }),
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let path = env::var("PATH").map_or_else(|_| SYSTEM_PATH.to_owned(), |path| format!("{path}:{SYSTEM_PATH}"));
        let mut command = Command::new(self.name);
        command.args(&self.arguments).env("PATH", path).env("LC_ALL", "C").env_remove("NOTIFY_SOCKET");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()
    }
}

/// Joins the lines of a program's output, for an event.
pub(super) fn one_line(output: &str) -> String {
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
}
