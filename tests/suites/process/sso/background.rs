//! Commands that run while a test continues.

use std::{
    fs::{self, File},
    process::Command,
};

use quorate_tests::{
    e2e::{output::CommandOutput, wait::wait_for},
    loopback::WAIT_TIMEOUT,
    stores::process::Process,
};
use tempfile::TempDir;

/// A running command whose output goes to files. It is killed on drop.
pub(super) struct Background {
    process: Process,
    description: String,
    directory: TempDir,
}

impl Background {
    pub(super) fn start(command: &mut Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        command.stdout(File::create(directory.path().join("stdout")).unwrap());
        command.stderr(File::create(directory.path().join("stderr")).unwrap());
        let description = format!("{command:?}");
        let process =
            Process::start(command).unwrap_or_else(|error| panic!("{description}: {error}; run tools/install test"));
        Self { process, description, directory }
    }

    /// Returns the output so far.
    pub(super) fn output(&self) -> CommandOutput {
        let read = |name: &str| fs::read_to_string(self.directory.path().join(name)).unwrap();
        CommandOutput { command: self.description.clone(), code: None, stdout: read("stdout"), stderr: read("stderr") }
    }

    /// Waits for a complete line that starts with `prefix`, and returns the rest of it.
    pub(super) fn wait_for_line(&self, prefix: &str) -> String {
        wait_for(&format!("a line that starts with `{prefix}`"), WAIT_TIMEOUT, || {
            let output = self.output();
            let mut lines = output.stdout.split_inclusive('\n').chain(output.stderr.split_inclusive('\n'));
            let rest = lines.find_map(|line| line.strip_prefix(prefix)?.strip_suffix('\n'));
            rest.map(str::to_owned).ok_or_else(|| output.to_string())
        })
    }

    /// Waits until the command has exited.
    pub(super) fn finish(mut self) -> CommandOutput {
        let status = wait_for("the command to exit", WAIT_TIMEOUT, || {
            let status = self.process.try_wait().unwrap();
            status.ok_or_else(|| self.output().to_string())
        });
        CommandOutput { code: status.code(), ..self.output() }
    }
}
