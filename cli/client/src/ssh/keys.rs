//! The key with which a cluster logs in to a server, and the keys of that server, from the OpenSSH programs of this machine.

use std::{fs, io::Write, path::Path, time::Duration};

use quorate_args::ssh_host::SshHost;
use quorate_process::{Program, ProgramError};
use quorate_proto::error::{ApiError, Reason};
use tempfile::NamedTempFile;

use crate::{error::CliError, output};

const FAILED: &str = "failed to prepare the SSH keys";

const DEFAULT_PORT: u16 = 22;

const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// A key without a passphrase.
pub struct KeyPair {
    /// The text of its file.
    pub private: String,
    /// Its line in `authorized_keys`.
    pub public: String,
}

impl KeyPair {
    /// Checks a private key, or generates one.
    pub async fn obtain(private: Option<String>, name: &str) -> Result<Self, CliError> {
        let directory = tempfile::tempdir().map_err(failure)?;
        let path = directory.path().join("key");
        if let Some(private) = &private {
            // The file is private, as `ssh-keygen` demands.
            let mut file = NamedTempFile::new_in(directory.path()).map_err(failure)?;
            writeln!(file, "{private}").map_err(failure)?;
            file.persist(&path).map_err(failure)?;
        } else {
            let generate = keygen().args(["-q", "-t", "ed25519", "-N", "", "-C", &format!("quorate-{name}"), "-f"]);
            generate.arg(&path).run().await.map_err(program_failure)?;
        }
        let public = match keygen().args(["-y", "-P", "", "-f"]).arg(&path).run().await {
            Err(ProgramError::Failed { .. }) => {
                return Err(failure("--ssh-key-file is not a private key without a passphrase").into());
            }
            derived => derived.map_err(program_failure)?.stdout.trim().to_owned(),
        };
        Ok(Self { private: fs::read_to_string(&path).map_err(failure)?.trim().to_owned(), public })
    }
}

/// Returns the lines of `known_hosts` for a server: those of `file`, of the user's own file, or else of the server.
/// `flag` is the one by which the user names such a file.
pub async fn host_keys(
    server: &SshHost,
    file: Option<&Path>,
    flag: &str,
    err: &mut dyn Write,
) -> Result<String, CliError> {
    let (host, port) = (server.host.to_ascii_lowercase(), server.port.unwrap_or(DEFAULT_PORT));
    let name = if port == DEFAULT_PORT { host.clone() } else { format!("[{host}]:{port}") };
    let mut lookup = keygen().args(["-F", &name]);
    if let Some(file) = file {
        lookup = lookup.arg("-f").arg(file);
    }
    // These codes mean that the file has no such host, and that there is no file.
    let known = key_lines(&lookup.accept(&[1, 255]).run().await.map_err(program_failure)?.stdout);
    if !known.is_empty() {
        return Ok(known);
    }
    let hint = format!("pass the output of `ssh-keyscan -p {port} {host}` with {flag}");
    if let Some(file) = file {
        return Err(failure(format!("{} has no key for {name}", file.display())).hint(hint).into());
    }
    let scan = Program::new("ssh-keyscan").args(["-p", &port.to_string(), &host]);
    let shown = key_lines(&scan.accept(&[1]).timeout(SCAN_TIMEOUT).run().await.map_err(program_failure)?.stdout);
    if shown.is_empty() {
        return Err(failure(format!("this machine gets no host key from {name}")).hint(hint).into());
    }
    let fingerprints = keygen().args(["-l", "-f", "-"]).input(&shown).run().await.map_err(program_failure)?.stdout;
    writeln!(err, "warning: the cluster will trust these keys; compare them with those that the server publishes:")?;
    output::lines(fingerprints.trim_end(), err)?;
    Ok(shown)
}

fn key_lines(output: &str) -> String {
    output.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]).collect()
}

fn keygen() -> Program {
    Program::new("ssh-keygen")
}

fn failure(because: impl std::fmt::Display) -> ApiError {
    ApiError::new(Reason::Invalid, FAILED, because.to_string())
}

fn program_failure(error: ProgramError) -> ApiError {
    match error {
        ProgramError::Missing { program } => {
            failure(format!("this machine has no program `{program}`")).hint("install OpenSSH's client")
        }
        error => failure(error),
    }
}
