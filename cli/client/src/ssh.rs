//! Commands on other machines, through the user's own `ssh` and its configuration.
//!
//! Invariant: each word of a command reaches the machine as it is, whatever the login shell there prints or expands.

pub mod keys;

use std::{future, io::Write, process::Stdio, time::Duration};

use quorate_args::ssh_host::SshHost;
use quorate_process::{Program, ProgramError, one_line};
use quorate_proto::error::{ApiError, Reason};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout},
    time::{sleep, timeout},
};

/// The line that separates a command's output from that of the shell's start-up files.
const MARKER: &str = "quorate-output";

/// The first two options end a command a minute after its link has died. The others undo settings that are meant for
/// interactive logins.
const OPTIONS: [&str; 6] = [
    "ServerAliveInterval=10",
    "ServerAliveCountMax=6",
    "RequestTTY=no",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "LogLevel=ERROR",
];

/// Maximum size of the text that is read from each stream of a conversation, in bytes.
const MAX_TEXT: u64 = 64 << 10;

/// The time that a command gets to end after its input has.
const END_TIMEOUT: Duration = Duration::from_secs(15);

/// The time in which a login that needs nothing from the user is done.
const QUIET_LOGIN: Duration = Duration::from_secs(2);

/// A command on a machine.
pub struct RemoteCommand<'a> {
    /// The machine.
    pub host: &'a SshHost,
    /// Settings of `ssh`, as `NAME=VALUE`.
    pub options: Vec<String>,
    /// The program and its arguments, which every user of both machines can read.
    pub words: Vec<&'a str>,
}

