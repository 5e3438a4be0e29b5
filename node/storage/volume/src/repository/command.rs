//! One call of restic: its environment, its credentials and its deadline.
//!
//! Invariant: secrets reach restic only in its environment, or in private files in memory that are
//! deleted when the call ends. Nothing is inherited that could select other credentials.

use std::{
    env, fs,
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::PathBuf,
    time::Duration,
};

use quorate_process::{Exit, Program, ProgramError, is_installed};
use quorate_storage::backup_target::location::Backend;
use tempfile::TempDir;

use super::{Repository, RepositoryError, STALL_TIMEOUT, Version, error::TIMED_OUT};

/// The time that an interrupted restic gets to remove its lock.
const GRACE: Duration = Duration::from_secs(5);

/// Maximum size of restic's standard output, which is enough for 20,000 snapshots.
const MAX_OUTPUT: usize = 32 << 20;

/// Maximum size of one line of a transfer's output.
const MAX_LINE: usize = 64 << 10;

/// The exit codes of restic, which [`RepositoryError::from_exit`] classifies.
const EXIT_CODES: &[i32] = &[1, 2, 3, 10, 11, 12, 130];

/// The variables that describe the machine's network.
const INHERITED: [&str; 8] =
    ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Options that make `ssh` use only the given key and host keys, never ask, and notice a dead server.
const SSH_OPTIONS: &str = "-F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=yes \
    -o GlobalKnownHostsFile=/dev/null -o UpdateHostKeys=no -o ConnectTimeout=15 -o ServerAliveInterval=15 \
    -o ServerAliveCountMax=8";

/// A prepared call.
pub(super) struct Call<'a> {
    repository: &'a Repository,
    pub(super) program: Program,
    secrets: Option<TempDir>,
}

impl Repository {
    /// Returns the release of restic.
    ///
    /// # Errors
    /// Fails if it is missing or too old.
    pub async fn version(&self) -> Result<Version, RepositoryError> {
        if !is_installed(&self.program) {
            return Err(RepositoryError::NotInstalled { program: "restic", package: "restic" });
        }
        let ask =
            async || Program::new(&self.program).arg("version").run().await.map(|exit| Version::parse(&exit.stdout));
        let version = *self.version.get_or_try_init(ask).await?;
        if version < Version::OLDEST { Err(RepositoryError::TooOld(version)) } else { Ok(version) }
    }

    /// Prepares a call of restic.
    pub(super) async fn call(&self, arguments: &[&str]) -> Result<Call<'_>, RepositoryError> {
        let version = self.version().await?;
        self.cache.create().await?;
        let mut program = Program::new(&self.program)
            .args(arguments)
            .accept(EXIT_CODES)
            .grace(GRACE)
            .low_priority()
            .shared_lock(self.process_lock.clone())
            .isolate_env()
            .env("RESTIC_REPOSITORY", self.location.as_str())
            .env("RESTIC_PASSWORD", &self.credentials.password)
            .env("RESTIC_CACHE_DIR", self.cache.restic_directory())
            .env("RESTIC_PROGRESS_FPS", "1")
            .env("TMPDIR", self.cache.temporary_directory())
            // Go collects garbage more often as the heap approaches this size.
            .env("GOMEMLIMIT", "1GiB");
        let optional = [
            ("RESTIC_KEY_HINT", self.cache.key_hint().await?),
            ("AWS_ACCESS_KEY_ID", self.credentials.s3_access_key.clone()),
            ("AWS_SECRET_ACCESS_KEY", self.credentials.s3_secret_key.clone()),
            ("AWS_DEFAULT_REGION", self.credentials.s3_region.clone()),
        ];
        for (name, value) in optional.into_iter().chain(INHERITED.map(|name| (name, env::var(name).ok()))) {
            if let Some(value) = value {
                program = program.env(name, value);
            }
        }

        let mut call = Call { repository: self, program, secrets: None };
        if let Some(certificates) = &self.credentials.ca_certificates {
            call.add_secret_option("--cacert", certificates)?;
        }
        if self.location.backend() == Backend::Sftp {
            call.add_ssh_command()?;
            if version.detects_layout() {
                call.program.prepend_args(&["--option", "sftp.layout=default"]);
            }
        }
        Ok(call)
    }
}

