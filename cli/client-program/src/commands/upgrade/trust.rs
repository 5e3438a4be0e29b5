//! `quorate upgrade trust`: list or replace the keys with which an upgrade's packages must be signed.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use quorate_client::{client::Client, error::CliError, input::read_limited, output::Console, session::Session};
use quorate_launcher::package::signature::ReleaseKey;
use quorate_mesh::normalize_pem;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::upgrade::{MAX_TRUSTED_KEYS, UpgradeRequest},
};

use super::status_after;

const TRUST_FAILED: &str = "failed to set the trusted keys";

/// Number of bytes that are read of a key's file. Its line has about 100.
const MAX_KEY_FILE_SIZE: usize = 16 << 10;

pub(super) async fn run(session: &mut Session<'_>, files: &[PathBuf], accepts_any: bool) -> Result<(), CliError> {
    let mut keys = Vec::new();
    for file in files {
        keys.extend(read_keys(file)?);
    }
    if keys.len() > MAX_TRUSTED_KEYS {
        let because = format!("{} keys exceed the limit of {MAX_TRUSTED_KEYS}", keys.len());
        return Err(CliError::usage(TRUST_FAILED, because, "leave out the keys that sign no more releases"));
    }
    let request = if keys.is_empty() && !accepts_any { UpgradeRequest::Status } else { UpgradeRequest::Trust(keys) };
    let status = status_after(&session.client, request).await?;
    if status.stale {
        session.warn(&["the responding member has no quorum, so this may be out of date".to_owned()])?;
    }
    if status.trusted_keys.is_empty() {
        writeln!(session.console.err, "The cluster accepts all packages, signed or not.")?;
    } else {
        writeln!(session.console.err, "The cluster accepts only releases that one of these keys has signed:")?;
    }
    for key in status.trusted_keys {
        writeln!(session.console.out, "{key}")?;
    }
    Ok(())
}

/// Makes a cluster trust the keys with which `install.sh` has verified a download, unless its keys have been chosen.
pub async fn adopt_keys(client: &Client, lines: &str, console: &mut Console<'_>) -> Result<(), CliError> {
    let status = status_after(client, UpgradeRequest::Status).await?;
    // `install.sh --key` also takes types of keys that nodes cannot verify.
    let usable = lines.lines().filter_map(|line| ReleaseKey::parse(line).ok());
    let keys: Vec<String> = usable.take(MAX_TRUSTED_KEYS).map(|key| key.to_string()).collect();
    if status.are_keys_chosen || !status.trusted_keys.is_empty() || keys.is_empty() {
        return Ok(());
    }
    status_after(client, UpgradeRequest::Trust(keys)).await?;
    Ok(writeln!(console.out, "Upgrades must be signed with the key of this release; see `quorate upgrade trust`.")?)
}

/// Reads a file with one key on each line. An empty one is an error, because it would lift the restriction.
fn read_keys(path: &Path) -> Result<Vec<String>, ApiError> {
    let invalid = |cause: String| {
        ApiError::new(Reason::Invalid, TRUST_FAILED, format!("{}: {cause}", path.display()))
            .hint("give the release-key.pub of a release, or the .pub file of your own Ed25519 key")
    };
    let bytes = File::open(path).and_then(|file| read_limited(file, MAX_KEY_FILE_SIZE));
    let text = normalize_pem(&bytes.map_err(|error| invalid(error.to_string()))?);
    let mut keys = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        keys.push(ReleaseKey::parse(line).map_err(|error| invalid(error.to_string()))?.to_string());
    }
    if keys.is_empty() {
        return Err(invalid("it has no key".to_owned()));
    }
    Ok(keys)
}
