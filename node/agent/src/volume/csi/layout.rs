//! The files of CSI volumes in the kubelet directory.
//!
//! Paths and `vol_data.json` are the kubelet's, because drivers and backup tools read them. The
//! agent itself reads only its records. Methods that return a `Result` block on I/O.
//!
//! Invariant: nothing here enters a volume, so nothing hangs with one or deletes its files. Every
//! removal is one `rmdir` or `unlink`, which the kernel refuses on a mount point.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt as _, symlink},
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists, submounts::is_mount_point};
use quorate_runtime::{CsiVolume, host};
use serde_json::{Value, json};

use super::{
    error::CsiError,
    record::{Progress, Record, Target},
    resolve::lifecycle_mode,
};

const DIRECTORY_MODE: u32 = 0o750;
const DATA_FILE: &str = "vol_data.json";
const RECORD_SUFFIX: &str = ".json";

/// Returns the SHA-256 hash of a text in hexadecimal.
pub(super) fn sha256(text: &str) -> String {
    data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref())
}

/// Returns the file name of the record of the volume with this unique name.
pub(super) fn record_name(key: &str) -> String {
    format!("{}{RECORD_SUFFIX}", sha256(key))
}

/// The kubelet directory.
#[derive(Debug, Clone)]
pub(super) struct Layout(pub(super) PathBuf);

/// The records on disk.
#[derive(Debug, Default)]
pub(super) struct StoredRecords {
    pub(super) records: Vec<Record>,
    /// The error of each record that cannot be read, by file name.
    pub(super) damaged: BTreeMap<String, CsiError>,
}

impl Layout {
    pub(super) fn records_dir(&self) -> PathBuf {
        self.0.join("csi-records")
    }

    fn plugin_dir(&self) -> PathBuf {
        self.0.join("plugins/kubernetes.io/csi")
    }

    fn devices_dir(&self) -> PathBuf {
        self.plugin_dir().join("volumeDevices")
    }

    fn pod_dir(&self, target: &Target) -> PathBuf {
        self.0.join("pods").join(&target.pod_uid)
    }

    /// Returns the directory with the staging directory and the data file of a file system.
    fn global_dir(&self, record: &Record) -> PathBuf {
        self.plugin_dir().join(&record.driver).join(sha256(&record.handle))
    }

    pub(super) fn staging_path(&self, record: &Record) -> PathBuf {
        if record.is_block {
            return self.devices_dir().join("staging").join(&record.name);
        }
        self.global_dir(record).join("globalmount")
    }

    pub(super) fn target_path(&self, is_block: bool, target: &Target) -> PathBuf {
        if is_block {
            return self.device_publish_dir(target).join(&target.pod_uid);
        }
        let name = if target.built_in_driver.is_some() { target.name.as_str() } else { "mount" };
        self.pod_volume_dir(target).join(name)
    }

    /// Returns the directory that contains the mount point of a file system.
    fn pod_volume_dir(&self, target: &Target) -> PathBuf {
        if let Some(driver) = &target.built_in_driver {
            return self.pod_dir(target).join("volumes").join(driver);
        }
        self.pod_dir(target).join("volumes/kubernetes.io~csi").join(&target.name)
    }

    fn device_publish_dir(&self, target: &Target) -> PathBuf {
        self.devices_dir().join("publish").join(&target.name)
    }

    fn device_data_dir(&self, target: &Target) -> PathBuf {
        self.devices_dir().join(&target.name).join("data")
    }

    fn pod_devices_dir(&self, target: &Target) -> PathBuf {
        self.pod_dir(target).join("volumeDevices/kubernetes.io~csi")
    }

    /// Returns the paths that a record expects to be mount points.
    pub(super) fn mount_points(&self, record: &Record) -> Vec<PathBuf> {
        let mounted = record.publications.iter().filter(|found| found.progress == Progress::Mounted);
        let staging = (record.staging == Progress::Mounted).then(|| self.staging_path(record));
        mounted.map(|found| self.target_path(record.is_block, &found.target)).chain(staging).collect()
    }

