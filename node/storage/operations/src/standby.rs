//! A node's part in standbys: as a [`primary`] it sends rounds, and as a [`keeper`] it takes them.
//!
//! | Path in the data directory | Contents |
//! |---|---|
//! | `pods/volumes/.standby/NAME` | The copy. It is on the disk of the volumes, so that a failover can link its files. |
//! | `pods/standby/NAME` | The primary's notes |
//! | `pods/standby/NAME.term` | The highest term in which this node has been the primary |
//!
//! Invariant: a round writes nowhere else. A copy is deleted only after a linearizable read has shown that it is not needed.

mod copier;
mod keeper;
mod link;
mod primary;
mod process;
pub(crate) mod steps;
mod supervisor;

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use quorate_fs::{atomic_file, if_exists};
use quorate_proto::{clock::Timestamp, rpc::volume::StandbyCopy};
use quorate_standby::protocol::Round;
use quorate_volume::{error::VolumeError, files};
use thiserror::Error;
use tokio::sync::mpsc;

use self::{keeper::Keeper, primary::LastRound};
pub use self::{keeper::serve, supervisor::spawn};
use crate::VolumeHost;

/// The state of a node's standbys. Cheap to clone.
#[derive(Clone, Default)]
pub struct Standbys(Arc<Mutex<Registry>>);

/// Each map is by the name of the record.
#[derive(Default)]
struct Registry {
    keepers: BTreeMap<String, Arc<tokio::sync::Mutex<Keeper>>>,
    /// The last round of each whole copy. Its time also counts the rounds that found nothing.
    rounds: BTreeMap<String, Round>,
    /// The way to each primary's task.
    primaries: BTreeMap<String, mpsc::Sender<LastRound>>,
}

impl Standbys {
    /// Returns the whole copies that this node keeps, by the name of their record.
    #[must_use]
    pub fn copies(&self, now: Timestamp) -> BTreeMap<String, StandbyCopy> {
        let describe = |round: &Round| StandbyCopy {
            time: round.time / 1000,
            lag_seconds: u64::try_from(now.as_millisecond().saturating_sub(round.time) / 1000).unwrap_or_default(),
            release: round.release.clone(),
        };
        self.0.lock().rounds.iter().map(|(name, round)| (name.clone(), describe(round))).collect()
    }

    fn round(&self, name: &str) -> Option<Round> {
        self.0.lock().rounds.get(name).cloned()
    }

    fn keeper(&self, name: &str) -> Arc<tokio::sync::Mutex<Keeper>> {
        Arc::clone(self.0.lock().keepers.entry(name.to_owned()).or_default())
    }
}

/// The reason why a session of rounds has ended. The tenant reads it.
#[derive(Debug, Error)]
enum SessionError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// A child process has failed, and says why.
    #[error("{0}")]
    Child(String),
    #[error("node {node}: {because}")]
    Refused { node: String, because: String },
    #[error("a comparison has found a difference, so all data is read again")]
    Differs,
}

fn copies_directory(host: &VolumeHost) -> PathBuf {
    host.layout().volumes().join(".standby")
}

fn notes_directory(host: &VolumeHost) -> PathBuf {
    host.data_dir.join("pods/standby")
}

fn term_file(host: &VolumeHost, name: &str) -> PathBuf {
    notes_directory(host).join(name).with_extension("term")
}

/// Returns the highest term in which this node has been the primary, or 0.
async fn read_term(host: &VolumeHost, name: &str) -> Result<u64, VolumeError> {
    files::blocking("read", &term_file(host, name), |file| {
        if_exists(fs::read_to_string(file))?.map_or(Ok(0), |text| text.parse().map_err(io::Error::other))
    })
    .await
}

/// Records that this node is the primary in `term` or a later one, and returns the highest.
async fn raise_term(host: &VolumeHost, name: &str, term: u64) -> Result<u64, VolumeError> {
    let stored = read_term(host, name).await?;
    if term > stored {
        files::blocking("write", &term_file(host, name), move |file| {
            atomic_file::create_directory(atomic_file::directory_of(file), 0o700)?;
            atomic_file::write_durable(file, term.to_string().as_bytes())
        })
        .await?;
    }
    Ok(term.max(stored))
}
