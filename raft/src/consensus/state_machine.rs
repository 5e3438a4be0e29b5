//! Raft state machine for openraft: applies entries in batches and installs snapshots.
//!
//! Invariant: responses and watch events are sent only after their batch is applied, and a batch is
//! applied only after its entries are durable in the log. The state that survives a crash is
//! therefore never ahead of its log.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};

use crate::{
    consensus::{
        log_store::SyncWaiter,
        snapshot_builder::{LazySnapshot, SnapshotBuilder},
        type_config::{self, Entry, Payload, Reply, Snapshot, SnapshotMeta, TypeConfig},
    },
    mvcc::{self, ApplyBatch, ApplyCache, ApplyResult, KeyCache, KeyCounter, Meta},
    record, snapshot,
    storage::{Batch, Engine, Row, View, columns::Column, format, with_lazy_view, with_view},
    testing::mutants::{self, Mutant},
    watch::{Feed, Progress},
};

/// Limits on the bytes and entries in one apply batch.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ENTRIES: usize = 512;

/// Batches up to this size are first tried without opening an engine view. A larger batch is likely
/// to need one, and would then have to be applied again from the start.
const SMALL_BATCH: usize = 16;

/// The state machine.
pub(crate) struct StateMachine {
    engine: Arc<dyn Engine>,
    snapshot_builder: SnapshotBuilder,
    feed: Arc<Feed>,
    synced: SyncWaiter,
    meta: Meta,
    /// In-memory cache of the state, loaded when the first entries are applied.
    cache: Option<ApplyCache>,
    /// The part of the cache that is shared with readers.
    key_cache: Arc<KeyCache>,
}

impl StateMachine {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        snapshot_builder: SnapshotBuilder,
        feed: Arc<Feed>,
        synced: SyncWaiter,
        meta: Meta,
    ) -> Self {
        let key_cache = Arc::new(KeyCache::new(meta.revision));
        Self { engine, snapshot_builder, feed, synced, meta, cache: None, key_cache }
    }

    /// Returns the shared cache of current key values.
    pub(crate) fn key_cache(&self) -> Arc<KeyCache> {
        Arc::clone(&self.key_cache)
    }

    async fn apply_batch(&mut self, entries: Vec<(Entry, Option<ApplyResponder<TypeConfig>>)>) -> io::Result<()> {
        let records: Vec<record::Entry> = entries.iter().map(|(entry, _)| record::Entry::from(entry)).collect();
        if let Some(last) = records.last().filter(|_| !mutants::is(Mutant::StateAheadOfLog)) {
            // Other nodes may have committed these entries, which are then read from memory while
            // this node's disk is still syncing earlier ones.
            self.synced.wait(last.id.index).await?;
        }
        let mut cache = match self.cache.take() {
            Some(cache) => cache,
            None => {
                with_view(&*self.engine, |view| ApplyCache::load(view, &self.meta))?.with_key_cache(self.key_cache())
            }
        };
        let previous = self.feed.wants_previous();
        let apply = |view: &dyn View| -> io::Result<(ApplyResult, Vec<_>)> {
            let mut applying = ApplyBatch::new(view, self.meta.clone()).with_cache(&cache).with_previous(previous);
            let replies = records.iter().map(|entry| applying.apply(entry)).collect::<io::Result<_>>()?;
            Ok((applying.finish()?, replies))
        };
        let engine = &*self.engine;
        let (mut applied, replies) =
            if records.len() <= SMALL_BATCH { with_lazy_view(engine, apply)? } else { with_view(engine, apply)? };
        if mutants::is(Mutant::AppliedOutsideBatch) {
            let mut early = Batch::default();
            applied.meta.store(&mut early)?;
            self.engine.apply(early)?;
        }
        // Update the cache before publishing. Readers that are waiting for this revision check the
        // cache first and must not see old values.
        cache.write(&*self.engine, &mut applied)?;
        self.meta = applied.meta.clone();
        self.cache = Some(cache);
        self.feed.publish(applied, progress(&self.meta));
        for ((_, responder), reply) in entries.into_iter().zip(replies) {
            if let Some(responder) = responder {
                responder.send(Reply(reply));
            }
        }
        Ok(())
    }
}

/// Returns the progress recorded in the state's metadata.
pub(crate) fn progress(meta: &Meta) -> Progress {
    let Meta { applied, revision, hash, compacted, .. } = *meta;
    Progress { applied, revision, hash, compacted, completed_requests: meta.outcomes.end }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = LazySnapshot;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<type_config::LogId>, type_config::StoredMembership)> {
        Ok((self.meta.applied.map(type_config::LogId::from), self.meta.membership.clone().into_openraft()?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut pending = Vec::new();
        let mut size = 0;
        while let Some(entry) = entries.next().await {
            let entry = entry?;
            if let Payload::Normal(command) = &entry.0.payload {
                size += command.0.len();
            }
            pending.push(entry);
            if size >= BATCH_BYTES || pending.len() >= BATCH_ENTRIES {
                self.apply_batch(std::mem::take(&mut pending)).await?;
                size = 0;
            }
        }
        if pending.is_empty() { Ok(()) } else { self.apply_batch(pending).await }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.snapshot_builder.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: LazySnapshot) -> io::Result<()> {
        let (header, rows) = image.file().await?.read()?;
        if header.last.map(type_config::LogId::from) != meta.last_log_id {
            return Err(record::corruption_error("snapshot does not end at the announced log entry".to_owned()));
        }
        let mut batch = Batch::default();
        let is_skipped = |key: &[u8]| key == format::ROW || key == b"membership" && mutants::is(Mutant::MembershipKept);
        for (key, value) in header.meta.into_iter().filter(|(key, _)| !is_skipped(key)) {
            batch.put(Column::StateMeta, key, value);
        }
        // Conflicting entries were already truncated. Wait until that is durable, or a crash could
        // leave both them and the snapshot.
        self.synced.wait_for_truncation().await?;
        let engine = Arc::clone(&self.engine);
        let mut installed = self.snapshot_builder.installed().await;
        *installed += 1;
        self.key_cache.reset(None);
        let install = move || -> io::Result<u64> {
            let mut count = KeyCounter::default();
            let counted = |row: io::Result<Row>| {
                let row = row.and_then(|row| count.add_row(&row).map(|()| row));
                // A corrupt snapshot file must not be reported as a corrupt store. The old state
                // stays in place until the last row has been read.
                row.map_err(io::Error::other)
            };
            engine.replace(&mut rows.filter(snapshot::should_install).map(counted), batch)?;
            Ok(count.keys())
        };
        let keys = self.snapshot_builder.run_blocking(install).await?;
        let (meta, leases) = with_view(&*self.engine, |view| Ok((Meta::load(view)?, mvcc::leases(view)?)))?;
        self.snapshot_builder.record_persisted(&meta);
        // The next batch persists the key count.
        self.meta = Meta { keys: Some(keys), ..meta };
        self.cache = None;
        self.key_cache.reset(Some(self.meta.revision));
        self.feed.reset(progress(&self.meta), leases.into_iter().collect());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshot_builder.current()
    }
}
