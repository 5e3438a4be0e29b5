//! The connection to one machine, and the commands that run there.

use std::{future, io::Write, net::SocketAddr, path::Path};

use quorate_args::ssh_host::SshHost;
use quorate_client::{
    error::CliError,
    passphrase,
    ssh::{Conversation, RemoteCommand},
};
use quorate_host::clock::SystemClock;
use quorate_launcher::package::{
    CHECKSUM_FILE,
    signature::{KEY_FILE, SIGNATURE_FILE},
};
use quorate_proto::{
    clock::Clock as _,
    error::{ApiError, Reason},
};
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::{
    flags::Flags,
    package_source::{PackageSource, VERSION},
    plan::{Checked, Report},
};
use crate::commands::upgrade::release::is_plain;

const INSTALLER: &str = include_str!("../../../../packaging/install.sh");

/// Prints the user's ID and a directory, which lasts as long as the connection. Many systems run no program in `/tmp`.
const SESSION: &str = r#"d=$(mktemp -d /var/tmp/quorate-init.XXXXXX) || exit; trap 'rm -rf "$d"' EXIT; trap exit HUP TERM; echo "$(id -u) $d"; cat >/dev/null"#;

/// Prints the path and the version of the installed program, if there is one.
const INSTALLED: &str = r#"p=$(command -v quorate) || exit 0; echo "$p"; "$p" --version || true"#;

/// Holds a command's output back until it has failed. A lost connection then does not end it halfway with `SIGPIPE`.
const DETACHED: &str = r#"output=$("$@" 2>&1) || { echo "$output" >&2; exit 1; }"#;

/// Passes the line in a named pipe to a command as its join token.
const WITH_TOKEN: &str = r#"read -r QUORATE_TOKEN <"$1"; shift; export QUORATE_TOKEN; exec "$@""#;

/// The way in which the user becomes root.
enum Privilege {
    Root,
    Sudo,
    SudoWithPassword(String),
}

pub(super) struct Machine {
    pub(super) host: SshHost,
    pub(super) is_witness: bool,
    /// The connection that all commands share, so that the user authenticates once.
    session: Conversation,
    /// The local directory of that connection's socket.
    control: TempDir,
    /// The temporary directory on the machine.
    directory: String,
    privilege: Privilege,
    /// The path of the installed program.
    installed: String,
    /// The path of the program with this version, which has the steps.
    current: String,
    pub(super) has_program: bool,
    pub(super) has_this_version: bool,
    /// The name of the package in the temporary directory.
    pub(super) package: Option<String>,
}

impl Machine {
    /// Logs in. `password` is the last one that sudo has accepted on another machine.
    pub(super) async fn connect(
        host: &SshHost,
        is_witness: bool,
        password: &mut Option<String>,
        messages: &mut dyn Write,
    ) -> Result<Self, CliError> {
        // The path of a socket must be short, which that of macOS's temporary directory is not.
        let control = tempfile::tempdir_in("/tmp")?;
        let options = [control_options(control.path(), "yes"), vec!["ConnectTimeout=30".to_owned()]].concat();
        let (session, line) =
            RemoteCommand { host, options, words: vec!["sh", "-c", SESSION] }.log_in(messages).await?;
        let (user, directory) = line.split_once(' ').ok_or_else(|| unexpected(host, &line))?;
        let mut machine = Self {
            host: host.clone(),
            is_witness,
            session,
            control,
            directory: directory.to_owned(),
            privilege: if user == "0" { Privilege::Root } else { Privilege::Sudo },
            installed: String::new(),
            current: String::new(),
            has_program: false,
            has_this_version: false,
            package: None,
        };
        machine.become_root(password).await?;
        machine.find_program().await?;
        Ok(machine)
    }

