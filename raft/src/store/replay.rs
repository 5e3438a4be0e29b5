//! Applies what a crash took from the state again, from the log.
//!
//! A state on the disk is as old as the last time it was settled, or as the last process that ended in good order. What is known to be
//! committed is applied before anybody looks at the state; the rest is, once a leader says how far it counts.
//!
//! Invariant: the state that comes out is settled, and has nothing but committed entries.

use std::io;

use crate::{
    consensus::log_store::Log,
    mvcc::{Applying, Cache, Meta},
    record,
    storage::{Engine, look},
};

/// Brings a state to where the log is known to be committed. What the state then knows about itself.
///
/// # Errors
/// If entries between the two are gone, or anything cannot be read or written.
pub(crate) fn redo(engine: &dyn Engine, log: &Log, mut meta: Meta) -> io::Result<Meta> {
    let found = log.found();
    let after = |id: Option<record::LogId>| id.map_or(0, |id| id.index + 1);
    let (mut next, end) = (after(meta.applied), after(found.committed));
    if after(found.purged) > next {
        return Err(record::damaged(format!("the state ends before entry {next}, and the log begins after that")));
    }
    if next < end {
        let mut cache = look(engine, |view| Cache::load(view, &meta))?;
        while next < end {
            let entries = log.piece(next, end)?;
            next = after(entries.last().map(|entry| entry.log_id.into()));
            let mut applied = look(engine, |view| {
                let mut applying = Applying::new(view, meta.clone()).with(&cache);
                for entry in &entries {
                    applying.apply(&record::Entry::from(entry))?;
                }
                applying.finish()
            })?;
            cache.write(engine, &mut applied)?;
            meta = applied.meta.clone();
        }
        tracing::info!(revision = meta.revision.0, "the state was brought to where the log is committed");
    }
    engine.settle()?;
    Ok(meta)
}
