//! The dev cluster's state directory, with its lock and stored topology.
//!
//! Invariant: the topology is written before any of its resources is created, and a command that
//! modifies the cluster holds the lock.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::PathBuf,
};

use quorate_fs::{atomic_file, if_exists};
use quorate_proto::error::{ApiError, Reason};

use crate::{
    error::file_error,
    leftovers::Leftovers,
    topology::{Host, Topology},
};

/// The state directory of the cluster with real hosts.
pub(crate) const REAL_BASE: &str = "/var/lib/quorate-dev";

/// The directory that holds all state of a dev cluster.
#[derive(Debug, Clone)]
pub(crate) struct StateDir {
    /// The directory's path.
    pub(crate) base: PathBuf,
    /// Whether it belongs to the simulated cluster.
    pub(crate) simulated: bool,
}

/// An exclusive lock, held while the cluster is modified.
#[derive(Debug)]
pub(crate) struct LockGuard(#[expect(dead_code, reason = "closing the file releases the lock")] File);

impl StateDir {
    /// Locates the state directory of the real or the simulated cluster.
    ///
    /// # Errors
    /// Fails if the environment gives no location, or if a non-root user requests the real cluster.
    pub(crate) fn new(simulated: bool, what: &str) -> Result<Self, ApiError> {
        if simulated {
            let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
            let state = set("XDG_STATE_HOME").or_else(|| set("HOME").map(|home| home.join(".local/state")));
            let state = state.ok_or_else(|| {
                ApiError::new(Reason::Invalid, what, "neither XDG_STATE_HOME nor HOME is set").hint("set HOME")
            })?;
            return Ok(Self { base: state.join("quorate-dev"), simulated });
        }
        if !nix::unistd::geteuid().is_root() {
            return Err(ApiError::new(
                Reason::Forbidden,
                what,
                "creating network namespaces and Docker Engines for the hosts requires root",
            )
            .hint("use sudo, or --simulated, which needs neither root nor Docker"));
        }
        Ok(Self { base: PathBuf::from(REAL_BASE), simulated })
    }

    /// Returns the state directory of whichever cluster exists, even partly. Prefers the real one.
    pub(crate) async fn existing(what: &str) -> Result<Self, ApiError> {
        match Self::new(false, what) {
            Ok(state_dir) if state_dir.base.exists() || !Leftovers::find(&state_dir.base).await.is_empty() => {
                Ok(state_dir)
            }
            real => match Self::new(true, what) {
                Ok(state_dir) if state_dir.base.exists() => Ok(state_dir),
                _ => real,
            },
        }
    }

    fn topology_path(&self) -> PathBuf {
        self.base.join("cluster.toml")
    }

    /// Creates the directory and locks it against concurrent changes.
    ///
    /// # Errors
    /// Fails if another process holds the lock.
    pub(crate) fn lock(&self, what: &str) -> Result<LockGuard, ApiError> {
        let failed = |error: io::Error| file_error(what, &self.base, &error);
        fs::create_dir_all(&self.base).map_err(failed)?;
        let file = File::open(&self.base).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(LockGuard(file)),
            Err(TryLockError::WouldBlock) => {
                Err(ApiError::new(Reason::Conflict, what, "another `quorate dev` command is modifying the cluster")
                    .hint("wait for it to finish"))
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Reads the stored topology. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the file is unreadable or malformed.
    pub(crate) fn read_topology(&self, what: &str) -> Result<Option<Topology>, ApiError> {
        let path = self.topology_path();
        let text = if_exists(fs::read_to_string(&path)).map_err(|error| file_error(what, &path, &error))?;
        let Some(text) = text else { return Ok(None) };
        toml::from_str(&text).map(Some).map_err(|error| {
            let because = format!("{}: {}", path.display(), error.message());
            ApiError::new(Reason::Invalid, what, because).hint("`quorate dev down` can still remove the cluster")
        })
    }

    /// Reads the topology of an existing cluster.
    ///
    /// # Errors
    /// Fails if there is no cluster.
    pub(crate) fn require_topology(&self, what: &str) -> Result<Topology, ApiError> {
        self.read_topology(what)?.ok_or_else(|| {
            let up = if self.simulated { "quorate dev up --simulated" } else { "quorate dev up" };
            ApiError::new(Reason::NotFound, what, "the dev cluster does not exist")
                .hint(format!("run `{up}` to create it"))
        })
    }

    /// Looks up a host by name.
    ///
    /// # Errors
    /// Fails if the host does not exist.
    pub(crate) fn host(&self, topology: &Topology, name: &str, what: &str) -> Result<Host, ApiError> {
        let hosts = topology.hosts(&self.base);
        let names: Vec<_> = hosts.iter().map(|host| host.name.clone()).collect();
        hosts.into_iter().find(|host| host.name == name).ok_or_else(|| {
            ApiError::new(Reason::NotFound, what, format!("host `{name}` does not exist"))
                .hint(format!("available hosts: {}", names.join(", ")))
        })
    }

    /// Stores the topology atomically.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub(crate) fn write(&self, topology: &Topology, what: &str) -> Result<(), ApiError> {
        let path = self.topology_path();
        let text = toml::to_string(topology).map_err(|error| file_error(what, &path, &io::Error::other(error)))?;
        atomic_file::write_durable(&path, text.as_bytes()).map_err(|error| file_error(what, &path, &error))
    }
}
