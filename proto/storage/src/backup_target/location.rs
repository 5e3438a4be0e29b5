//! The location of a backup target or of a repository in it, in restic's notation.
//!
//! Invariant: a location selects restic's local, SFTP or S3 backend, contains no credentials, and has
//! no part that restic or `ssh` would read as an option.

use std::{fmt, path::Path};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum length of a target's location, in bytes.
const MAX_TARGET: usize = 1024;
/// Maximum length of a namespace's name, in bytes.
const MAX_NAMESPACE: usize = 63;
/// The directory of a target that holds the namespaces' repositories.
const NAMESPACES: &str = "/namespaces/";

const SFTP_FORM: &str = "sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH";
const S3_FORM: &str = "s3:HOST/BUCKET or s3:https://HOST:PORT/BUCKET";

/// The kind of storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// A directory that all nodes share.
    Directory,
    /// An SFTP server.
    Sftp,
    /// An S3 bucket.
    S3,
}

/// A valid location, without a final slash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Location {
    backend: Backend,
    text: String,
}

/// An invalid location. No message repeats it, because it may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LocationError {
    /// The location selects no supported backend.
    #[error("the location must be an absolute path, or start with `sftp:` or `s3:`")]
    Unsupported,
    /// The location is too long.
    #[error("the location is longer than the limit of {MAX_TARGET} bytes")]
    TooLong,
    /// The location contains a character that its backend cannot take literally.
    #[error("the location contains the character {0:?}; choose a name without it")]
    Character(char),
    /// The location contains a password or a key.
    #[error("the location contains credentials, which would appear in process lists; pass them separately")]
    Credentials,
    /// A part of the location is missing or invalid.
    #[error("the location must have the form {0}")]
    Form(&'static str),
    /// The path is empty or ambiguous.
    #[error("the location's path must name a directory other than `/`, without `.` or `..`")]
    Path,
    /// The directory overlaps a node's data directory.
    #[error("the directory overlaps the data directory {0}, and would be lost with it; choose a shared directory")]
    DataDirectory(String),
    /// The name of a namespace is invalid.
    #[error("a namespace's name must have 1 to {MAX_NAMESPACE} lowercase letters, digits and hyphens")]
    Namespace,
}

impl Location {
    /// Parses the location of a target.
    ///
    /// # Errors
    /// Fails if it is not an absolute directory, an `sftp:` location or an `s3:` location, or breaks the
    /// module's invariant.
    pub fn parse(text: &str) -> Result<Self, LocationError> {
        if text.len() > MAX_TARGET {
            return Err(LocationError::TooLong);
        }
        Self::try_from(text.to_owned())
    }

    /// Returns the kind of storage.
    #[must_use]
    pub const fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns the location as restic takes it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the path of a directory location.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        (self.backend == Backend::Directory).then(|| Path::new(&self.text))
    }

    /// Returns the `USER@HOST[:PORT]` of an SFTP location.
    #[must_use]
    pub fn sftp_server(&self) -> Option<&str> {
        self.sftp_parts().map(|(server, _)| server)
    }

    /// Returns the directory on an SFTP server. A relative one is in the account's home.
    #[must_use]
    pub fn sftp_directory(&self) -> Option<&str> {
        self.sftp_parts().map(|(_, directory)| directory)
    }

    fn sftp_parts(&self) -> Option<(&str, &str)> {
        let rest = self.text.strip_prefix("sftp:")?;
        rest.strip_prefix("//").map_or_else(|| rest.split_once(':'), |url| url.split_once('/'))
    }

    /// Returns the repository of a namespace in this target.
    ///
    /// # Errors
    /// Fails if `namespace` is not a valid name, which could select another repository.
    pub fn namespace_repository(&self, namespace: &str) -> Result<Self, LocationError> {
        let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if !(1..=MAX_NAMESPACE).contains(&namespace.len()) || !namespace.bytes().all(is_valid) {
            return Err(LocationError::Namespace);
        }
        Ok(Self { backend: self.backend, text: format!("{}{NAMESPACES}{namespace}", self.text) })
    }

    /// Returns the repository of the site in this target.
    #[must_use]
    pub fn site_repository(&self) -> Self {
        Self { backend: self.backend, text: format!("{}/site", self.text) }
    }

    /// Checks that a directory location neither is in a node's data directory nor contains it.
    ///
    /// # Errors
    /// Fails if it does. Symbolic links are not resolved.
    pub fn check_outside(&self, data_dir: &Path) -> Result<(), LocationError> {
        match self.directory() {
            Some(path) if path.starts_with(data_dir) || data_dir.starts_with(path) => {
                Err(LocationError::DataDirectory(data_dir.display().to_string()))
            }
            _ => Ok(()),
        }
    }
}

impl TryFrom<String> for Location {
    type Error = LocationError;

    /// Parses the location of a target or of one of its repositories.
    fn try_from(text: String) -> Result<Self, LocationError> {
        if text.len() > MAX_TARGET + NAMESPACES.len() + MAX_NAMESPACE {
            return Err(LocationError::TooLong);
        }
        reject_characters(&text, char::is_control)?;
        let trimmed = text.trim_end_matches('/');
        let backend = if let Some(rest) = trimmed.strip_prefix("sftp:") {
            check_sftp(rest)?;
            Backend::Sftp
        } else if let Some(rest) = trimmed.strip_prefix("s3:") {
            check_s3(rest)?;
            Backend::S3
        } else if text.starts_with('/') {
            check_path(trimmed)?;
            Backend::Directory
        } else {
            return Err(LocationError::Unsupported);
        };
        Ok(Self { backend, text: trimmed.to_owned() })
    }
}

