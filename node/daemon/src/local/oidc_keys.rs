//! Keeps the identity provider's keys in the store current. Every member runs it, so that a token
//! with a new key works on the member that it reaches first.

use std::time::Duration;

use quorate_apiserver::Api;
use quorate_objects::{kinds::CONFIGMAPS, settings::NAMESPACE, snapshot::Snapshot};
use quorate_policy::security_settings::NAME;
use quorate_proto::{kv::txn::Revision, limits::backoff::Backoff};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError, wait_until};

/// Interval between fetches. A key that the provider withdraws stays valid for up to this long.
const INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The first and the longest delay after a failure. A provider that runs in the cluster starts later
/// than the member.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Fetches the keys periodically, after each change of the settings, and for a token with an unknown key.
pub(crate) struct KeyRefresh {
    pub(crate) api: Api,
    pub(crate) snapshots: Snapshots,
    /// The revision of the settings in the last pass.
    pub(crate) seen: Option<Revision>,
}

impl Task for KeyRefresh {
    const RETRY: Backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            () = self.api.provider_keys_requested() => Ok(()),
            changed = wait_until(&mut self.snapshots, |snapshot| settings_revision(snapshot) != self.seen) => changed,
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.seen = settings_revision(&self.snapshots.borrow());
        self.api.refresh_provider_keys().await.map_err(TaskError::new)?;
        Ok(Next::After(INTERVAL))
    }
}

fn settings_revision(snapshot: &Snapshot) -> Option<Revision> {
    snapshot.find(&CONFIGMAPS, Some(NAMESPACE), NAME).map(|stored| stored.modified)
}