    pub(super) fn read_records(&self) -> Result<StoredRecords, CsiError> {
        let dir = self.records_dir();
        let failed = |error: io::Error| CsiError::io("read", &dir, &error);
        atomic_file::remove_temporary_files(&dir).map_err(failed)?;
        let mut stored = StoredRecords::default();
        let Some(entries) = if_exists(fs::read_dir(&dir)).map_err(failed)? else { return Ok(stored) };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !name.ends_with(RECORD_SUFFIX) {
                continue;
            }
            match read_record(&entry.path()) {
                Ok(record) => stored.records.push(record),
                Err(error) => {
                    let hint = "unmount the volume, delete the file and restart the daemon";
                    let error = io::Error::other(format!("{error}; {hint}"));
                    stored.damaged.insert(name, CsiError::io("read the volume record", &entry.path(), &error));
                }
            }
        }
        Ok(stored)
    }

    pub(super) fn write_record(&self, key: &str, record: &Record) -> Result<(), CsiError> {
        let path = self.records_dir().join(record_name(key));
        let write = || -> io::Result<()> {
            atomic_file::create_directory(&self.records_dir(), 0o700)?;
            atomic_file::write_durable(&path, &serde_json::to_vec(record)?)
        };
        write().map_err(|error| CsiError::io("write", &path, &error))
    }

    /// Removes a record durably. One that came back after a power cut would vouch for an entry in
    /// `volumesInUse` that has been withdrawn.
    pub(super) fn remove_record(&self, key: &str) -> Result<(), CsiError> {
        let path = self.records_dir().join(record_name(key));
        atomic_file::remove_durable(&path).map_err(|error| CsiError::io("remove", &path, &error))
    }

    pub(super) fn create_staging(&self, record: &Record) -> Result<(), CsiError> {
        if record.is_block {
            create_dirs(&self.devices_dir().join("staging"))?;
        } else {
            write_data(&self.global_dir(record), &json!({"driverName": record.driver, "volumeHandle": record.handle}))?;
        }
        // A recursive creation would inspect an existing directory, which may be a mount that hangs.
        let path = self.staging_path(record);
        let created = DirBuilder::new().mode(DIRECTORY_MODE).create(&path);
        ignore(created, &[ErrorKind::AlreadyExists]).map_err(|error| CsiError::io("create", &path, &error))
    }

    pub(super) fn remove_staging(&self, record: &Record) -> Result<(), CsiError> {
        remove_mount_point(&self.staging_path(record))?;
        if record.is_block {
            return Ok(());
        }
        let dir = self.global_dir(record);
        remove_file(&dir.join(DATA_FILE))?;
        remove_empty_dirs(&dir, &dir)
    }

    /// Creates everything around a target path. The driver creates the path itself.
    pub(super) fn create_target(&self, target: &Target, volume: &CsiVolume, node: &str) -> Result<(), CsiError> {
        let mut data = json!({
            "specVolID": target.name,
            "volumeHandle": volume.handle,
            "driverName": volume.driver,
            "nodeName": node,
            "attachmentID": volume.attachment,
        });
        if !volume.is_block {
            if target.built_in_driver.is_some() {
                return create_dirs(&self.pod_volume_dir(target));
            }
            data["volumeLifecycleMode"] = json!(lifecycle_mode(volume));
            return write_data(&self.pod_volume_dir(target), &data);
        }
        write_data(&self.device_data_dir(target), &data)?;
        create_dirs(&self.device_publish_dir(target))?;
        create_dirs(&self.pod_devices_dir(target))?;
        let link = self.pod_devices_dir(target).join(&target.name);
        let linked = symlink(self.target_path(true, target), &link);
        ignore(linked, &[ErrorKind::AlreadyExists]).map_err(|error| CsiError::io("create", &link, &error))
    }

    pub(super) fn remove_target(&self, record: &Record, target: &Target) -> Result<(), CsiError> {
        remove_mount_point(&self.target_path(record.is_block, target))?;
        if !record.is_block {
            remove_file(&self.pod_volume_dir(target).join(DATA_FILE))?;
            return remove_empty_dirs(&self.pod_volume_dir(target), &self.pod_dir(target));
        }
        remove_file(&self.pod_devices_dir(target).join(&target.name))?;
        remove_empty_dirs(&self.pod_devices_dir(target), &self.pod_dir(target))?;
        let mut targets = record.publications.iter().map(|found| &found.target);
        if targets.any(|other| other != target && other.name == target.name) {
            // The pods that use a device share its data file.
            return Ok(());
        }
        remove_file(&self.device_data_dir(target).join(DATA_FILE))?;
        remove_empty_dirs(&self.device_data_dir(target), &self.devices_dir().join(&target.name))?;
        remove_empty_dirs(&self.device_publish_dir(target), &self.device_publish_dir(target))
    }
}

