//! The handover of a container's writable layer to its successor in the pod. Everything here blocks.
//!
//! Invariant: a failed creation loses no files. Between two containers, the layer waits in the
//! sandbox's bundle, with which it is removed.

use std::{fs, path::PathBuf};

use quorate_fs::{if_exists, submounts};
use quorate_runtime::RuntimeError;

use super::{
    containers::Containers,
    error::Context as _,
    record::{Record, Workload},
    root,
};

impl Containers {
    /// Takes the layer from the predecessor of `record`, if that has ended and had the same image.
    pub(super) fn set_layer_aside(&self, record: &Record) -> Result<(), RuntimeError> {
        let workload = record.workload()?;
        let waiting = self.waiting_layer(workload);
        if waiting.try_exists().context("look for the container's earlier files")? {
            return Ok(());
        }
        let mut instances = self.all();
        instances.retain(|entry| {
            entry.record.pod == record.pod && entry.record.as_workload().is_some_and(|its| its.name == workload.name)
        });
        let Some(predecessor) = instances.iter().max_by_key(|entry| entry.record.attempt) else { return Ok(()) };
        let _operation = predecessor.begin_operation()?;
        let bundle = self.config.bundle(&predecessor.record.id);
        let may_be_damaged = predecessor.record.boot_id != self.boot_id && root::was_volatile(&bundle);
        let has_same_image = predecessor.record.workload()?.image_id == workload.image_id;
        if may_be_damaged || !has_same_image || self.is_running(predecessor) {
            return Ok(());
        }
        // Two overlays must not share an upper directory.
        if_exists(submounts::detach_stack(&bundle.join(root::MOUNT_POINT))).context("unmount the earlier container")?;
        if_exists(fs::rename(bundle.join(root::UPPER), waiting)).context("keep the container's earlier files")?;
        Ok(())
    }

    /// Moves a waiting layer into the bundle of `record` and runs `set_up`. Moves it back if that fails.
    pub(super) fn with_kept_layer(
        &self,
        record: &Record,
        set_up: impl FnOnce() -> Result<(), RuntimeError>,
    ) -> Result<(), RuntimeError> {
        let waiting = self.waiting_layer(record.workload()?);
        let upper = self.config.bundle(&record.id).join(root::UPPER);
        let moved = if_exists(fs::rename(&waiting, &upper)).context("restore the container's earlier files")?;
        let result = set_up();
        if result.is_err() && moved.is_some() {
            fs::rename(upper, waiting).context("keep the container's earlier files")?;
        }
        result
    }

    fn waiting_layer(&self, workload: &Workload) -> PathBuf {
        self.config.bundle(&workload.sandbox).join(format!("kept-{}-{}", workload.name, workload.image_id))
    }
}
