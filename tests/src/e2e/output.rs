//! Captured output and exit code of a command, with assertions on the CLI's error format.
//!
//! An expected error must have exactly one `error:`, one `because:` and normally one `hint:` line.

use std::{
    io::Write as _,
    process::{Command, Output, Stdio},
    thread,
};

/// Result of running a command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The command line, for failure messages.
    pub command: String,
    /// The exit code, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl CommandOutput {
    /// Runs a command to completion with `input` on stdin.
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn capture(command: &mut Command, input: &[u8]) -> Self {
        let name = format!("{command:?}");
        let name: String = name.chars().take(400).collect();
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let mut stdin = child.stdin.take().unwrap();
        let output = thread::scope(|scope| {
            // A command that does not read its input may close the pipe.
            scope.spawn(move || stdin.write_all(input).is_ok());
            child.wait_with_output().unwrap()
        });
        Self::from_output(name, &output)
    }

    fn from_output(command: String, output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { command, code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Asserts that the command succeeded and returns its stdout.
    ///
    /// # Panics
    /// If it failed.
    #[must_use]
    pub fn expect_success(self) -> String {
        assert_eq!(self.code, Some(0), "{self}");
        self.stdout
    }

    /// Asserts that the command failed with exit code `code` and a single error that has a cause
    /// and a hint and contains all of `words`.
    ///
    /// # Panics
    /// If it did not.
    pub fn assert_error(&self, code: i32, words: &[&str]) {
        self.assert_error_hint_optional(code, words);
        self.assert_one_line_with_prefix("  hint: ");
    }

    /// Like [`Self::assert_error`], but the hint is optional.
    ///
    /// # Panics
    /// If the command did not fail in that way.
    pub fn assert_error_hint_optional(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self}");
        self.assert_one_line_with_prefix("error: ");
        self.assert_one_line_with_prefix("  because: ");
        assert!(self.stdout.is_empty(), "a failed command must not print to stdout\n{self}");
        let error = &self.stderr[self.stderr.find("error: ").unwrap()..];
        for word in words {
            assert!(error.contains(word), "expected `{word}` in the error\n{self}");
        }
        assert!(error.len() < 2000, "the error is too long to read\n{self}");
    }

    fn assert_one_line_with_prefix(&self, start: &str) {
        let lines = self.stderr.lines().filter(|line| line.starts_with(start)).count();
        assert_eq!(lines, 1, "expected exactly one line that starts with `{start}`\n{self}");
    }
}

impl std::fmt::Display for CommandOutput {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { command, code, stdout, stderr } = self;
        write!(formatter, "$ {command}\n{stdout}{stderr}exit code {code:?}")
    }
}