    async fn become_root(&mut self, password: &mut Option<String>) -> Result<(), CliError> {
        let Err(mut refusal) = self.run_as_root(&["true"], "").await else { return Ok(()) };
        if refusal.because.contains("password is required") || refusal.because.contains("authentication is required") {
            if let Some(known) = password.clone() {
                self.privilege = Privilege::SudoWithPassword(known);
                if self.run_as_root(&["true"], "").await.is_ok() {
                    return Ok(());
                }
            }
            let prompt = format!("Password for sudo on {}", self.host);
            let typed = passphrase::read_optional(Path::new(passphrase::STDIN), &prompt, false)?;
            let typed = typed.ok_or_else(|| self.not_root("sudo wants a password, and none was given".to_owned()))?.0;
            *password = Some(typed.clone());
            self.privilege = Privilege::SudoWithPassword(typed);
            let Err(error) = self.run_as_root(&["true"], "").await else { return Ok(()) };
            refusal = error;
        }
        let is_wrong = refusal.because.contains("incorrect password");
        Err(self.not_root(if is_wrong { "the password for sudo is wrong".to_owned() } else { refusal.because }).into())
    }

    fn not_root(&self, because: String) -> ApiError {
        ApiError::new(Reason::Forbidden, format!("failed to become root on {}", self.host), because)
            .hint("repeat the command, as root or as a user who may run any command with sudo")
    }

    async fn find_program(&mut self) -> Result<(), ApiError> {
        let output = self.command(&["sh", "-c", INSTALLED]).run("").await?;
        let (path, version) = output.split_once('\n').unwrap_or((&output, ""));
        self.has_program = !path.is_empty();
        self.has_this_version = version.split([' ', '+']).nth(1) == Some(VERSION);
        path.clone_into(&mut self.installed);
        path.clone_into(&mut self.current);
        Ok(())
    }

    /// Removes the temporary directory. If that fails, the machine does so when it notices the lost connection.
    pub(super) async fn disconnect(self) {
        self.session.end().await;
    }

    /// Copies the machine's package into the temporary directory, and verifies and unpacks it there.
    pub(super) async fn stage(&mut self, package_source: &PackageSource) -> Result<(), ApiError> {
        self.write_command(&self.path("install.sh")).run(INSTALLER).await?;
        let package = self.command(&as_words(&self.installer("name", false))).run("").await?;
        if !is_plain(&package) {
            return Err(unexpected(&self.host, &package));
        }
        for name in [KEY_FILE, CHECKSUM_FILE, SIGNATURE_FILE, &package] {
            self.write_command(&self.path(name)).run_with_file(package_source.open(name).await?).await?;
        }
        self.current = self.command(&as_words(&self.installer("unpack", true))).run("").await?;
        self.package = Some(package);
        Ok(())
    }

    pub(super) async fn check(&self, flags: &Flags) -> Result<Checked, ApiError> {
        let brings_dependencies = self.package.as_ref().is_some_and(|package| !package.ends_with(".tar.gz"));
        let clock = SystemClock::start();
        let started = clock.wall();
        let output = self.quorate(&flags.for_check(self.is_witness, brings_dependencies)).await?;
        let (host, report) = (self.host.clone(), self.parse(&output)?);
        Ok(Checked { host, is_witness: self.is_witness, report, started, ended: clock.wall() })
    }

