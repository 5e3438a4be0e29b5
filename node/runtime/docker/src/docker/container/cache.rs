//! Event-driven cache of this cluster's containers, which tracks the entries that need a refresh
//! (pure).
//!
//! The engine builds every list response from all of its containers. With a hundred containers
//! starting, each change would list all hundred. The runtime therefore queries only the containers
//! invalidated by an event or by a local operation.
//!
//! Events are missed while no stream is open, and the engine drops events for slow subscribers. A
//! full relist therefore happens whenever an event may have been missed, and also periodically.
//!
//! Invariant: a refresh reflects every event and operation that preceded its start. Overlapping
//! refreshes may finish in any order, and the one that started last wins.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::models::ContainerStateStatusEnum;
use quorate_runtime::{Container, RunState};
use tokio::time::Instant;

/// Maximum time between full relists.
const RELIST_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum number of containers queried by ID in one refresh.
const MAX_IDS_PER_REFRESH: usize = 100;

/// The exit code of a container whose main process got `SIGKILL`.
const KILLED_EXIT_CODE: i32 = 137;

/// Cached information about a container.
#[derive(Debug)]
pub(crate) struct CacheEntry {
    /// The engine state for which this entry is valid. `None` forces a refresh in any state.
    pub(crate) state: Option<ContainerStateStatusEnum>,
    /// Whether the state comes only from the list, which can lag behind events. Such an entry is
    /// queried on every refresh.
    pub(crate) from_list_only: bool,
    /// Path of the container's log.
    pub(crate) log: Option<PathBuf>,
    /// `None` if the container belongs to no pod.
    pub(crate) container: Option<Container>,
}

/// A cache entry with its validity information.
#[derive(Debug, Default)]
struct Row {
    /// `None` if no refresh has found the container.
    entry: Option<CacheEntry>,
    /// Sequence number at which the entry was last confirmed.
    confirmed: u64,
    /// Sequence number at which the container was last invalidated.
    changed: u64,
    /// Whether the engine has sent an `oom` event for the container.
    ran_out_of_memory: bool,
}

impl Row {
    /// Returns the pod container.
    fn container(&self) -> Option<Container> {
        let mut container = self.entry.as_ref()?.container.clone()?;
        if let RunState::Exited { code: KILLED_EXIT_CODE, out_of_memory, .. } = &mut container.state {
            // The engine sets its own flag only if it learns of the shortage before it learns of the exit.
            *out_of_memory |= self.ran_out_of_memory;
        }
        Some(container)
    }

    /// Returns the entry if it is still valid.
    fn valid_entry(&self) -> Option<&CacheEntry> {
        let is_valid =
            |entry: &&CacheEntry| entry.state.is_some() && !entry.from_list_only && self.changed < self.confirmed;
        self.entry.as_ref().filter(is_valid)
    }

    /// Returns whether the entry is valid given the listed state. For a container that never ran,
    /// the state alone decides.
    fn is_valid_for(&self, state: Option<ContainerStateStatusEnum>) -> bool {
        let is_known = state.is_some() && self.entry.as_ref().is_some_and(|entry| entry.state == state);
        is_known && (self.changed < self.confirmed || state == Some(ContainerStateStatusEnum::CREATED))
    }
}

/// A point in time, as a sequence number and a clock reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    sequence: u64,
    at: Instant,
}

/// A refresh in progress.
#[derive(Debug)]
pub(crate) struct Refresh {
    began: Observation,
    /// The container IDs to query, or `None` for all.
    pub(crate) only: Option<BTreeSet<String>>,
}

/// The cache of this cluster's containers.
#[derive(Debug, Default)]
pub(crate) struct ContainerCache {
    /// Logical clock, incremented by every operation.
    sequence: u64,
    /// Keyed by container ID.
    rows: BTreeMap<String, Row>,
    /// Start of the last full relist.
    last_relist: Option<Observation>,
    /// Starting sequence number of the newest finished refresh.
    newest: u64,
    /// The last sequence number at which an event may have been missed.
    missed: u64,
    /// Whether an event stream is delivering events.
    events_connected: bool,
}

