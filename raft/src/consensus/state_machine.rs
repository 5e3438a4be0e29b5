//! The state machine as openraft drives it: applies entries in batches, and installs snapshots.
//!
//! Invariant: an answer is sent, and a change shown to watches, only after the batch it belongs to was applied; and that only after the
//! entries it comes from were durable. What survives a crash is then never ahead of its log.

use std::{io, sync::Arc};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};

use crate::{
    consensus::{
        log_store::Synced,
        type_config::{self, Entry, Payload, Reply, Snapshot, SnapshotMeta, TypeConfig},
    },
    mvcc::{self, Applied, Applying, Cache, Count, Meta, Present},
    record,
    snapshot::{
        self,
        builder::{Image, Images},
    },
    storage::{Batch, Engine, Row, View, columns::Column, format, look, look_if_asked},
    testing::mutants::{self, Mutant},
    watch::{Feed, Progress},
};

/// Entries are applied in batches of at most so many bytes, and so many entries.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_ENTRIES: usize = 512;

/// So many entries are first tried without a look at the engine. Of more, one is likely to need it, and all that was done before is done again.
const FEW: usize = 16;

/// The state machine.
pub(crate) struct State {
    engine: Arc<dyn Engine>,
    images: Images,
    feed: Arc<Feed>,
    synced: Synced,
    meta: Meta,
    /// What of the state is in memory; read when the first entries are applied.
    cache: Option<Cache>,
    /// The part of that which whoever reads uses, too.
    present: Arc<Present>,
}

impl State {
    pub(crate) fn new(engine: Arc<dyn Engine>, images: Images, feed: Arc<Feed>, synced: Synced, meta: Meta) -> Self {
        let present = Arc::new(Present::new(meta.revision));
        Self { engine, images, feed, synced, meta, cache: None, present }
    }

    /// What is known of the present of keys.
    pub(crate) fn present(&self) -> Arc<Present> {
        Arc::clone(&self.present)
    }

    async fn commit(&mut self, entries: Vec<(Entry, Option<ApplyResponder<TypeConfig>>)>) -> io::Result<()> {
        let records: Vec<record::Entry> = entries.iter().map(|(entry, _)| record::Entry::from(entry)).collect();
        if let Some(last) = records.last().filter(|_| !mutants::is(Mutant::StateAheadOfLog)) {
            // They may be committed by others, and be read from memory, while the disk of this node is still busy with those before.
            self.synced.wait(last.id.index).await?;
        }
        let mut cache = match self.cache.take() {
            Some(cache) => cache,
            None => look(&*self.engine, |view| Cache::load(view, &self.meta))?.sharing(self.present()),
        };
        let previous = self.feed.wants_previous();
        let apply = |view: &dyn View| -> io::Result<(Applied, Vec<_>)> {
            let mut applying = Applying::new(view, self.meta.clone()).with(&cache).with_previous(previous);
            let replies = records.iter().map(|entry| applying.apply(entry)).collect::<io::Result<_>>()?;
            Ok((applying.finish()?, replies))
        };
        let engine = &*self.engine;
        let (mut applied, replies) =
            if records.len() <= FEW { look_if_asked(engine, apply)? } else { look(engine, apply)? };
        if mutants::is(Mutant::AppliedOutsideBatch) {
            let mut early = Batch::default();
            applied.meta.store(&mut early)?;
            self.engine.apply(early)?;
        }
        // Before it is told: whoever waits for that looks there first, and must not find what was before.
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

/// How far a state has come.
pub(crate) fn progress(meta: &Meta) -> Progress {
    let Meta { applied, revision, hash, compacted, .. } = *meta;
    Progress { applied, revision, hash, compacted, answered: meta.answers.end }
}

impl RaftStateMachine<TypeConfig> for State {
    type SnapshotData = Image;
    type SnapshotBuilder = Images;

    async fn applied_state(&mut self) -> io::Result<(Option<type_config::LogId>, type_config::StoredMembership)> {
        Ok((self.meta.applied.map(type_config::LogId::from), self.meta.membership.clone().restore()?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut gathered = Vec::new();
        let mut size = 0;
        while let Some(entry) = entries.next().await {
            let entry = entry?;
            if let Payload::Normal(command) = &entry.0.payload {
                size += command.0.len();
            }
            gathered.push(entry);
            if size >= BATCH_BYTES || gathered.len() >= BATCH_ENTRIES {
                self.commit(std::mem::take(&mut gathered)).await?;
                size = 0;
            }
        }
        if gathered.is_empty() { Ok(()) } else { self.commit(gathered).await }
    }

    async fn get_snapshot_builder(&mut self) -> Images {
        self.images.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: Image) -> io::Result<()> {
        let (header, rows) = image.file().await?.read()?;
        if header.last.map(type_config::LogId::from) != meta.last_log_id {
            return Err(record::damaged("a snapshot of another entry than it was announced as".to_owned()));
        }
        let mut batch = Batch::default();
        let left = |key: &[u8]| key == format::ROW || key == b"membership" && mutants::is(Mutant::MembershipKept);
        for (key, value) in header.meta.into_iter().filter(|(key, _)| !left(key)) {
            batch.put(Column::StateMeta, key, value);
        }
        // Entries that contradict the snapshot were cut off before: on the disk, too, or it would have both after a crash.
        self.synced.cut().await?;
        let engine = Arc::clone(&self.engine);
        let mut installed = self.images.installed().await;
        *installed += 1;
        self.present.replaced(None);
        let install = move || -> io::Result<Option<u64>> {
            let mut count = Count::default();
            let counted = |row: io::Result<Row>| {
                let row = row.and_then(|row| count.row(&row).map(|()| row));
                // Damage in the file is none of the state that it is to replace, which is there until the last row has come.
                row.map_err(io::Error::other)
            };
            engine.replace(&mut rows.filter(snapshot::is_kept).map(counted), batch)?;
            Ok(count.keys())
        };
        let keys = self.images.wait(install).await?;
        let (meta, leases) = look(&*self.engine, |view| Ok((Meta::load(view)?, mvcc::leases(view)?)))?;
        self.images.note(&meta);
        // The next batch writes it down.
        self.meta = Meta { keys, ..meta };
        self.cache = None;
        self.present.replaced(Some(self.meta.revision));
        self.feed.reset(progress(&self.meta), leases.into_iter().collect());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.images.current()
    }
}
