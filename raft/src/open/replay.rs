//! Log replay after a crash.
//!
//! The state on disk dates from the last flush or the last clean shutdown. Entries known to be
//! committed are replayed before the state is read. The remaining entries are applied once a leader
//! reports its commit index.
//!
//! Invariant: the resulting state is flushed and contains only committed entries.

use std::io;

use crate::{
    consensus::log_store::LogStore,
    mvcc::{ApplyBatch, ApplyCache, Meta},
    record,
    storage::{Engine, with_view},
};

/// Replays the log up to the last entry known to be committed, and returns the resulting state
/// metadata.
///
/// # Errors
/// Fails if required entries have been purged, or on an I/O error.
pub(crate) fn replay_committed(engine: &dyn Engine, log: &LogStore, mut meta: Meta) -> io::Result<Meta> {
    let found = log.loaded_state();
    let after = |id: Option<record::LogId>| id.map_or(0, |id| id.index + 1);
    let (mut next, end) = (after(meta.applied), after(found.committed));
    if after(found.purged) > next {
        return Err(record::corruption_error(format!(
            "gap between state and log: the state needs entry {next}, but the log starts after it"
        )));
    }
    if next < end {
        let mut cache = with_view(engine, |view| ApplyCache::load(view, &meta))?;
        while next < end {
            let entries = log.read_chunk(next, end)?;
            next = after(entries.last().map(|entry| entry.log_id.into()));
            let mut applied = with_view(engine, |view| {
                let mut applying = ApplyBatch::new(view, meta.clone()).with_cache(&cache);
                for entry in &entries {
                    applying.apply(&record::Entry::from(entry))?;
                }
                applying.finish()
            })?;
            cache.write(engine, &mut applied)?;
            meta = applied.meta.clone();
        }
        tracing::info!(revision = meta.revision.0, "replayed committed log entries");
    }
    engine.persist_state()?;
    Ok(meta)
}
