//! The directory of a Compose project on a dev host, and the commands that a user runs in it.

use std::{path::Path, process::Command};

use super::{cluster::DevCluster, output::CommandOutput};

/// The parent of all projects. The hosts share the machine's file system, but each has its own `/run`.
const PARENT: &str = "/run/projects";

/// A directory that only one host can see, and that is lost when the host is killed.
#[derive(Debug)]
pub struct ProjectDirectory<'a> {
    cluster: &'a DevCluster,
    host: &'a str,
    path: String,
}

impl<'a> ProjectDirectory<'a> {
    /// Refers to a directory that need not exist. The last component of `name`, which may be absolute, is the project's name.
    #[must_use]
    pub fn new(cluster: &'a DevCluster, host: &'a str, name: &str) -> Self {
        Self { cluster, host, path: Path::new(PARENT).join(name).display().to_string() }
    }

    /// Like [`Self::new`], and creates the directory.
    ///
    /// # Panics
    /// If it cannot be created.
    #[must_use]
    pub fn create(cluster: &'a DevCluster, host: &'a str, name: &str) -> Self {
        let directory = Self::new(cluster, host, name);
        let _ = cluster.exec_on(host, &format!("mkdir -p {}", directory.path)).expect_success();
        directory
    }

    /// Returns the absolute path on the host.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns whether the host has the directory.
    ///
    /// # Panics
    /// If the host cannot tell.
    #[must_use]
    pub fn exists(&self) -> bool {
        let mut command = self.cluster.command(&format!("dev exec {} -- sh -c", self.host));
        command.arg(format!("test ! -e {} || echo found", self.path));
        !CommandOutput::capture(&mut command, b"").expect_success().is_empty()
    }

    /// Builds a command that runs in the directory, with the host's Docker Engine if it has one.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        let mut command = self.cluster.command(&format!("dev exec {} -- env --chdir={}", self.host, self.path));
        command.arg(program);
        command
    }

    /// Runs a shell script in the directory, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    #[must_use]
    pub fn shell(&self, script: &str) -> String {
        CommandOutput::capture(self.command("sh").args(["-ec", script]), b"").expect_success()
    }

    /// Creates a file or overwrites it in place.
    ///
    /// # Panics
    /// If it cannot be written.
    pub fn write(&self, file: &str, text: &str) {
        let words = ["-ec", r#"printf %s "$2" >"$1""#, "sh", file, text];
        let _ = CommandOutput::capture(self.command("sh").args(words), b"").expect_success();
    }

    /// Runs `quorate compose` with space-separated arguments.
    #[must_use]
    pub fn compose(&self, arguments: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.compose_command(arguments), b"")
    }

    /// Runs `quorate compose` and returns its stdout.
    ///
    /// # Panics
    /// If the command fails.
    #[must_use]
    pub fn compose_ok(&self, arguments: &str) -> String {
        self.compose(arguments).expect_success()
    }

    /// Runs a shell script in a service's container. Flags of `exec` may precede the name in `service`.
    #[must_use]
    pub fn exec(&self, service: &str, script: &str) -> CommandOutput {
        CommandOutput::capture(self.compose_command(&format!("exec -T {service} sh -ec")).arg(script), b"")
    }

    /// Like [`Self::exec`], and returns the script's stdout.
    ///
    /// # Panics
    /// If it fails.
    #[must_use]
    pub fn exec_ok(&self, service: &str, script: &str) -> String {
        self.exec(service, script).expect_success()
    }

    fn compose_command(&self, arguments: &str) -> Command {
        let mut command = self.command(self.cluster.command("").get_program().to_str().unwrap());
        command.arg("compose").args(arguments.split_whitespace());
        command
    }
}