impl From<Location> for String {
    fn from(location: Location) -> Self {
        location.text
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

fn check_sftp(rest: &str) -> Result<(), LocationError> {
    let malformed = || LocationError::Form(SFTP_FORM);
    let before_path = rest.trim_start_matches('/').split('/').next().unwrap_or_default();
    if before_path.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) {
        return Err(LocationError::Credentials);
    }
    let (authority, path) = match rest.strip_prefix("//") {
        Some(url) => {
            reject_characters(url, is_url_syntax)?;
            url.split_once('/').ok_or_else(malformed)?
        }
        None => rest.split_once(':').ok_or_else(malformed)?,
    };
    let (user, server) = authority.split_once('@').ok_or_else(malformed)?;
    if !is_name(user) || !is_server(server) {
        return Err(malformed());
    }
    // An SFTP server does not expand it, and restic refuses it.
    if path.starts_with('~') {
        return Err(LocationError::Character('~'));
    }
    check_path(path)
}

fn check_s3(rest: &str) -> Result<(), LocationError> {
    if rest.contains('@') {
        return Err(LocationError::Credentials);
    }
    reject_characters(rest, is_url_syntax)?;
    let url = ["https://", "http://", "//"].into_iter().find_map(|scheme| rest.strip_prefix(scheme)).unwrap_or(rest);
    let (server, path) = url.split_once('/').ok_or(LocationError::Form(S3_FORM))?;
    let bucket = path.split('/').next().unwrap_or_default();
    if !is_server(server) || !is_name(bucket) {
        return Err(LocationError::Form(S3_FORM));
    }
    check_path(path)
}

fn check_path(path: &str) -> Result<(), LocationError> {
    let is_ambiguous = path.split('/').any(|part| part == "." || part == "..");
    if is_ambiguous || path.is_empty() { Err(LocationError::Path) } else { Ok(()) }
}

fn reject_characters(text: &str, is_rejected: impl Fn(char) -> bool) -> Result<(), LocationError> {
    text.chars().find(|found| is_rejected(*found)).map_or(Ok(()), |found| Err(LocationError::Character(found)))
}

const fn is_url_syntax(character: char) -> bool {
    matches!(character, '?' | '#' | '%' | ' ' | '\\')
}

/// Returns whether `text` can name a user, a host or a bucket. It cannot start an option.
fn is_name(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !text.is_empty() && !text.starts_with('-') && text.bytes().all(is_valid)
}

/// Returns whether `text` is a host name or an address, with an optional port.
fn is_server(text: &str) -> bool {
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() && !port.starts_with('+') => host,
        _ => text,
    };
    match host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => is_name(host),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn supported_locations_are_accepted() {
        for (text, backend) in [
            ("/mnt/my backups/", Backend::Directory),
            ("sftp:backup@nas.example:/srv/quorate", Backend::Sftp),
            ("sftp:backup@nas.example:relative", Backend::Sftp),
            ("sftp://backup@[2001:db8::1]:2222//srv/quorate", Backend::Sftp),
            ("s3:s3.example/bucket", Backend::S3),
            ("s3:http://192.0.2.1:9000/bucket/prefix/", Backend::S3),
        ] {
            let location = Location::parse(text).unwrap();
            assert_eq!((location.backend(), location.as_str()), (backend, text.trim_end_matches('/')));
        }
    }

    #[test]
    fn other_backends_options_and_credentials_are_refused() {
        for (text, error) in [
            ("", LocationError::Unsupported),
            ("backups", LocationError::Unsupported),
            ("--password-command=id", LocationError::Unsupported),
            ("rclone:remote:path", LocationError::Unsupported),
            ("/", LocationError::Path),
            ("/mnt/../etc", LocationError::Path),
            ("/mnt/a\n", LocationError::Character('\n')),
            ("sftp:-oProxyCommand=id@host:/a", LocationError::Form(SFTP_FORM)),
            ("sftp:user@-host:/a", LocationError::Form(SFTP_FORM)),
            ("sftp:host:/a", LocationError::Form(SFTP_FORM)),
            ("sftp:user@host:", LocationError::Path),
            ("sftp:user:secret@host:/a", LocationError::Credentials),
            ("sftp://user:secret@host/a", LocationError::Credentials),
            ("s3:https://key:secret@host/bucket", LocationError::Credentials),
            ("s3:https://host/bucket?key=secret", LocationError::Character('?')),
            ("s3:https://host", LocationError::Form(S3_FORM)),
        ] {
            assert_eq!(Location::parse(text), Err(error), "{text}");
        }
        assert_eq!(Location::parse(&"/a".repeat(MAX_TARGET)), Err(LocationError::TooLong));
    }

    #[test]
    fn namespace_cannot_select_another_repository() {
        let target = Location::parse("/mnt/backups").unwrap();
        assert_eq!(target.namespace_repository("shop").unwrap().as_str(), "/mnt/backups/namespaces/shop");
        for namespace in ["", "..", "../site", "a/b", "Shop"] {
            assert_eq!(target.namespace_repository(namespace), Err(LocationError::Namespace), "{namespace}");
        }
    }

    #[test]
    fn directory_must_not_overlap_the_data_directory() {
        for (text, is_outside) in [("/data/q", false), ("/data/q/b", false), ("/data", false), ("/data/qb", true)] {
            assert_eq!(
                Location::parse(text).unwrap().check_outside(Path::new("/data/q")).is_ok(),
                is_outside,
                "{text}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn repositories_of_a_valid_location_are_valid(text in "(/|sftp:|sftp://|s3:|s3:http://)[a-b@:/.-]{0,12}") {
            if let Ok(target) = Location::parse(&text) {
                for location in [target.site_repository(), target.namespace_repository("a").unwrap(), target] {
                    prop_assert_eq!(Location::try_from(location.to_string()), Ok(location));
                }
            }
        }
    }
}