impl ContainerCache {
    /// Advances the logical clock and returns the current point in time.
    pub(crate) fn tick(&mut self, now: Instant) -> Observation {
        self.sequence += 1;
        Observation { sequence: self.sequence, at: now }
    }

    /// Returns whether the event stream can be trusted to have reported every change since `then`.
    pub(crate) fn events_complete_since(&self, then: Observation, now: Instant) -> bool {
        self.events_connected && then.sequence > self.missed && now.duration_since(then.at) < RELIST_INTERVAL
    }

    /// Starts a refresh of the containers whose entries may be stale.
    pub(crate) fn begin_refresh(&mut self, now: Instant) -> Refresh {
        let uncertain = self.rows.iter().filter(|(_, row)| row.valid_entry().is_none());
        let only: BTreeSet<String> = uncertain.map(|(id, _)| id.clone()).collect();
        let is_incremental = self.last_relist.is_some_and(|all| self.events_complete_since(all, now))
            && only.len() <= MAX_IDS_PER_REFRESH;
        Refresh { began: self.tick(now), only: is_incremental.then_some(only) }
    }

    /// Confirms an entry against its listed state. Returns `false` if the container must be
    /// inspected.
    pub(crate) fn confirm(&mut self, refresh: &Refresh, id: &str, state: Option<ContainerStateStatusEnum>) -> bool {
        let Some(row) = self.rows.get_mut(id).filter(|row| row.is_valid_for(state)) else { return false };
        row.confirmed = row.confirmed.max(refresh.began.sequence);
        true
    }

    /// Stores a refresh's result for one container. It is kept even if the refresh fails on
    /// another.
    pub(crate) fn store(&mut self, refresh: &Refresh, id: &str, entry: CacheEntry) {
        let began = refresh.began.sequence;
        if self.newest > began {
            // A later refresh has finished and may have found the container gone.
            return;
        }
        let row = self.rows.entry(id.to_owned()).or_default();
        if row.confirmed <= began {
            (row.entry, row.confirmed) = (Some(entry), began);
        }
    }

    /// Finishes a refresh and drops the containers that it queried but did not find.
    pub(crate) fn finish_refresh(&mut self, refresh: &Refresh) {
        let began = refresh.began.sequence;
        if self.newest > began {
            // A later refresh already covered all of these containers.
            return;
        }
        self.newest = began;
        if refresh.only.is_none() {
            self.last_relist = Some(refresh.began);
        }
        self.rows.retain(|id, row| {
            let is_gone = row.confirmed < began && refresh.only.as_ref().is_none_or(|only| only.contains(id));
            if is_gone {
                row.entry = None;
            }
            // The container may have been created after the refresh began.
            !is_gone || row.changed > began
        });
    }

    /// Stores an entry obtained outside a refresh and invalidates it, because the container may be
    /// gone by now.
    pub(crate) fn store_out_of_band(&mut self, id: &str, entry: CacheEntry) {
        self.sequence += 1;
        let row = self.rows.entry(id.to_owned()).or_default();
        row.entry = Some(entry);
        row.confirmed = self.sequence;
        self.invalidate(id);
    }

    /// Marks a container as possibly changed.
    pub(crate) fn invalidate(&mut self, id: &str) {
        self.sequence += 1;
        self.rows.entry(id.to_owned()).or_default().changed = self.sequence;
    }

    /// Records an `oom` event, which may arrive after the container's exit.
    pub(crate) fn on_out_of_memory(&mut self, id: &str) {
        self.rows.entry(id.to_owned()).or_default().ran_out_of_memory = true;
    }

    /// Records that an event may have been missed, which forces a full relist.
    pub(crate) fn require_relist(&mut self) {
        self.sequence += 1;
        self.missed = self.sequence;
    }

    /// Invalidates every container after a period without an event stream.
    pub(crate) fn invalidate_all(&mut self) {
        self.require_relist();
        for row in self.rows.values_mut() {
            row.changed = self.sequence;
        }
    }

