//! Client configuration: the contexts in `~/.config/quorate/config.toml`.
//!
//! Contexts contain private keys, so the file has mode 0600. It is written atomically. Unknown
//! fields are rejected, so that data written by another version is never dropped.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use nix::unistd::{User, geteuid};
use quorate_args::ssh_host;
use quorate_fs::{atomic_file, if_exists};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum file size in bytes, enough for several hundred contexts.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// The default context name.
pub const DEFAULT_CONTEXT: &str = "default";

/// Maximum number of endpoints retained that the cluster no longer advertises.
const MAX_STALE_ENDPOINTS: usize = 4;

/// The contents of the config file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The context used if none is specified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// A cluster's endpoints and the user's credentials for it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Last known node endpoints (`host:port` or `ssh://…`), tried in order.
    pub endpoints: Vec<String>,
    /// The cluster ID.
    pub cluster: String,
    /// The user's private key and certificate, and the cluster's CA certificates, in PEM format.
    /// A context that uses single sign-on has only the CA certificates.
    pub identity: String,
    /// The default namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Context")
            .field("endpoints", &self.endpoints)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// An error in locating, reading or writing the config file.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// Neither `XDG_CONFIG_HOME` nor `HOME` is set, and the user database has no home directory.
    #[error("neither XDG_CONFIG_HOME nor HOME is set")]
    NoHome,
    /// An I/O error.
    #[error("{path}")]
    File {
        /// The file's path.
        path: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("{path} is {size} bytes, which exceeds the limit of {MAX_FILE_SIZE}")]
    TooLarge {
        /// The file's path.
        path: String,
        /// The file's size in bytes.
        size: u64,
    },
    /// The file is accessible to other users.
    #[error("{path} contains private keys but is accessible to other users (mode {mode:03o})")]
    InsecurePermissions {
        /// The file's path.
        path: String,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file could not be parsed.
    #[error("{path}:{line}: {message}")]
    Malformed {
        /// The file's path.
        path: String,
        /// The line number, starting at 1.
        line: usize,
        /// The parser's message.
        message: String,
    },
}

impl ConfigError {
    /// Converts this to a user-facing error with the summary `what`.
    pub fn to_api_error(&self, what: &str) -> ApiError {
        let because = match self {
            Self::File { path, source } => format!("{path}: {source}"),
            other => other.to_string(),
        };
        let error = ApiError::new(Reason::Invalid, what, because);
        match self {
            Self::NoHome => error.hint("set HOME"),
            Self::InsecurePermissions { path, .. } => error.hint(format!("chmod 600 {path}")),
            Self::Malformed { path, .. } => {
                error.hint(format!("fix the file, or move {path} aside and recreate its contexts"))
            }
            Self::File { .. } | Self::TooLarge { .. } => error,
        }
    }
}

/// Returns the path of the current user's config file.
///
/// # Errors
/// Fails if neither the environment nor the user database gives a home directory.
pub fn path() -> Result<PathBuf, ConfigError> {
    // systemd does not set `HOME` for a service without `User=`.
    let user = User::from_uid(geteuid()).ok().flatten();
    resolve_path(|name| std::env::var(name).ok(), user.map(|user| user.dir))
}

