//! Erases old history from a replica's disk, once the leader has encrypted all Secrets with a new
//! key. That history has them in clear text, or under a key that may have been stolen.

use std::{error::Error, sync::Arc, time::Duration};

use quorate_keys::state;
use quorate_objects::snapshot::Snapshot;
use quorate_offload::offload;
use quorate_proto::{error::chain, kv::txn::Revision, limits::backoff::Backoff};
use quorate_raft::Store;
use quorate_state::{data_dir::DataDir, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};

const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Erases what the `Cluster` object calls for.
pub(super) struct Eraser {
    store: Store,
    snapshots: Snapshots,
    data_dir: Arc<DataDir>,
    /// The revision of the last attempt.
    attempted: Revision,
}

impl Eraser {
    pub(super) fn new(store: Store, snapshots: Snapshots, data_dir: Arc<DataDir>) -> Self {
        // An unreadable record only causes one erasure more.
        Self { store, snapshots, attempted: data_dir.erased_before().unwrap_or_default(), data_dir }
    }
}

impl Task for Eraser {
    /// It rewrites the whole store.
    const STALL_TIMEOUT: Duration = Duration::from_hours(1);
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);

    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| erase_before(snapshot) > self.attempted).await
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let before = erase_before(&self.snapshots.borrow());
        self.attempted = before;
        erase(&self.store, &self.data_dir, before).await.map_err(|error| chain(&*error))?;
        tracing::info!(%before, "erased the store's earlier history from disk");
        Ok(Next::OnWork)
    }
}

fn erase_before(snapshot: &Snapshot) -> Revision {
    let before = state::cluster(snapshot)
        .and_then(|cluster| cluster.object.at(&["spec", "encryption", "eraseBefore"])?.as_u64());
    Revision(before.unwrap_or_default())
}

async fn erase(store: &Store, data_dir: &DataDir, before: Revision) -> Result<(), Box<dyn Error + Send + Sync>> {
    store.erase_history(before).await?;
    Ok(offload(|| data_dir.save_erased_before(before))?)
}