/// Returns whether `path` is a mount point, without accessing what is mounted there.
pub(super) fn is_mounted(path: &Path) -> Result<bool, CsiError> {
    is_mount_point(path).map_err(|error| CsiError::io("look for a mount at", path, &error))
}

/// Runs [`is_mounted`] on the blocking thread pool.
pub(super) async fn check_mounted(path: &str) -> Result<bool, CsiError> {
    let path = PathBuf::from(path);
    blocking(move || is_mounted(&path)).await
}

pub(super) fn boot_identity() -> Result<String, CsiError> {
    crate::boot_identity().map_err(|error| CsiError::io("read", Path::new("/proc"), &error))
}

/// Runs [`host::blocking`] for work that fails with a [`CsiError`].
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CsiError> + Send + 'static,
) -> Result<T, CsiError> {
    host::blocking(move || Ok(work())).await.map_err(|error| CsiError::Io {
        action: "access",
        path: "the kubelet directory".to_owned(),
        because: error.to_string(),
    })?
}

fn read_record(path: &Path) -> io::Result<Record> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn ignore(result: io::Result<()>, kinds: &[ErrorKind]) -> io::Result<()> {
    result.or_else(|error| if kinds.contains(&error.kind()) { Ok(()) } else { Err(error) })
}

fn create_dirs(path: &Path) -> Result<(), CsiError> {
    let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path);
    created.map_err(|error| CsiError::io("create", path, &error))
}

/// Writes a data file. It is not synced, because the call that follows a power cut writes it again.
fn write_data(dir: &Path, data: &Value) -> Result<(), CsiError> {
    create_dirs(dir)?;
    let path = dir.join(DATA_FILE);
    fs::write(&path, format!("{data}\n")).map_err(|error| CsiError::io("write", &path, &error))
}

fn remove_file(path: &Path) -> Result<(), CsiError> {
    ignore(fs::remove_file(path), &[ErrorKind::NotFound]).map_err(|error| CsiError::io("remove", path, &error))
}

/// Removes a path that the driver has given up. Fails if the driver has left it mounted.
fn remove_mount_point(path: &Path) -> Result<(), CsiError> {
    if is_mounted(path)? {
        return Err(CsiError::io("remove", path, &io::Error::other("the driver has left it mounted")));
    }
    let Err(error) = fs::remove_dir(path) else { return Ok(()) };
    match error.kind() {
        ErrorKind::NotFound => Ok(()),
        ErrorKind::NotADirectory => remove_file(path),
        ErrorKind::DirectoryNotEmpty => {
            // They are not in the volume, so they are no reason to hold it, but may be someone's data.
            tracing::warn!(path = %path.display(), "keeping the files under an unmounted volume");
            Ok(())
        }
        _ => Err(CsiError::io("remove", path, &error)),
    }
}

/// Removes `dir` and its parents up to and including `top`, as far as they are empty.
fn remove_empty_dirs(dir: &Path, top: &Path) -> Result<(), CsiError> {
    for path in dir.ancestors().take_while(|path| path.starts_with(top)) {
        let kept = [ErrorKind::NotFound, ErrorKind::DirectoryNotEmpty, ErrorKind::ResourceBusy];
        ignore(fs::remove_dir(path), &kept).map_err(|error| CsiError::io("remove", path, &error))?;
    }
    Ok(())
}
