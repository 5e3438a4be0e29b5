//! The record of a node's container runtime.
//!
//! It is a file of its own, because it outlives the node's identity, as the containers and images do.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{DataDir, DataDirError, ignore_not_found, load_json, pods_dir, read_record};

const RUNTIME_FILE: &str = "runtime.json";

/// A container runtime that runs real pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuntimeKind {
    /// The Docker Engine.
    Docker,
    /// crun or runc, with Quorate's own monitor and image store.
    Native,
}

impl fmt::Display for RuntimeKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Docker => "docker",
            Self::Native => "native",
        })
    }
}

/// The runtime that a node uses. Stored as JSON, so fields may be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeRecord {
    /// The runtime that the node uses.
    pub runtime: RuntimeKind,
    /// During a switch, the runtime whose containers and images have yet to be removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<RuntimeKind>,
}

impl RuntimeRecord {
    /// Returns the record of a node that is not switching.
    pub const fn settled(runtime: RuntimeKind) -> Self {
        Self { runtime, previous: None }
    }
}

/// Returns the directory of the native runtime's images and containers.
pub fn native_dir(data: &Path) -> PathBuf {
    data.join("runtime")
}

/// Returns the path of the record.
fn runtime_file(data: &Path) -> PathBuf {
    data.join(RUNTIME_FILE)
}

/// Loads the record, which also applies to the next node in this directory. Returns `None` if there is
/// none.
///
/// # Errors
/// Fails if the record is unreadable or corrupt.
pub fn read_runtime(data: &Path) -> Result<Option<RuntimeRecord>, DataDirError> {
    if let Some(record) = load_json(&runtime_file(data))? {
        return Ok(Some(record));
    }
    // The record is lost. Docker would start the pods a second time.
    Ok(native_dir(data).join("containers").is_dir().then_some(RuntimeRecord::settled(RuntimeKind::Native)))
}

/// Like [`read_runtime`], for the node that is in the directory now. Only an earlier release runs a
/// node without a record, and it uses Docker.
///
/// # Errors
/// Fails if the record is unreadable or corrupt.
pub fn read_node_runtime(data: &Path) -> Result<Option<RuntimeRecord>, DataDirError> {
    // The node's start reports a corrupt `node.json`.
    let has_run = read_record(data).map_or(true, |node| node.is_some_and(|node| node.incarnation > 0));
    Ok(read_runtime(data)?.or_else(|| has_run.then_some(RuntimeRecord::settled(RuntimeKind::Docker))))
}

impl DataDir {
    /// Saves the record durably.
    ///
    /// # Errors
    /// Fails if it cannot be written. The previous record is then unchanged.
    pub fn save_runtime(&self, record: RuntimeRecord) -> Result<(), DataDirError> {
        self.save_json(RUNTIME_FILE, &record)
    }

    /// Saves the record that a node of an earlier release only implies, before that node is discarded.
    /// Its successor could otherwise take the native runtime without a switch, while Docker still runs
    /// pods on the same volumes. Idempotent.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn preserve_runtime(&self) -> Result<(), DataDirError> {
        // A node without the pods' directory, such as a witness, has left nothing to switch from.
        if runtime_file(&self.path).exists() || !pods_dir(&self.path).is_dir() {
            return Ok(());
        }
        match read_node_runtime(&self.path)? {
            Some(record) => self.save_runtime(record),
            None => Ok(()),
        }
    }

    /// Removes the record. Idempotent.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn remove_runtime(&self) -> Result<(), DataDirError> {
        let path = runtime_file(&self.path);
        let removed = fs::remove_file(&path);
        ignore_not_found(path, removed)
    }
}
