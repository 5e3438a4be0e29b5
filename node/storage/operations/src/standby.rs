//! A node's part in standbys: as a [`primary`] it sends rounds, and as a [`keeper`] it takes them.
//!
//! | Path in the data directory | Contents |
//! |---|---|
//! | `pods/volumes/.standby/NAME` | The copy. It is on the disk of the volumes, so that a failover can link its files. |
//! | `pods/standby/NAME` | The primary's notes |
//! | `pods/standby/NAME.term` | The highest term in which this node has been the primary |
//! | `pods/standby/NAME.guard` | The primary's promise that its pods send only under a lease |
//! | `pods/standby/NAME.lease` | The leases that the standby node has revoked |
//!
//! Invariant: a round writes nowhere else. A copy is deleted only after a linearizable read has shown that it is not needed.

mod copier;
mod fences;
mod keeper;
mod leases;
mod link;
mod primary;
pub(crate) mod steps;
mod supervisor;

use std::{fs, io, path::PathBuf};

use quorate_fs::{atomic_file, if_exists};
use quorate_volume::{error::VolumeError, files};

pub use self::{
    fences::{FenceError, Fences, Guard},
    keeper::serve,
    leases::Leases,
    supervisor::spawn,
};
pub use crate::standby_state::Standbys;
use crate::{VolumeHost, standby_state::SessionError};

fn copies_directory(host: &VolumeHost) -> PathBuf {
    host.layout().volumes().join(".standby")
}

fn notes_directory(host: &VolumeHost) -> PathBuf {
    host.data_dir.join(fences::NOTES)
}

fn term_file(host: &VolumeHost, name: &str) -> PathBuf {
    notes_directory(host).join(name).with_extension("term")
}

fn memory_file(host: &VolumeHost, name: &str) -> PathBuf {
    notes_directory(host).join(name).with_extension("lease")
}

/// Returns the highest term in which this node has been the primary, or 0.
async fn read_term(host: &VolumeHost, name: &str) -> Result<u64, VolumeError> {
    files::blocking("read", &term_file(host, name), |file| {
        if_exists(fs::read_to_string(file))?.map_or(Ok(0), |text| text.parse().map_err(io::Error::other))
    })
    .await
}

/// Records that this node is the primary in `term`, unless a later term is recorded. Returns the higher of the two
/// terms.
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