/// Resolves the path from the environment, falling back to `home` from the user database.
fn resolve_path(environment: impl Fn(&str) -> Option<String>, home: Option<PathBuf>) -> Result<PathBuf, ConfigError> {
    let set = |name| environment(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CONFIG_HOME").or_else(|| set("HOME").or(home).map(|home| home.join(".config")));
    Ok(base.ok_or(ConfigError::NoHome)?.join("quorate/config.toml"))
}

impl Config {
    /// Reads the config file. A missing file gives an empty config.
    ///
    /// # Errors
    /// Fails if the file is unreadable, too large, accessible to other users, or malformed.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let name = path.display().to_string();
        let file = |source| ConfigError::File { path: name.clone(), source };
        let Some(metadata) = if_exists(fs::metadata(path)).map_err(file)? else { return Ok(Self::default()) };
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(ConfigError::InsecurePermissions { path: name, mode });
        }
        if metadata.len() > MAX_FILE_SIZE {
            return Err(ConfigError::TooLarge { path: name, size: metadata.len() });
        }
        let text = crate::input::decode(&fs::read(path).map_err(file)?);
        let text = text.ok_or_else(|| file(io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8")))?;
        toml::from_str(&text).map_err(|error| {
            // The full error quotes the offending line, which may contain a private key. Report
            // only the line number.
            let line = error.span().map_or(1, |span| text[..span.start.min(text.len())].matches('\n').count() + 1);
            ConfigError::Malformed { path: name, line, message: error.message().to_owned() }
        })
    }

    /// Writes the config file atomically and durably, with mode 0600.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn write(&self, path: &Path) -> Result<(), ConfigError> {
        let name = path.display().to_string();
        let file = |source| ConfigError::File { path: name.clone(), source };
        let text = toml::to_string_pretty(self).map_err(|error| file(io::Error::other(error)))?;
        let directory = path.parent().unwrap_or(Path::new("."));
        atomic_file::create_directory(directory, 0o777).map_err(file)?;
        atomic_file::write_durable(path, text.as_bytes()).map_err(file)
    }

    /// Modifies the config under an exclusive lock. Writes the file only if it changed.
    ///
    /// # Errors
    /// See [`Config::read`] and [`Config::write`].
    pub fn update<T>(path: &Path, change: impl FnOnce(&mut Self) -> T) -> Result<T, ConfigError> {
        let directory = path.parent().unwrap_or(Path::new("."));
        let file = |source| ConfigError::File { path: directory.display().to_string(), source };
        atomic_file::create_directory(directory, 0o777).map_err(file)?;
        let lock_file = File::open(directory).map_err(file)?;
        lock_file.lock().map_err(file)?; // Released when the file is closed.
        let mut config = Self::read(path)?;
        let before = config.clone();
        let changed = change(&mut config);
        if config != before {
            config.write(path)?;
        }
        Ok(changed)
    }

    /// Adds a context, or replaces one for the same cluster. It becomes current if no context is.
    ///
    /// # Errors
    /// Fails with the summary `what` if the name belongs to another cluster's context.
    pub fn add(&mut self, name: &str, context: Context, what: &str) -> Result<(), ApiError> {
        if let Some(other) = self.contexts.get(name).filter(|other| other.cluster != context.cluster) {
            let because = format!("context `{name}` belongs to cluster {}", other.cluster);
            return Err(ApiError::new(Reason::Conflict, what, because).hint("choose another name with --context NAME"));
        }
        self.contexts.insert(name.to_owned(), context);
        self.current.get_or_insert_with(|| name.to_owned());
        Ok(())
    }

    /// Adds a context and makes it current. Picks an unused name if none is given. Returns the
    /// name.
    ///
    /// # Errors
    /// See [`Config::add`].
    pub fn add_current(&mut self, named: Option<&str>, context: Context, what: &str) -> Result<String, ApiError> {
        let name = named.map_or_else(|| self.unused_name(DEFAULT_CONTEXT), str::to_owned);
        self.add(&name, context, what)?;
        self.current = Some(name.clone());
        Ok(name)
    }

    /// Returns `name` if it is unused, and otherwise the first unused of `NAME-2`, `NAME-3` and so
    /// on.
    pub fn unused_name(&self, name: &str) -> String {
        let numbered = |number| if number == 1 { name.to_owned() } else { format!("{name}-{number}") };
        // With more candidates than contexts, at least one is unused.
        let mut names = (1..=self.contexts.len() + 1).map(numbered);
        names.find(|name| !self.contexts.contains_key(name)).unwrap_or_default()
    }

    /// Returns the named context, or the current one.
    ///
    /// # Errors
    /// Fails if no context is current, or the named one does not exist.
    pub fn select(&self, named: Option<&str>) -> Result<(&str, &Context), ApiError> {
        let what = "failed to select a cluster";
        let Some(name) = named.or(self.current.as_deref()) else {
            return Err(ApiError::new(Reason::NotFound, what, "no current context is set").hint(
                "run `quorate context import` for an existing cluster, `quorate init` to create one, or \
                 `quorate dev up` for a local test cluster; `quorate context list` shows the contexts",
            ));
        };
        match self.contexts.get_key_value(name) {
            Some((name, context)) => Ok((name, context)),
            None => Err(ApiError::new(Reason::NotFound, what, format!("context `{name}` does not exist"))
                .hint("`quorate context list` shows the contexts")),
        }
    }
}

impl Context {
    /// Returns whether the user authenticates with the tokens of `quorate login`.
    pub fn uses_single_sign_on(&self) -> bool {
        self.identity.starts_with("-----BEGIN CERTIFICATE-----")
    }

    /// Merges the endpoints that the node at `responder` has `advertised`.
    ///
    /// Known endpoints that were not advertised are retained at the end, because the client may
    /// reach nodes by another route, such as a tunnel. If such an endpoint is the one that
    /// responded, it goes first.
    pub fn merge_endpoints(&mut self, responder: &str, advertised: &[String]) {
        if advertised.is_empty() {
            return;
        }
        let others = self.endpoints.iter().filter(|endpoint| !advertised.contains(endpoint));
        let (first, last): (Vec<_>, Vec<_>) = others.cloned().partition(|endpoint| endpoint == responder);
        // The cluster never advertises the ways through SSH, so they do not become stale.
        let (through_ssh, stale): (Vec<_>, Vec<_>) =
            last.into_iter().partition(|endpoint| endpoint.starts_with(ssh_host::SCHEME));
        self.endpoints = first
            .into_iter()
            .chain(advertised.iter().cloned())
            .chain(through_ssh)
            .chain(stale.into_iter().take(MAX_STALE_ENDPOINTS))
            .collect();
    }