impl Call<'_> {
    /// Passes `contents` as the file that `option` names.
    pub(super) fn add_secret_option(&mut self, option: &str, contents: &str) -> io::Result<()> {
        let path = self.write_secret(option.trim_start_matches('-'), contents)?;
        self.program.prepend_args(&[&format!("{option}={}", path.display())]);
        Ok(())
    }

    fn add_ssh_command(&mut self) -> Result<(), RepositoryError> {
        if !is_installed("ssh") {
            return Err(RepositoryError::NotInstalled { program: "ssh", package: "openssh-client" });
        }
        let repository = self.repository;
        let credentials = &repository.credentials;
        let key = self.write_secret("key", credentials.ssh_key.as_deref().unwrap_or_default())?;
        let hosts = self.write_secret("known_hosts", credentials.ssh_known_hosts.as_deref().unwrap_or_default())?;
        let SshServer { destination, port } = SshServer::parse(repository.location.as_str());
        // restic splits this at spaces, without a shell. A valid location has none in these parts.
        let option = format!(
            "sftp.command=ssh {SSH_OPTIONS} -i {} -o UserKnownHostsFile={} -p {port} -s -- {destination} sftp",
            key.display(),
            hosts.display()
        );
        self.program.prepend_args(&["--option", &option]);
        Ok(())
    }

    fn write_secret(&mut self, name: &str, contents: &str) -> io::Result<PathBuf> {
        let directory = self.secrets.take().map_or_else(create_secret_directory, Ok)?;
        let path = self.secrets.insert(directory).path().join(name);
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(contents.as_bytes())?;
        Ok(path)
    }

    /// Runs restic until it ends or has been idle for `limit`, and returns its standard output.
    pub(super) async fn run(self, limit: Duration) -> Result<String, RepositoryError> {
        let outcome = self.program.idle_timeout(limit).max_output(MAX_OUTPUT).run().await;
        classify(self.repository, outcome)
    }

    /// Runs restic, and passes each line to `on_line`, which returns whether it shows progress.
    pub(super) async fn run_lines(self, on_line: impl FnMut(&str) -> bool + Send) -> Result<(), RepositoryError> {
        let outcome = self.program.idle_timeout(STALL_TIMEOUT).max_output(MAX_LINE).run_lines(on_line).await;
        classify(self.repository, outcome).map(drop)
    }

    /// Runs a long command of restic whose output is of no use.
    pub(super) async fn run_quietly(self) -> Result<(), RepositoryError> {
        self.run_lines(|_| false).await
    }
}

fn classify(repository: &Repository, outcome: Result<Exit, ProgramError>) -> Result<String, RepositoryError> {
    match outcome {
        Ok(exit) if exit.code == 0 => Ok(exit.stdout),
        Ok(exit) => Err(RepositoryError::from_exit(repository.location.as_str(), exit.code, &exit.stderr)),
        // Since 0.17, restic retries even a wrong S3 key for 15 minutes, and only its messages tell why.
        Err(ProgramError::Timeout { stderr, .. }) => {
            Err(RepositoryError::from_exit(repository.location.as_str(), TIMED_OUT, &stderr))
        }
        Err(error) => Err(error.into()),
    }
}

/// Creates a private directory in memory. Pods with `hostIPC` see `/dev/shm`, so only users who
/// cannot write to `/run` use it.
fn create_secret_directory() -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("quorate-restic-").permissions(fs::Permissions::from_mode(0o700));
    builder.tempdir_in("/run").or_else(|_| builder.tempdir_in("/dev/shm"))
}

/// The server of an SFTP location.
#[derive(Debug, PartialEq, Eq)]
struct SshServer {
    /// `USER@HOST`.
    destination: String,
    port: u16,
}

impl SshServer {
    fn parse(location: &str) -> Self {
        let rest = location.trim_start_matches("sftp:");
        let authority = match rest.strip_prefix("//") {
            Some(url) => url.split_once('/').map_or(url, |(authority, _path)| authority),
            None => rest.split_once(':').map_or(rest, |(authority, _path)| authority),
        };
        let with_port = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (destination, port) = with_port.unwrap_or((authority, 22));
        Self { destination: destination.replace(['[', ']'], ""), port }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_server_is_taken_from_both_notations() {
        for (location, destination, port) in [
            ("sftp:me@nas:/a:1/site", "me@nas", 22),
            ("sftp://me@nas:2222//a/site", "me@nas", 2222),
            ("sftp://me@[fd00::1]//a", "me@fd00::1", 22),
            ("sftp://me@[fd00::1]:23/a", "me@fd00::1", 23),
        ] {
            assert_eq!(SshServer::parse(location), SshServer { destination: destination.to_owned(), port });
        }
    }
}
