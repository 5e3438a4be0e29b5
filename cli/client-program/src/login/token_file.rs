//! The tokens of a context that uses single sign-on, in `~/.config/quorate/tokens/`.
//!
//! They are kept out of `config.toml`, so that a refresh locks only its own context.
//!
//! Invariant: the file has mode 0600, and is replaced atomically and only under its lock.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_apiserver::oidc::Tokens;
use quorate_fs::{atomic_file, if_exists};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::login::{BearerToken, LoginSettings},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

/// Seconds before its expiry at which an ID token is renewed, so that it does not expire in transit.
const RENEW_BEFORE_SECONDS: i64 = 20;

/// Timeout for another command's refresh, which has shorter deadlines of its own.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of a login or of its latest renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedLogin {
    /// The only cluster that receives the ID token.
    pub(crate) cluster: String,
    /// The only provider that receives the refresh token.
    pub(crate) issuer: String,
    pub(crate) client_id: String,
    pub(crate) id_token: BearerToken,
    pub(crate) refresh_token: Option<BearerToken>,
    /// The Unix time, on this machine's clock, from which the ID token is renewed.
    pub(crate) renew_at: i64,
    /// The Unix time, on this machine's clock, at which the ID token expires.
    pub(crate) expires_at: i64,
}

impl SavedLogin {
    /// Describes `tokens`, which the provider of `settings` has issued at `wall`.
    pub(crate) fn new(cluster: String, settings: &LoginSettings, tokens: Tokens, wall: Timestamp) -> Self {
        let expires_at = tokens.expiry(wall);
        let lifetime = expires_at.saturating_sub(wall.as_second());
        Self {
            cluster,
            issuer: settings.issuer.clone(),
            client_id: settings.client_id.clone(),
            id_token: tokens.id_token,
            refresh_token: tokens.refresh_token,
            // A very short token would otherwise be renewed for every request.
            renew_at: expires_at.saturating_sub((lifetime / 4).clamp(0, RENEW_BEFORE_SECONDS)),
            expires_at,
        }
    }
}

/// The location of one context's tokens.
#[derive(Debug, Clone)]
pub(crate) struct TokenFile {
    path: PathBuf,
}

/// A token file that no other command changes until this is dropped.
pub(crate) struct LockedTokenFile<'a> {
    file: &'a TokenFile,
    _lock: File,
}

impl TokenFile {
    /// Locates the tokens of the context `name` in the config file `contexts`.
    pub(crate) fn of(contexts: &Path, name: &str) -> Self {
        // A context's name can be any text, such as a path.
        let escape = |byte: u8| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => char::from(byte).to_string(),
            _ => format!("%{byte:02x}"),
        };
        let escaped: String = name.bytes().map(escape).collect();
        Self { path: contexts.with_file_name("tokens").join(format!("{escaped}.json")) }
    }

    /// Returns whether there are tokens.
    pub(crate) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Reads the tokens. Returns `None` if the user is not logged in.
    pub(crate) fn read(&self) -> Result<Option<SavedLogin>, ApiError> {
        let Some(bytes) = if_exists(fs::read(&self.path)).map_err(|error| self.error(&error))? else { return Ok(None) };
        // The parser's message may quote a token.
        let malformed = |_| self.error(&"the file is malformed").hint("run `quorate login`");
        serde_json::from_slice(&bytes).map(Some).map_err(malformed)
    }

    /// Waits until no other command or request changes the tokens.
    pub(crate) async fn lock(&self) -> Result<LockedTokenFile<'_>, ApiError> {
        let lock = self.open_lock().map_err(|error| self.error(&error))?;
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match lock.try_lock() {
                Ok(()) => return Ok(LockedTokenFile { file: self, _lock: lock }),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(LOCK_POLL_INTERVAL).await,
                Err(TryLockError::WouldBlock) => {
                    let because = format!("another command has locked it for {} s", LOCK_TIMEOUT.as_secs());
                    return Err(self.error(&because).hint("resume or end any suspended `quorate` command"));
                }
                Err(TryLockError::Error(error)) => return Err(self.error(&error)),
            }
        }
    }

    /// Opens a second file for the lock, because each write replaces the first one.
    fn open_lock(&self) -> io::Result<File> {
        if let Some(directory) = self.path.parent() {
            atomic_file::create_directory(directory, 0o700)?;
        }
        File::options().create(true).write(true).truncate(false).mode(0o600).open(self.path.with_extension("lock"))
    }

    fn error(&self, cause: &dyn std::fmt::Display) -> ApiError {
        ApiError::new(Reason::Invalid, "failed to access the saved login", format!("{}: {cause}", self.path.display()))
    }
}

impl LockedTokenFile<'_> {
    /// Saves the tokens durably, because the provider may already have invalidated the previous ones.
    pub(crate) fn write(&self, login: &SavedLogin) -> Result<(), ApiError> {
        let bytes = serde_json::to_vec_pretty(login).map_err(|error| self.file.error(&error))?;
        atomic_file::write_durable(&self.file.path, &bytes).map_err(|error| self.file.error(&error))
    }

    /// Deletes the tokens, if there are any.
    pub(crate) fn remove(&self) -> Result<(), ApiError> {
        atomic_file::remove_durable(&self.file.path).map_err(|error| self.file.error(&error))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use futures_util::FutureExt as _;

    use super::*;

    /// Returns a login without a refresh token, which expires at the Unix time `expires_at`.
    pub(crate) fn saved_login(cluster: &str, expires_at: i64) -> SavedLogin {
        SavedLogin {
            cluster: cluster.to_owned(),
            issuer: "https://id.test".to_owned(),
            client_id: "quorate".to_owned(),
            id_token: BearerToken("SECRET".to_owned()),
            refresh_token: None,
            renew_at: 0,
            expires_at,
        }
    }

    #[tokio::test]
    async fn tokens_are_private_and_stay_in_their_directory() {
        let directory = tempfile::tempdir().unwrap();
        let file = TokenFile::of(&directory.path().join("config.toml"), "../a.b");
        assert_eq!(file.path, directory.path().join("tokens/%2e%2e%2fa%2eb.json"));
        assert_eq!(file.read(), Ok(None));

        let (locked, login) = (file.lock().await.unwrap(), saved_login("c", 7));
        locked.write(&login).unwrap();
        assert_eq!(file.read(), Ok(Some(login)));
        assert_eq!(fs::metadata(&file.path).unwrap().permissions().mode() & 0o777, 0o600);

        fs::write(&file.path, r#"{"renew_at": "SECRET"}"#).unwrap();
        assert!(!file.read().unwrap_err().to_string().contains("SECRET"));
        locked.remove().unwrap();
        assert_eq!(file.read(), Ok(None));
    }

    #[tokio::test]
    async fn lock_excludes_other_holders_until_it_is_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let file = TokenFile::of(&directory.path().join("config.toml"), "dev");
        let first = file.lock().await.unwrap();
        assert!(file.lock().now_or_never().is_none());
        drop(first);
        assert!(file.lock().await.is_ok());
    }
}