    /// Returns whether each of the other machines answers at one of its addresses. The conversation answers them.
    pub(super) async fn probe(
        &self,
        own: &Report,
        others: Vec<Vec<SocketAddr>>,
    ) -> Result<(Conversation, Vec<bool>), ApiError> {
        let mut words = vec![self.current.clone(), "setup-step".to_owned(), "probe".to_owned()];
        // A running node has the port, and answers by itself.
        if own.node.as_ref().is_none_or(|node| !node.is_running) {
            words.push(format!("--answer-at={}", own.listen));
        }
        words
            .extend(others.iter().map(|addresses| Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",")));
        let (conversation, line) = self.start_as_root(&as_words(&words)).await?;
        Ok((conversation, self.parse(&line)?))
    }

    pub(super) async fn install(&mut self) -> Result<(), ApiError> {
        let installer = self.installer("install", true);
        self.run_as_root(&[&["sh", "-c", DETACHED, "sh"], &as_words(&installer)[..]].concat(), "").await?;
        self.find_program().await?;
        if !self.has_this_version {
            let because =
                format!("the `quorate` in its PATH is `{}`, and not the installed version {VERSION}", self.installed);
            return Err(ApiError::new(Reason::Conflict, format!("{}: failed to install Quorate", self.host), because)
                .hint("remove that file, or correct PATH"));
        }
        Ok(())
    }

    /// Joins the cluster of `member`. Returns whether the token is known to be gone.
    pub(super) async fn join(&self, member: &Self, arguments: &[String]) -> Result<bool, ApiError> {
        // Some versions of sudo-rs discard the input that follows the password.
        let pipe = self.path("token");
        self.command(&["mkfifo", "-m", "600", &pipe]).run("").await?;
        let (holder, token) = member.start_as_root(&[&member.current, "setup-step", "token"]).await?;
        let words = [&["sh", "-c", WITH_TOKEN, "sh", &pipe, &self.installed], &as_words(arguments)[..]].concat();
        let send = async {
            self.write_command(&pipe).run(&format!("{token}\n")).await?;
            future::pending().await
        };
        let joined = tokio::select! {
            joined = self.run_as_root(&words, "") => joined,
            failed = send => failed,
        };
        let is_revoked = holder.end().await;
        joined.map(|_| is_revoked)
    }

    /// Runs `quorate` as root. Only the installed program may set up a service, whose unit names it.
    pub(super) async fn quorate(&self, arguments: &[String]) -> Result<String, ApiError> {
        let is_step = arguments.first().is_some_and(|verb| verb == "setup-step");
        let program = if is_step { &self.current } else { &self.installed };
        self.run_as_root(&[&[program.as_str()], &as_words(arguments)[..]].concat(), "").await
    }

    fn installer(&self, step: &str, has_files: bool) -> Vec<String> {
        let mut words =
            vec!["sh".to_owned(), self.path("install.sh"), format!("--step={step}"), format!("--version={VERSION}")];
        if has_files {
            words.extend([format!("--from={}", self.directory), format!("--key={}", self.path(KEY_FILE))]);
        }
        words
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory)
    }

    fn write_command<'a>(&'a self, path: &'a str) -> RemoteCommand<'a> {
        self.command(&["sh", "-c", r#"cat >"$1""#, "sh", path])
    }

    fn command<'a>(&'a self, words: &[&'a str]) -> RemoteCommand<'a> {
        RemoteCommand { host: &self.host, options: control_options(self.control.path(), "no"), words: words.to_vec() }
    }

    /// Returns a command of root, and the input that must precede its own.
    fn as_root<'a>(&'a self, words: &[&'a str]) -> (RemoteCommand<'a>, String) {
        let (prefix, input): (&[&str], _) = match &self.privilege {
            Privilege::Root => (&[], String::new()),
            Privilege::Sudo => (&["env", "LC_ALL=C", "sudo", "-n", "-H", "--"], String::new()),
            // With `-k`, sudo always reads the password, which would otherwise reach the command.
            Privilege::SudoWithPassword(password) => {
                (&["env", "LC_ALL=C", "sudo", "-k", "-S", "-H", "-p", "", "--"], format!("{password}\n"))
            }
        };
        (self.command(&[prefix, words].concat()), input)
    }

    async fn run_as_root(&self, words: &[&str], input: &str) -> Result<String, ApiError> {
        let (command, password) = self.as_root(words);
        command.run(&(password + input)).await
    }

    async fn start_as_root(&self, words: &[&str]) -> Result<(Conversation, String), ApiError> {
        let (command, password) = self.as_root(words);
        command.start(&password).await
    }

    fn parse<T: DeserializeOwned>(&self, output: &str) -> Result<T, ApiError> {
        serde_json::from_str(output).map_err(|_| unexpected(&self.host, output))
    }
}

fn control_options(directory: &Path, is_master: &str) -> Vec<String> {
    let path = directory.join("ssh");
    vec![
        format!("ControlMaster={is_master}"),
        format!("ControlPath={}", path.display()),
        "ControlPersist=no".to_owned(),
    ]
}

fn as_words(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn unexpected(host: &SshHost, output: &str) -> ApiError {
    ApiError::new(Reason::Invalid, format!("failed to understand {host}"), format!("it has printed `{output:.200}`"))
}