    /// Parses the cluster ID.
    ///
    /// # Errors
    /// Fails if the stored value is not a valid ID.
    pub(crate) fn cluster_id(&self) -> Result<ClusterId, ApiError> {
        self.cluster.parse().map_err(|error| {
            ApiError::new(
                Reason::Invalid,
                "failed to select a cluster",
                format!("invalid `cluster` in the context: {error}"),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Config {
        let context = Context {
            endpoints: vec!["10.99.0.1:7443".to_owned(), "10.99.0.2:7443".to_owned()],
            cluster: "0123456789abcdef0123456789abcdef".to_owned(),
            identity: "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n".to_owned(),
            namespace: None,
        };
        Config { current: Some("dev".to_owned()), contexts: [("dev".to_owned(), context)].into() }
    }

    #[test]
    fn config_round_trips_with_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("quorate/config.toml");
        assert_eq!(Config::read(&path).unwrap(), Config::default());
        example().write(&path).unwrap();
        assert_eq!(Config::read(&path).unwrap(), example());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn invalid_file_is_rejected_without_leaking_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let message = |text: &str, mode: u32| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let message = Config::read(&path).unwrap_err().to_api_error("failed to select a cluster").to_string();
            message.replace(&directory.path().display().to_string(), "DIR")
        };
        let all = [
            message("current = 5", 0o600),
            message("current = \"a\"\ncolour = \"red\"", 0o600),
            message("[contexts.dev]\nidentity = \"SECRET\" SECRET", 0o600),
            message("", 0o644),
            message(&"#".repeat(2 << 20), 0o600),
        ];
        assert!(all.iter().all(|message| !message.contains("SECRET")));
        insta::assert_snapshot!(all.join("\n"));
    }

    #[test]
    fn selects_named_or_current_context() {
        let config = example();
        assert_eq!(config.select(None).unwrap().0, "dev");
        insta::assert_snapshot!(
            [config.select(Some("prod")).unwrap_err(), Config::default().select(None).unwrap_err()].map(|error| error.to_string()).join("\n"),
            @r"
        error: failed to select a cluster
          because: context `prod` does not exist
          hint: `quorate context list` shows the contexts
        error: failed to select a cluster
          because: no current context is set
          hint: run `quorate context import` for an existing cluster, `quorate init` to create one, or `quorate dev up` for a local test cluster; `quorate context list` shows the contexts
        ");
    }

    #[test]
    fn taken_name_gets_numeric_suffix() {
        let mut config = example();
        assert_eq!(config.unused_name("default"), "default");
        for expected in ["dev-2", "dev-3"] {
            let name = config.unused_name("dev");
            assert_eq!(name, expected);
            config.contexts.insert(name, example().contexts["dev"].clone());
        }
    }

    #[test]
    fn merge_endpoints_retains_unadvertised_routes() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let merged = |known: &str, responder: &str, advertised: &str| {
            let mut context = example().contexts.remove("dev").unwrap();
            context.endpoints = words(known);
            context.merge_endpoints(responder, &words(advertised));
            context.endpoints.join(" ")
        };
        assert_eq!(merged("n1", "n1", "n1 n2 n3"), "n1 n2 n3");
        assert_eq!(merged("n1 n2 n3", "n2", "n1 n2 n3"), "n1 n2 n3");
        assert_eq!(merged("n1 n2 n3", "n2", "n2 n4"), "n2 n4 n1 n3", "n1 may return, so it is tried last");
        assert_eq!(merged("tunnel", "tunnel", "n1 n2"), "tunnel n1 n2");
        assert_eq!(merged("tunnel n1 n2", "n2", "n1 n2"), "n1 n2 tunnel");
        assert_eq!(merged("a b c d e f", "n1", "n1"), "n1 a b c d");
        assert_eq!(merged("n1", "n1", ""), "n1");
    }

    #[test]
    fn concurrent_updates_are_not_lost() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        example().write(&path).unwrap();
        let add = |name: String| {
            Config::update(&path, |config| config.contexts.insert(name, example().contexts["dev"].clone())).unwrap()
        };
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || (0..10).for_each(|turn| drop(add(format!("{thread}-{turn}")))));
            }
        });
        assert_eq!(Config::read(&path).unwrap().contexts.len(), 41);
    }

    #[test]
    fn path_uses_environment_then_user_database() {
        let with = |xdg: &'static str, home: &'static str, known: Option<&str>| {
            resolve_path(move |name| Some(if name == "HOME" { home } else { xdg }.to_owned()), known.map(PathBuf::from))
                .map(|path| path.display().to_string())
        };
        assert_eq!(with("/x", "/h", Some("/root")).unwrap(), "/x/quorate/config.toml");
        assert_eq!(with("", "/h", Some("/root")).unwrap(), "/h/.config/quorate/config.toml");
        assert_eq!(with("", "", Some("/root")).unwrap(), "/root/.config/quorate/config.toml");
        assert!(with("", "", None).is_err());
    }
}
