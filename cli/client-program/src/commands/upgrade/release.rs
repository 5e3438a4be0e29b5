//! The arguments of `quorate upgrade`: packages, or the directory or URL that has the packages of a version.
//!
//! The client downloads, so that the nodes need no route to the download server. It uses `curl`, which knows this
//! machine's proxy and its certificate authorities.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    path::{Path, PathBuf},
};

use quorate_client::{
    error::CliError,
    input::read_limited,
    output::progress::Progress,
    session::{Filter, Session},
};
use quorate_fs::{atomic_file::directory_of, if_exists};
use quorate_http::{Url, forward_proxy::ProxyError, proxy_environment::ProxyEnvironment};
use quorate_launcher::package::{
    CHECKSUM_FILE, MAX_PACKAGE_SIZE, listed_files,
    signature::{self, KEY_FILE, ReleaseKey, SIGNATURE_FILE},
};
use quorate_objects::kinds::NODES;
use quorate_process::{Program, ProgramError};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::upgrade::SignedChecksums,
};
use tempfile::TempDir;

use super::{UPGRADE_FAILED, packages::PackageFile};

/// The architectures for which a version can have packages.
const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// Maximum size of the checksums and of their signature in bytes. Both travel in one request.
const MAX_LIST_SIZE: usize = 16 << 10;

/// Seconds without a byte after which a transfer counts as broken.
const STALL_SECONDS: &str = "60";

/// The exit code of `curl` for a status of 400 or above. Some servers answer 403 for a missing file.
const CURL_HTTP_ERROR: i32 = 22;

const RELEASE_HINT: &str = "give the URL or the directory that holds a release's SHA256SUMS and packages";

/// Packages on this machine.
pub(super) struct LocalPackages {
    pub(super) packages: Vec<PathBuf>,
    /// The directory that a download has filled, which is deleted with this value.
    _download: Option<TempDir>,
}

/// Checks each package against the signature beside it, if there is one. Returns the signed checksums of the first
/// package.
pub(super) fn check_signatures(
    files: &[PackageFile],
    trusted_keys: &[String],
) -> Result<Option<SignedChecksums>, ApiError> {
    let mut signatures = Vec::new();
    for file in files {
        let signed = read_signed(directory_of(&file.path), trusted_keys)?;
        if let Some(signed) = &signed {
            signature::check_listed(signed, &file.info, UPGRADE_FAILED)?;
        }
        signatures.push(signed);
    }
    Ok(signatures.into_iter().next().flatten())
}

/// Finds or downloads the packages that the arguments name.
pub(super) async fn resolve(
    session: &mut Session<'_>,
    arguments: &[PathBuf],
    trusted_keys: &[String],
) -> Result<LocalPackages, CliError> {
    let is_url = |argument: &PathBuf| argument.starts_with("https:") || argument.starts_with("http:");
    match arguments {
        [url] if is_url(url) => download(session, &url.to_string_lossy(), trusted_keys).await,
        [directory] if directory.is_dir() => {
            let names = needed_packages(session, directory).await?;
            Ok(LocalPackages { packages: names.iter().map(|name| directory.join(name)).collect(), _download: None })
        }
        _ if arguments.iter().any(is_url) => {
            Err(CliError::usage(UPGRADE_FAILED, "a URL cannot be combined with other packages", RELEASE_HINT))
        }
        packages => Ok(LocalPackages { packages: packages.to_vec(), _download: None }),
    }
}

