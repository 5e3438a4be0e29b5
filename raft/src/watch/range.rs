//! Range watches, with filters, previous values and progress notifications.
//!
//! Invariant: a progress notification is never ahead of the delivered events, and never behind the
//! watch's start revision.

use std::{sync::Arc, time::Duration};

use quorate_proto::{
    kv::{
        txn::Revision,
        watch::{MIN_PROGRESS, WatchFrom, WatchSpec},
    },
    rpc::kv::is_user_range,
};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Cursor, Feed, SharedRevision, SharedUpdate, WatchError};
use crate::{
    mvcc,
    storage::{Engine, with_view},
    testing::mutants,
};

/// An item delivered by a range watch.
#[derive(Debug, Clone)]
pub enum RangeWatchEvent {
    /// The events of one revision that match the range and filters.
    Update(Arc<SharedUpdate>),
    /// All events through this revision have been delivered, so a watch can resume after it.
    Progress(Revision),
}

/// A watch on a key range. It can be resumed on any node after the last revision that it reported.
pub struct RangeWatch {
    cursor: Cursor,
    spec: WatchSpec,
    last_sent: Instant,
}

impl RangeWatch {
    pub(crate) fn new(
        feed: Arc<Feed>,
        engine: Arc<dyn Engine>,
        stopped: CancellationToken,
        spec: WatchSpec,
    ) -> Result<Self, WatchError> {
        let oldest = match spec.from {
            WatchFrom::After(after) if is_user_range(&spec.range) => {
                with_view(&*engine, |view| mvcc::oldest_update(view, after)).map_err(WatchError::Storage)?
            }
            WatchFrom::After(_) | WatchFrom::Now => None,
        };
        let from = oldest.as_ref().map_or(spec.from, |update| WatchFrom::After(update.revision));
        let mut cursor = Cursor::new(feed, engine, stopped, from, spec.previous.then(|| spec.clone()))?;
        if let Some(update) = oldest.filter(|update| !update.events.is_empty()) {
            cursor.delivered = Revision(update.revision.0 - 1);
            cursor.ready.push_back(Arc::new(SharedRevision::new(update)));
        }
        Ok(Self { cursor, spec, last_sent: Instant::now() })
    }

    /// Waits for the next update or progress notification.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    /// See [`WatchError`]. The watch is unusable after an error.
    pub async fn next(&mut self) -> Result<RangeWatchEvent, WatchError> {
        loop {
            let every = self.spec.progress_millis.map(|millis| Duration::from_millis(millis.max(MIN_PROGRESS)));
            let shared = match every {
                None => self.cursor.next().await?,
                Some(every) => match timeout_at(self.last_sent + every, self.cursor.next()).await {
                    Ok(shared) => shared?,
                    Err(_) => {
                        let reached = self.cursor.progress.borrow().revision >= self.cursor.delivered;
                        match reached {
                            true => return Ok(self.progress_event()),
                            false => {
                                self.last_sent = Instant::now();
                                continue;
                            }
                        }
                    }
                },
            };
            if let Some(update) = shared.matching(&self.spec) {
                self.last_sent = Instant::now();
                return Ok(RangeWatchEvent::Update(update));
            }
            // While catching up, the next revision is always ready, so the timeout above never
            // fires.
            if every.is_some_and(|every| self.last_sent.elapsed() >= every) {
                return Ok(self.progress_event());
            }
        }
    }

    /// Returns a progress notification and restarts its timer.
    fn progress_event(&mut self) -> RangeWatchEvent {
        self.last_sent = Instant::now();
        RangeWatchEvent::Progress(mutants::progress_revision(self.cursor.delivered))
    }

    /// Returns the last revision examined. All matching events through it have been delivered.
    #[must_use]
    pub const fn delivered(&self) -> Revision {
        self.cursor.delivered
    }
}