    /// Records an event. A stream is known to be complete only from its first event onwards.
    pub(crate) fn on_event(&mut self) {
        if !mem::replace(&mut self.events_connected, true) {
            self.require_relist();
        }
    }

    /// Records the end of an event stream. If another is open, its next event marks the cache as
    /// connected again.
    pub(crate) fn on_stream_end(&mut self) {
        self.events_connected = false;
    }

    /// Returns the cached pod containers.
    pub(crate) fn containers(&self) -> Vec<Container> {
        self.rows.values().filter_map(Row::container).collect()
    }

    /// Returns the cached pod containers, each with the path of its log if that is known.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (&Container, Option<&Path>)> {
        let entries = self.rows.values().filter_map(|row| row.entry.as_ref());
        entries.filter_map(|entry| Some((entry.container.as_ref()?, entry.log.as_deref())))
    }

    /// Returns whether any pod is known to have an address in the pod network.
    pub(crate) fn has_address(&self) -> bool {
        let address = |row: &Row| row.valid_entry()?.container.as_ref()?.address;
        self.events_connected && self.rows.values().any(|row| address(row).is_some())
    }

    /// Returns the path of a container's log.
    pub(crate) fn log_path(&self, id: &str) -> Option<&Path> {
        self.rows.get(id)?.entry.as_ref()?.log.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::clock::Timestamp;
    use quorate_runtime::{Limits, PodRef, Role};

    use super::*;

    const RUNNING: Option<ContainerStateStatusEnum> = Some(ContainerStateStatusEnum::RUNNING);

    /// Returns the entry of a running container. `how` is stored as its image to identify the
    /// refresh.
    fn running_entry(id: &str, how: &str) -> CacheEntry {
        let container = Container {
            id: id.to_owned(),
            node: "n1".into(),
            pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() },
            role: Role::Sandbox,
            attempt: 0,
            grace: Duration::ZERO,
            image: how.to_owned(),
            image_id: String::new(),
            limits: Limits::default(),
            devices: vec![],
            address: None,
            state: RunState::Created,
        };
        CacheEntry { state: RUNNING, from_list_only: false, log: None, container: Some(container) }
    }

    /// Finishes a refresh that found these containers.
    fn finish(cache: &mut ContainerCache, refresh: &Refresh, ids: &[&str], how: &str) {
        for id in ids {
            cache.store(refresh, id, running_entry(id, how));
        }
        cache.finish_refresh(refresh);
    }

    /// Returns a fully listed cache of these containers with a connected event stream.
    fn synced_cache(ids: &[&str], now: Instant) -> ContainerCache {
        let mut cache = ContainerCache::default();
        cache.on_event();
        let refresh = cache.begin_refresh(now);
        finish(&mut cache, &refresh, ids, "first");
        cache
    }

    fn summaries(cache: &ContainerCache) -> Vec<String> {
        cache.containers().into_iter().map(|container| format!("{} {}", container.id, container.image)).collect()
    }

    /// Returns the IDs that the next refresh queries, or `None` for all.
    fn next_refresh(cache: &mut ContainerCache, now: Instant) -> Option<Vec<String>> {
        cache.begin_refresh(now).only.map(|ids| ids.into_iter().collect())
    }

    #[test]
    fn refresh_is_incremental_while_events_are_complete() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        assert_eq!(next_refresh(&mut cache, now), Some(vec![]));
        cache.invalidate("b");
        cache.invalidate("c");
        assert_eq!(next_refresh(&mut cache, now), Some(vec!["b".to_owned(), "c".to_owned()]));
        assert_eq!(next_refresh(&mut cache, now + RELIST_INTERVAL), None);
        cache.on_stream_end();
        assert_eq!(next_refresh(&mut cache, now), None, "a closed event stream should force a relist");
        cache.on_event();
        assert_eq!(next_refresh(&mut cache, now), None, "a reopened event stream should force a relist");
    }

    #[test]
    fn oom_event_after_the_exit_marks_only_a_killed_container() {
        let exited = |code, out_of_memory| RunState::Exited {
            started: Timestamp::UNIX_EPOCH,
            finished: Timestamp::UNIX_EPOCH,
            code,
            out_of_memory,
            message: String::new(),
            termination_message: String::new(),
        };
        for (code, expected) in [(137, true), (1, false)] {
            let mut cache = ContainerCache::default();
            let mut entry = running_entry("a", "exited");
            entry.container.as_mut().unwrap().state = exited(code, false);
            cache.store_out_of_band("a", entry);
            assert_eq!(cache.containers()[0].state, exited(code, false));
            cache.on_out_of_memory("a");
            assert_eq!(cache.containers()[0].state, exited(code, expected));
        }
    }

    #[test]
    fn change_during_refresh_invalidates_entry_again() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        cache.invalidate("a");
        let refresh = cache.begin_refresh(now);
        cache.invalidate("a");
        finish(&mut cache, &refresh, &["a"], "second");
        assert_eq!(summaries(&cache), ["a second", "b first"]);
        let refresh = cache.begin_refresh(now);
        assert_eq!(refresh.only, Some(BTreeSet::from(["a".to_owned()])));
        assert!(!cache.confirm(&refresh, "a", RUNNING), "the container may have restarted");
    }

    #[test]
    fn latest_overlapping_refresh_wins() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        cache.invalidate("a");
        let early = cache.begin_refresh(now);
        cache.invalidate("a");
        let late = cache.begin_refresh(now);
        finish(&mut cache, &late, &[], "third");
        finish(&mut cache, &early, &["a"], "second");
        assert_eq!(summaries(&cache), ["b first"], "an older refresh should not restore a removed container");
    }

    #[test]
    fn container_created_during_relist_is_queried_next() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a"], now);
        let refresh = cache.begin_refresh(now + RELIST_INTERVAL);
        cache.invalidate("b");
        finish(&mut cache, &refresh, &["a"], "second");
        assert_eq!(next_refresh(&mut cache, now + RELIST_INTERVAL), Some(vec!["b".to_owned()]));
    }

    #[test]
    fn out_of_band_entry_wins_over_earlier_refresh() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a"], now);
        cache.invalidate("a");
        let refresh = cache.begin_refresh(now);
        cache.store_out_of_band("a", running_entry("a", "learnt"));
        finish(&mut cache, &refresh, &["a"], "second");
        assert_eq!(summaries(&cache), ["a learnt"]);
    }

    #[test]
    fn partial_results_of_failed_refresh_are_kept() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        cache.invalidate("a");
        cache.invalidate("b");
        let refresh = cache.begin_refresh(now);
        cache.store(&refresh, "a", running_entry("a", "second"));
        assert_eq!(
            next_refresh(&mut cache, now),
            Some(vec!["b".to_owned()]),
            "each hung container should be waited for only once"
        );
    }

    #[test]
    fn unready_sandbox_is_queried_on_every_refresh() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        cache.invalidate("a");
        for _ in 0..2 {
            let refresh = cache.begin_refresh(now);
            assert_eq!(refresh.only, Some(BTreeSet::from(["a".to_owned()])));
            assert!(!cache.confirm(&refresh, "a", RUNNING));
            cache.store(&refresh, "a", CacheEntry { state: None, ..running_entry("a", "unready") });
            cache.finish_refresh(&refresh);
        }
    }

    #[test]
    fn list_only_entry_is_inspected_when_state_changes() {
        let now = Instant::now();
        let mut cache = synced_cache(&["a", "b"], now);
        cache.invalidate("a");
        let refresh = cache.begin_refresh(now);
        cache.store(&refresh, "a", CacheEntry { from_list_only: true, ..running_entry("a", "listed") });
        cache.finish_refresh(&refresh);
        let refresh = cache.begin_refresh(now);
        assert_eq!(refresh.only, Some(BTreeSet::from(["a".to_owned()])));
        let is_known =
            [RUNNING, Some(ContainerStateStatusEnum::EXITED)].map(|state| cache.confirm(&refresh, "a", state));
        assert_eq!(is_known, [true, false]);
    }
}
