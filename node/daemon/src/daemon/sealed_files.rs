//! The files of a worker's local copy, encrypted with the node's own key.

use std::{fs, io, sync::Arc};

use parking_lot::Mutex;
use quorate_fs::{atomic_file, if_exists};
use quorate_mesh::ClusterKey;
use quorate_proto::random::Random;
use quorate_state::data_dir::DataDir;

use crate::worker::LocalStorage;

/// The directory `view/`.
pub(super) struct SealedFiles {
    data_dir: Arc<DataDir>,
    /// The node's keys, newest first. The lock also serializes writes.
    keys: Mutex<Vec<ClusterKey>>,
    random: Arc<dyn Random>,
}

impl SealedFiles {
    pub(super) const fn new(data_dir: Arc<DataDir>, keys: Vec<ClusterKey>, random: Arc<dyn Random>) -> Self {
        Self { data_dir, keys: Mutex::new(keys), random }
    }

    /// Encrypts all files with another key. Both keys are on disk until that is done.
    pub(super) fn replace_key(&self, key: &ClusterKey) -> io::Result<()> {
        let mut keys = self.keys.lock();
        if keys.as_slice() == std::slice::from_ref(key) {
            return Ok(());
        }
        keys.retain(|older| older != key);
        keys.insert(0, key.clone());
        self.data_dir.save_cluster_keys(&keys).map_err(io::Error::other)?;
        for entry in fs::read_dir(self.data_dir.view()).into_iter().flatten() {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // A file that no key opens is already useless.
            if let Ok(Some(contents)) = self.read(&keys, &name) {
                self.write(&keys, &name, &contents)?;
            }
        }
        keys.truncate(1);
        self.data_dir.save_cluster_keys(&keys).map_err(io::Error::other)
    }

    fn read(&self, keys: &[ClusterKey], name: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(sealed) = if_exists(fs::read(self.data_dir.view().join(name)))? else { return Ok(None) };
        let opened = keys.iter().find_map(|key| key.open(&context(name), &sealed).ok());
        Ok(Some(
            opened.ok_or_else(|| io::Error::other(format!("this node's key does not decrypt view/{name}")))?.to_vec(),
        ))
    }

    fn write(&self, keys: &[ClusterKey], name: &str, contents: &[u8]) -> io::Result<()> {
        let key = keys.first().ok_or_else(|| io::Error::other("this node has no key"))?;
        let sealed = key.seal(&context(name), contents, &*self.random).map_err(io::Error::other)?;
        atomic_file::create_directory(&self.data_dir.view(), 0o700)?;
        atomic_file::write_durable(&self.data_dir.view().join(name), &sealed)
    }
}

fn context(name: &str) -> String {
    format!("view/{name}")
}

impl LocalStorage for SealedFiles {
    fn load(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.read(&self.keys.lock(), name)
    }

    fn save(&self, name: &str, contents: &[u8]) -> io::Result<()> {
        self.write(&self.keys.lock(), name, contents).inspect_err(|_| {
            if let Err(error) = fs::remove_file(self.data_dir.view().join(name)) {
                tracing::debug!(%error, name, "failed to remove an outdated file of the local copy");
            }
        })
    }
}
