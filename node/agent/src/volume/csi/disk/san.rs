//! The connection of `iscsi` and `fc` disks to this node.
//!
//! Invariant: a disk has a record before anything is done with it, which holds all that is needed to
//! disconnect it without the cluster. A record holds no secret.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists};
use quorate_objects::disk::{IscsiLun, SanDisk};
use quorate_runtime::KeyedLocks;
use serde::{Deserialize, Serialize};

use super::{
    error::DiskError,
    file_system,
    host::{Host, names_in},
    iscsi::{self, Session},
    scsi,
};
use crate::volume::csi::{error::CsiError, layout};

const RECORD_SUFFIX: &str = ".json";

/// The name of the lock under which a device is given to a volume. No target can have this name.
const CLAIM_LOCK: &str = "claim";

/// A disk that may be connected.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DiskRecord {
    disk: SanDisk,
    is_read_only: bool,
    /// Whether the device was found unused, and so became the volume's. Until then it may be the host's.
    is_claimed: bool,
}

/// The SAN disks of this node. Calls for one handle must not overlap.
#[derive(Debug)]
pub(super) struct San {
    host: Host,
    /// The directory of the records, and of the markers of sessions.
    records: PathBuf,
    /// A lock for each iSCSI target, whose units share sessions. A target that hangs delays no other.
    locks: KeyedLocks,
}

impl San {
    pub(super) fn new(host: Host, records: PathBuf) -> Self {
        Self { host, records, locks: KeyedLocks::default() }
    }

    /// Connects a disk that is not mounted. Returns the path of its device, which nothing else holds.
    pub(super) async fn connect(
        &self,
        disk: &SanDisk,
        is_read_only: bool,
        secret: &BTreeMap<String, String>,
    ) -> Result<String, DiskError> {
        let handle = disk.handle();
        let mut record = DiskRecord { disk: disk.clone(), is_read_only, is_claimed: false };
        match self.load(&handle).await? {
            Some(earlier) if earlier.disk == *disk => record.is_claimed = earlier.is_claimed,
            Some(_) => self.disconnect(&handle).await?,
            None => {}
        }
        self.save(&record).await?;
        if let SanDisk::Iscsi(unit) = disk {
            self.log_in(unit, secret).await?;
        } else {
            scsi::scan_fibre_channel(&self.host).await?;
        }
        let device = scsi::wait_for(&self.host, disk).await?;
        file_system::check_unused(&device.path).await?;
        let _guard = self.locks.lock(CLAIM_LOCK).await;
        // A disk can have several handles, and the kernel knows no holder of a raw block volume.
        for other in self.other_records(&handle).await?.iter().filter(|other| other.is_claimed) {
            if scsi::find(&self.host, &other.disk).await?.is_some_and(|found| found.path == device.path) {
                return Err(DiskError::OtherVolume { device: device.path });
            }
        }
        record.is_claimed = true;
        self.save(&record).await?;
        Ok(device.path)
    }

    /// Checks that a connected disk is the one that a pod means, and returns the path of its device.
    /// Anyone can give a server of their own the name of another's target.
    pub(super) async fn device_for(&self, disk: &SanDisk, is_read_only: bool) -> Result<String, DiskError> {
        let record = self.load(&disk.handle()).await?;
        if !record.is_some_and(|record| record.disk == *disk && (is_read_only || !record.is_read_only)) {
            return Err(DiskError::OtherSettings { disk: disk.handle() });
        }
        let device = scsi::find(&self.host, disk).await?;
        Ok(device.ok_or_else(|| DiskError::NotFound { disk: disk.handle() })?.path)
    }

    /// Undoes [`Self::connect`]. Does nothing for a volume that is not a SAN disk.
    pub(super) async fn disconnect(&self, handle: &str) -> Result<(), DiskError> {
        let Some(record) = self.load(handle).await? else { return Ok(()) };
        if record.is_claimed
            && let Some(device) = scsi::find(&self.host, &record.disk).await?
        {
            // Another node gets the disk next, so no mount may be left in any namespace.
            file_system::check_unused(&device.path).await?;
            scsi::remove(&self.host, &device).await?;
        }
        let SanDisk::Iscsi(unit) = &record.disk else { return self.remove(handle).await };
        // The record goes under the lock, or two units could each leave the logout to the other.
        let _guard = self.locks.lock(&unit.iqn).await;
        let mut needed = Vec::new();
        for other in self.other_records(handle).await? {
            if let SanDisk::Iscsi(other_unit) = &other.disk {
                needed.extend(Session::all(other_unit));
            }
        }
        for session in Session::all(unit) {
            if !needed.contains(&session) {
                session.close(&self.host, &self.records).await?;
            }
        }
        self.remove(handle).await
    }

    /// Logs in to all portals. One that answers is enough.
    async fn log_in(&self, unit: &IscsiLun, secret: &BTreeMap<String, String>) -> Result<(), DiskError> {
        let credentials = if unit.uses_chap { Some(iscsi::credentials(secret)?) } else { None };
        let _guard = self.locks.lock(&unit.iqn).await;
        let (mut is_connected, mut failure) = (false, None);
        for session in Session::all(unit) {
            match session.open(&self.host, &self.records, credentials.as_deref()).await {
                Ok(()) => is_connected = true,
                Err(error) => {
                    tracing::warn!(?session, %error, "failed to log in to an iSCSI portal");
                    failure = failure.or(Some(error));
                }
            }
        }
        failure.filter(|_| !is_connected).map_or(Ok(()), Err)
    }

    fn path(&self, handle: &str) -> PathBuf {
        self.records.join(format!("{}{RECORD_SUFFIX}", layout::sha256(handle)))
    }

    async fn load(&self, handle: &str) -> Result<Option<DiskRecord>, DiskError> {
        let path = self.path(handle);
        Ok(layout::blocking(move || read_record(&path)).await?)
    }

    async fn other_records(&self, handle: &str) -> Result<Vec<DiskRecord>, DiskError> {
        let (directory, own) = (self.records.clone(), self.path(handle));
        Ok(layout::blocking(move || read_records_except(&directory, &own)).await?)
    }

    async fn save(&self, record: &DiskRecord) -> Result<(), DiskError> {
        let (directory, path, record) = (self.records.clone(), self.path(&record.disk.handle()), record.clone());
        let saved = layout::blocking(move || {
            let write = || -> io::Result<()> {
                atomic_file::create_directory(&directory, 0o700)?;
                atomic_file::write_durable(&path, &serde_json::to_vec(&record)?)
            };
            write().map_err(|error| CsiError::io("write", &path, &error))
        });
        Ok(saved.await?)
    }

    /// Removes a record durably. One that came back after a power cut would keep its sessions open.
    async fn remove(&self, handle: &str) -> Result<(), DiskError> {
        let path = self.path(handle);
        let removed = layout::blocking(move || {
            atomic_file::remove_durable(&path).map_err(|error| CsiError::io("remove", &path, &error))
        });
        Ok(removed.await?)
    }
}

fn read_record(path: &Path) -> Result<Option<DiskRecord>, CsiError> {
    let parsed = fs::read(path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other));
    if_exists(parsed).map_err(|error| CsiError::io("read the disk record", path, &error))
}

/// Returns all records in a directory but `own`. Blocks on I/O.
fn read_records_except(directory: &Path, own: &Path) -> Result<Vec<DiskRecord>, CsiError> {
    let mut records = Vec::new();
    for name in names_in(directory)?.iter().filter(|name| name.ends_with(RECORD_SUFFIX)) {
        let path = directory.join(name);
        if path != own {
            records.extend(read_record(&path)?);
        }
    }
    Ok(records)
}