async fn download(session: &mut Session<'_>, url: &str, trusted_keys: &[String]) -> Result<LocalPackages, CliError> {
    let requires_signature = !trusted_keys.is_empty();
    if !requires_signature && !url.starts_with("https:") {
        let because = "anyone on the way could replace an unsigned download over HTTP, which all nodes run as root";
        let hint = "use HTTPS, or run `quorate upgrade trust release-key.pub` first";
        return Err(CliError::usage(UPGRADE_FAILED, because, hint));
    }
    let directory = tempfile::tempdir()?;
    fetch(url, CHECKSUM_FILE, directory.path()).await?;
    if requires_signature {
        fetch(url, SIGNATURE_FILE, directory.path()).await?;
    } else {
        for name in [SIGNATURE_FILE, KEY_FILE] {
            match fetch(url, name, directory.path()).await {
                Err(error) if error.reason != Reason::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        writeln!(session.console.err, "note: the cluster accepts any signer; `quorate upgrade trust` names yours")?;
    }
    // The list is checked before the files that it names are downloaded.
    read_signed(directory.path(), trusted_keys)?;
    let mut packages = Vec::new();
    for name in needed_packages(session, directory.path()).await? {
        packages.push(fetch(url, &name, directory.path()).await?);
    }
    Ok(LocalPackages { packages, _download: Some(directory) })
}

/// Reads and verifies the checksums in a directory, unless it has no signature.
fn read_signed(directory: &Path, trusted_keys: &[String]) -> Result<Option<SignedChecksums>, ApiError> {
    let Some(signature) = read_list(&directory.join(SIGNATURE_FILE))? else { return Ok(None) };
    // No signature fits a missing list.
    let checksums = read_list(&directory.join(CHECKSUM_FILE))?.unwrap_or_default();
    let signed = SignedChecksums { checksums, signature };
    let signer = signature::check_signer(&signed, trusted_keys, UPGRADE_FAILED)?;
    if trusted_keys.is_empty()
        && let Some(named) = read_list(&directory.join(KEY_FILE))?
        && !named.lines().any(|line| ReleaseKey::parse(line).is_ok_and(|key| key == signer))
    {
        let because = format!("the release is signed by {signer}, which is not the key in its {KEY_FILE}");
        return Err(ApiError::new(Reason::Forbidden, UPGRADE_FAILED, because).hint("download the release again"));
    }
    Ok(Some(signed))
}

/// Downloads one of a version's files into `directory`. A broken transfer resumes for as long as it advances.
pub(crate) async fn fetch(release_url: &str, name: &str, directory: &Path) -> Result<PathBuf, ApiError> {
    let (url, path) = (format!("{}/{name}", release_url.trim_end_matches('/')), directory.join(name));
    let protocols = if url.starts_with("https:") { "=https" } else { "=http,https" };
    let is_list = [CHECKSUM_FILE, SIGNATURE_FILE, KEY_FILE].contains(&name);
    let max_size = if is_list { MAX_LIST_SIZE as u64 } else { MAX_PACKAGE_SIZE };
    let _progress = Progress::spinner(&format!("Downloading {name}"));
    let what = format!("failed to download {name}");
    let proxy = http_proxy(&url).await.map_err(|error| ApiError::new(Reason::Invalid, &what, error.to_string()))?;
    let mut received = 0;
    loop {
        let curl = Program::new("curl")
            .envs(proxy.iter().map(|proxy| ("http_proxy", proxy.as_str())))
            .args(["--fail", "--silent", "--show-error", "--location", "--globoff", "--continue-at", "-"])
            .args(["--proto", protocols, "--max-filesize", &max_size.to_string()])
            .args(["--connect-timeout", STALL_SECONDS, "--speed-time", STALL_SECONDS, "--speed-limit", "1"])
            .arg("--output")
            .arg(&path)
            .args(["--url", &url]);
        let Err(error) = curl.share_process_group().no_timeout().run().await else { return Ok(path) };
        match fs::metadata(&path) {
            Ok(file) if file.len() > received && file.len() <= max_size => received = file.len(),
            _ => {
                let hint = if matches!(error, ProgramError::Missing { .. }) { "install curl" } else { RELEASE_HINT };
                let is_absent =
                    matches!(&error, ProgramError::Failed { status, .. } if status.code() == Some(CURL_HTTP_ERROR));
                let reason = if is_absent { Reason::NotFound } else { Reason::Invalid };
                return Err(ApiError::new(reason, what, error.plain_message()).hint(hint));
            }
        }
    }
}

/// Returns the proxy for a plain HTTP URL that `curl` would miss, because it ignores `HTTP_PROXY` in upper case.
async fn http_proxy(url: &str) -> Result<Option<Url>, ProxyError> {
    match Url::parse(url) {
        Ok(url) if url.scheme() == "http" && env::var_os("http_proxy").is_none() => {
            ProxyEnvironment::from_process().select((&url).into(), &|_| false).await
        }
        // `curl` reports a malformed URL.
        _ => Ok(None),
    }
}

/// Returns the names of the packages in the checksums of `directory` that the cluster's nodes can use.
async fn needed_packages(session: &mut Session<'_>, directory: &Path) -> Result<Vec<String>, CliError> {
    let mut architectures = BTreeSet::new();
    for node in session.list(&NODES, &Filter::everywhere()).await? {
        match node.as_node().architecture().filter(|name| !name.is_empty()) {
            Some(name) => architectures.extend(ARCHITECTURES.into_iter().filter(|known| *known == name)),
            None => architectures.extend(ARCHITECTURES), // A witness reports none.
        }
    }
    let can_read_deb = Program::new("dpkg-deb").arg("--version").run().await.is_ok();
    let names = match read_list(&directory.join(CHECKSUM_FILE))? {
        Some(list) => select_packages(&list, &architectures, can_read_deb),
        None => Vec::new(),
    };
    if names.is_empty() {
        let because =
            format!("no {CHECKSUM_FILE} there lists a package for {}", Vec::from_iter(architectures).join(" or "));
        return Err(ApiError::new(Reason::NotFound, UPGRADE_FAILED, because).hint(RELEASE_HINT).into());
    }
    if !can_read_deb {
        let warning = "this machine has no dpkg-deb, so nodes with the .deb run the new version without installing it";
        session.warn(&[warning.to_owned()])?;
    }
    Ok(names)
}

/// Selects the tarball of each architecture, and its `.deb` if that can be read.
fn select_packages(list: &str, architectures: &BTreeSet<&str>, can_read_deb: bool) -> Vec<String> {
    let is_needed = |name: &str, architecture: &str| {
        let is_deb = name.starts_with("quorate_") && name.ends_with(&format!("_{architecture}.deb"));
        let is_tarball = name.starts_with("quorate-") && name.ends_with(&format!("-linux-{architecture}.tar.gz"));
        (is_deb && can_read_deb) || (is_tarball && !name.starts_with("quorate-client-"))
    };
    // The list may be unsigned.
    let names = listed_files(list).map(|file| file.name).filter(|name| is_plain(name));
    names
        .filter(|name| architectures.iter().any(|architecture| is_needed(name, architecture)))
        .map(str::to_owned)
        .collect()
}

/// Returns whether the name of a version's file is safe in a path and in a URL.
pub(crate) fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+~".contains(&byte))
}

/// Reads the checksums or their signature.
fn read_list(path: &Path) -> Result<Option<String>, ApiError> {
    let invalid =
        |cause: String| ApiError::new(Reason::Invalid, UPGRADE_FAILED, format!("{}: {cause}", path.display()));
    let bytes = if_exists(File::open(path).and_then(|file| read_limited(file, MAX_LIST_SIZE)));
    match bytes.map_err(|error| invalid(error.to_string()))? {
        Some(bytes) if bytes.len() > MAX_LIST_SIZE => {
            Err(invalid(format!("it exceeds the limit of {} KiB", MAX_LIST_SIZE >> 10)).hint(RELEASE_HINT))
        }
        bytes => Ok(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_node_packages_of_the_clusters_architectures_are_selected() {
        let list = [
            "quorate_1.0.0-1_amd64.deb",
            "quorate_1.0.0-1_arm64.deb",
            "quorate-1.0.0-1.x86_64.rpm",
            "quorate-1.0.0-linux-amd64.tar.gz",
            "quorate-client-1.0.0-linux-amd64.tar.gz",
            "quorate-/../../quorate-1.0.0-linux-amd64.tar.gz",
            "install.sh",
        ];
        let list = list.map(|name| format!("abcd  {name}\n")).concat();
        let select = |can_read_deb| select_packages(&list, &["amd64"].into(), can_read_deb);
        assert_eq!(select(true), ["quorate_1.0.0-1_amd64.deb", "quorate-1.0.0-linux-amd64.tar.gz"]);
        assert_eq!(select(false), ["quorate-1.0.0-linux-amd64.tar.gz"]);
    }
}
