//! A person who has the `quorate` binary and, at first, no context.

use std::{fs, path::Path, process::Command};

use quorate_tests::{
    e2e::output::CommandOutput,
    launch::{self, LaunchOptions},
};
use serde_json::Value;
use tempfile::TempDir;

use super::{background::Background, glewlwyd::Glewlwyd};

pub(super) struct Person {
    home: TempDir,
    pub(super) launch: LaunchOptions,
}

impl Person {
    pub(super) fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), launch: LaunchOptions::default() }
    }

    pub(super) fn home(&self) -> &Path {
        self.home.path()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = launch::command(self.home(), &self.launch).unwrap();
        command.args(line.split(' '));
        command
    }

    /// Runs `quorate` with the arguments in `line`.
    pub(super) fn run(&self, line: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.command(line), b"")
    }

    /// Like [`Self::run`], in the background.
    pub(super) fn start(&self, line: &str) -> Background {
        Background::start(&mut self.command(line))
    }

    /// Runs the login in `line`, and confirms its code at the provider.
    pub(super) fn log_in(&self, line: &str, provider: &Glewlwyd) -> CommandOutput {
        let login = self.start(line);
        provider.approve(&login.wait_for_line("and enter or confirm the code "));
        login.finish()
    }

    /// Returns the ID token that `kubectl` would receive.
    pub(super) fn id_token(&self) -> String {
        let credential: Value = serde_json::from_str(&self.run("credential").expect_success()).unwrap();
        credential["status"]["token"].as_str().unwrap().to_owned()
    }

    /// Saves a kubeconfig where `kubectl` reads it.
    pub(super) fn save_kubeconfig(&self, kubeconfig: &str) {
        fs::create_dir_all(self.home().join(".kube")).unwrap();
        fs::write(self.home().join(".kube/config"), kubeconfig).unwrap();
    }

    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub(super) fn kubectl(&self, line: &str) -> CommandOutput {
        let mut command = Command::new("kubectl");
        command.current_dir(self.home()).env("HOME", self.home()).env_remove("KUBECONFIG").args(line.split(' '));
        CommandOutput::capture(&mut command, b"")
    }
}
