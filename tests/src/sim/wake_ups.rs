//! The check for missed wake-ups: in a settled cluster, an unrelated write changes nothing.
//!
//! A task that does not watch one of its inputs catches up with the next write of any kind, so a busy
//! cluster hides the mistake.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::kinds::CONFIGMAPS;
use serde_json::json;
use tokio::time::Instant;

use super::Sim;

/// Time without a write after which the check runs. Timers last whole seconds, so with the fraction,
/// none that the last write has started expires during the [`REACTION_TIME`].
const QUIET_PERIOD: Duration = Duration::from_millis(7300);
/// Time after which a cluster that has not become quiet is left unchecked.
const QUIET_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time within which a change is attributed to the write.
const REACTION_TIME: Duration = Duration::from_millis(250);
/// The name of the ConfigMap that nothing refers to.
const UNRELATED: &str = "unrelated-write";

impl Sim {
    /// Checks that an unrelated write changes no object and no container. It advances time and
    /// writes, so it must be the last step of a run. A cluster with a network fault is not checked.
    ///
    /// # Panics
    /// If the write fails or has an effect.
    pub(super) async fn check_wake_ups(&mut self) {
        if self.world.network.is_faulty() || !self.becomes_quiet().await {
            return;
        }
        let Some(leader) = self.leader() else { return };
        self.via(&leader);
        let (before, containers) = (self.snapshot(), self.container_names().await);
        let metadata = json!({"name": UNRELATED, "namespace": "kube-system"});
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        self.apply(map).await.expect("the unrelated write failed");
        self.advance(REACTION_TIME).await;

        let after = self.snapshot();
        let mut effects = Vec::new();
        for change in after.changes_since(&before) {
            let is_write = change.before.map(|stored| stored.modified) != change.after.map(|stored| stored.modified);
            let is_own = CONFIGMAPS.matches_key(change.key) && change.key.name() == UNRELATED;
            if is_write && !is_own {
                effects.push(change.key.to_string());
            }
        }
        effects.extend(containers.symmetric_difference(&self.container_names().await).cloned());
        assert!(
            effects.is_empty(),
            "a wake-up was missed, because an unrelated write changed:\n{}",
            effects.join("\n")
        );
    }

    /// Advances time until all hosts have stayed at one revision for the [`QUIET_PERIOD`].
    async fn becomes_quiet(&self) -> bool {
        let deadline = Instant::now() + QUIET_TIMEOUT;
        let (mut revision, mut since) = (self.common_revision(), Instant::now());
        while Instant::now() < deadline {
            self.advance(POLL_INTERVAL).await;
            let current = self.common_revision();
            if current.is_none() || current != revision {
                (revision, since) = (current, Instant::now());
            } else if since.elapsed() >= QUIET_PERIOD {
                return true;
            }
        }
        false
    }

    async fn container_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for host in self.alive() {
            for container in host.containers().await {
                names.insert(format!("container {} of pod {} on {}", container.id, container.pod.name, host.name()));
            }
        }
        names
    }
}