impl RemoteCommand<'_> {
    /// Prepares the call. `ssh` may prompt on the terminal, and gets Ctrl-C.
    fn program(&self) -> Program {
        let mut ssh = Program::new("ssh").share_process_group().no_timeout();
        for option in self.options.iter().map(String::as_str).chain(OPTIONS) {
            ssh = ssh.args(["-o", option]);
        }
        ssh = ssh.args(self.host.port.map(|port| format!("-p{port}")));
        ssh = ssh.args(self.host.user.as_ref().map(|user| format!("-l{user}")));
        let words: Vec<String> = self.words.iter().map(|word| quote(word)).collect();
        ssh.args(["--", &self.host.host, &format!("echo; echo {MARKER}; exec {}", words.join(" "))])
    }

    /// Runs the command with this text as its input, and returns its output.
    pub async fn run(&self, input: &str) -> Result<String, ApiError> {
        self.finish(self.program().input(input)).await
    }

    /// Runs the command with a file as its input.
    pub async fn run_with_file(&self, file: std::fs::File) -> Result<(), ApiError> {
        self.finish(self.program().stdin(file)).await.map(drop)
    }

    async fn finish(&self, program: Program) -> Result<String, ApiError> {
        let exit = program.run().await.map_err(|error| match error {
            ProgramError::Failed { stderr, status, .. } => self.failure(&stderr, &status.to_string()),
            error => self.cannot_start(&error.plain_message()),
        })?;
        let output = exit.stdout.split_once(&format!("{MARKER}\n")).map(|(_, output)| output.trim().to_owned());
        output.ok_or_else(|| self.failure(&exit.stderr, "the account runs no commands"))
    }

    /// Starts a command that prints one line and then runs until its input ends. Returns that line.
    pub async fn start(&self, input: &str) -> Result<(Conversation, String), ApiError> {
        self.converse(input, |_| {}).await
    }

    /// Like [`Self::start`], for a user's first command on a machine. If the login takes a while, this prints what the
    /// server says, which may be a link that it waits for.
    pub async fn log_in(mut self, messages: &mut dyn Write) -> Result<(Conversation, String), ApiError> {
        // A lower level hides the server's banner.
        self.options.push("LogLevel=INFO".to_owned());
        // The login may succeed without a terminal.
        self.converse("", |line| _ = writeln!(messages, "{}: {line}", self.host)).await
    }

    async fn converse(
        &self,
        input: &str,
        mut on_message: impl FnMut(&str),
    ) -> Result<(Conversation, String), ApiError> {
        let program = self.program().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = program.spawn().map_err(|error| self.cannot_start(&format!("failed to run ssh: {error}")))?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.as_mut())
        else {
            return Err(self.cannot_start("ssh has no standard streams"));
        };
        let mut stdout = BufReader::new(stdout);
        let first_line = async {
            stdin.write_all(input.as_bytes()).await.ok()?;
            let mut lines = (&mut stdout).take(MAX_TEXT).lines();
            while lines.next_line().await.ok()?? != MARKER {}
            lines.next_line().await.ok()?
        };
        let (mut stderr, mut printed) = (BufReader::new(stderr.take(MAX_TEXT)), Vec::new());
        let forward = async {
            sleep(QUIET_LOGIN).await;
            let mut start = 0;
            while let Ok(1..) = stderr.read_until(b'\n', &mut printed).await {
                on_message(String::from_utf8_lossy(&printed[start..]).trim_end());
                start = printed.len();
            }
            future::pending().await
        };
        let first_line = tokio::select! {
            biased;
            line = first_line => line,
            never = forward => never,
        };
        if let Some(line) = first_line {
            return Ok((Conversation { child, stdin, stdout }, line));
        }
        // The cause of a broken stream is what `ssh` has printed.
        _ = timeout(END_TIMEOUT, stderr.read_to_end(&mut printed)).await;
        Err(self.failure(&String::from_utf8_lossy(&printed), "the command has ended without an answer"))
    }

    fn cannot_start(&self, because: &str) -> ApiError {
        ApiError::new(Reason::Invalid, format!("failed to reach {}", self.host), because)
            .hint("install OpenSSH's client")
    }

    /// Describes a failure by its messages. An error of Quorate on the machine keeps its parts.
    fn failure(&self, stderr: &str, fallback: &str) -> ApiError {
        let host = self.host;
        let field = |prefix: &str| stderr.lines().rev().find_map(|line| line.strip_prefix(prefix));
        let (Some(what), Some(because)) = (field("error: "), field("  because: ")) else {
            let because = if stderr.trim().is_empty() { fallback.to_owned() } else { one_line(stderr) };
            let error = ApiError::new(Reason::Invalid, format!("failed to run a command on {host}"), because);
            return error.hint(format!("check that `ssh ssh://{host}` gives you a shell"));
        };
        // Another program's messages may precede the error, as those of apt do.
        let earlier = stderr.lines().take_while(|line| !line.starts_with("error: ")).collect::<Vec<_>>();
        let lines = [&[because], &earlier[earlier.len().saturating_sub(5)..]].concat();
        let error = ApiError::new(Reason::Invalid, format!("{host}: {what}"), lines.join("\n"));
        ApiError { hint: field("  hint: ").map(str::to_owned), ..error }
    }
}

/// A command that is running on a machine. Its input ends when this is dropped, and when this process is killed.
pub struct Conversation {
    child: Child,
    pub(crate) stdin: ChildStdin,
    pub(crate) stdout: BufReader<ChildStdout>,
}

impl Conversation {
    /// Ends the command's input, and returns whether it has then succeeded.
    pub async fn end(self) -> bool {
        let Self { mut child, stdin, stdout: _stdout } = self;
        drop(stdin);
        matches!(timeout(END_TIMEOUT, child.wait()).await, Ok(Ok(status)) if status.success())
    }
}

/// Quotes a word for the POSIX shells, fish and csh.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r#"'"'"'"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_word_survives_a_shell() {
        let word = r#"it's "$HOME" `id` \n *"#;
        let printed = Program::new("sh").args(["-c", &format!("printf %s {}", quote(word))]).run_blocking().unwrap();
        assert_eq!(printed.stdout, word);
    }

    #[test]
    fn error_of_the_machine_keeps_its_parts() {
        let host = "root@a".parse().unwrap();
        let command = RemoteCommand { host: &host, options: Vec::new(), words: Vec::new() };
        let error =
            command.failure("E: no space\nerror: failed to install\n  because: apt failed\n  hint: retry\n", "");
        assert_eq!(error.what, "root@a: failed to install");
        assert_eq!((error.because.as_str(), error.hint.as_deref()), ("apt failed\nE: no space", Some("retry")));
    }
}
