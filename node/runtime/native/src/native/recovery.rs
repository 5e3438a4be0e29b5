//! Adoption of what an earlier daemon has left. Everything here blocks.
//!
//! Invariant: a container that cannot be cleaned up does not keep the daemon from starting.

use std::{fs, path::Path, sync::Arc};

use quorate_fs::{if_exists, submounts};
use quorate_proto::{clock::Clock, random::Random};
use quorate_runtime::{FreezerState, RuntimeError};

use super::{
    cgroup::{pause_name, pod_name},
    config::Config,
    containers::{Containers, Entry},
    error::Context as _,
    record::{self, CONFIG_FILE, Kind, RECORD_FILE, Record, STATUS_FILE},
};

impl Containers {
    /// Reads the records, and removes what an interrupted creation or removal has left.
    pub(super) fn open(config: Config, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Result<Self, RuntimeError> {
        config.create_directories()?;
        let containers = Self::new(config, clock, random)?;
        let mut orphans = Vec::new();
        for id in directory_names(&containers.config.containers_dir())? {
            let bundle = containers.config.bundle(&id);
            match record::read::<Record>(&bundle.join(RECORD_FILE))? {
                Some(record) => containers.adopt(record, record::read(&bundle.join(STATUS_FILE))?.unwrap_or_default()),
                None => orphans.push(id),
            }
        }
        for parent in [containers.config.staging_root(), containers.config.logs_dir()] {
            orphans.extend(directory_names(&parent)?.into_iter().filter(|id| containers.get(id).is_err()));
        }
        for id in orphans {
            if let Err(error) = containers.remove_orphan(&id) {
                tracing::warn!(%error, id, "failed to remove a container that has no record");
            }
        }
        let entries = containers.all();
        let with_address = entries.iter().map(|entry| &entry.record).filter(|record| record.address().is_some());
        let newest = with_address.max_by_key(|record| record.created_nanos);
        *containers.last_address.lock() = newest.and_then(Record::address);
        for entry in entries.iter().filter(|entry| containers.is_incomplete(entry)) {
            if let Err(error) = containers.remove(&entry.record.id) {
                tracing::warn!(%error, id = entry.record.id, "failed to remove an incomplete container");
            }
        }
        Ok(containers)
    }

    /// Returns whether the call that created an entry has never returned, so that nothing ran in it.
    fn is_incomplete(&self, entry: &Entry) -> bool {
        let record = &entry.record;
        match record.kind {
            _ if record.is_probe() => true,
            // A power cut may have taken the status of a complete sandbox.
            Kind::Sandbox(_) if record.boot_id != self.boot_id => false,
            Kind::Sandbox(_) => entry.state.lock().status.monitor.is_none(),
            Kind::Workload(_) => matches!(self.config.bundle(&record.id).join(CONFIG_FILE).try_exists(), Ok(false)),
        }
    }

    /// Removes a container whose record is missing or damaged. In the second case, it may still run.
    fn remove_orphan(&self, id: &str) -> Result<(), RuntimeError> {
        let mut cgroups = vec![id.to_owned(), pause_name(id)];
        for sandbox in self.all().iter().filter(|entry| entry.record.as_workload().is_none()) {
            cgroups.push(format!("{}/{id}", pod_name(&sandbox.record.id)));
        }
        cgroups.push(pod_name(id));
        for cgroup in cgroups {
            self.kill_cgroup(&cgroup)?;
            self.remove_cgroup(&cgroup)?;
        }
        let config = &self.config;
        for directory in [config.staging_dir(id), config.monitor_dir(id), config.log_dir(id), config.bundle(id)] {
            submounts::unmount_and_remove(&directory).context(format_args!("remove {}", directory.display()))?;
        }
        Ok(())
    }

    /// Thaws every container that it can, and returns the first error.
    pub(super) fn thaw_all(&self) -> Result<(), RuntimeError> {
        let mut result = Ok(());
        for entry in self.all() {
            let thawed = if_exists(self.cgroups.freezer(&entry.record.cgroup()).request(FreezerState::Thawed));
            result = result.and(thawed.map(drop).context("thaw a container"));
        }
        result
    }
}

/// Lists the subdirectories. Any other file is not the runtime's.
fn directory_names(directory: &Path) -> Result<Vec<String>, RuntimeError> {
    let list = || {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.extend(entry.file_name().into_string().ok());
            }
        }
        std::io::Result::Ok(names)
    };
    list().context(format_args!("list {}", directory.display()))
}
