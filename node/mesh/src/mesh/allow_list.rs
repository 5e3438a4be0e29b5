//! Who is let in: whoever the agreed state names, and whom this node counts among the members besides.
//!
//! A node's copy of the agreed state may be behind. So a stranger is told how far it has come, at the end of the reason with which its connection is
//! closed: nobody is to take itself for removed because of somebody who knows less. And it is noted who that was, since others may know more of it.
//!
//! Invariant: whoever is let in besides is a member in every respect, and shows a certificate of this cluster like any other.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use arc_swap::ArcSwap;
use quinn::ConnectionError;
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use tokio::sync::Notify;

use crate::mesh::{Membership, connection::Close};

/// The most strangers that are noted until somebody asks for them.
const MAX_STRANGERS: usize = 64;

/// What stands before the revision in a reason.
const REVISION: &str = "; this is revision ";

/// Who is a member.
pub(crate) struct Members {
    named: Arc<dyn Membership>,
    /// The Raft group: whoever was deleted is in it until the others have agreed to go on without it.
    pub(crate) group: ArcSwap<BTreeSet<NodeId>>,
    /// Strangers for whom something speaks.
    pub(crate) guests: ArcSwap<BTreeSet<NodeId>>,
    revision: OnceLock<Box<dyn Fn() -> Revision + Send + Sync>>,
    strangers: Mutex<BTreeSet<NodeId>>,
    called: Notify,
}

impl Membership for Members {
    fn is_member(&self, node: NodeId) -> bool {
        self.named.is_member(node) || self.group.load().contains(&node) || self.guests.load().contains(&node)
    }
}

impl Members {
    /// Those whom the agreed state names, at first.
    pub(crate) fn new(named: Arc<dyn Membership>) -> Self {
        Self {
            named,
            group: ArcSwap::from_pointee(BTreeSet::new()),
            guests: ArcSwap::from_pointee(BTreeSet::new()),
            revision: OnceLock::new(),
            strangers: Mutex::default(),
            called: Notify::new(),
        }
    }

    /// Goes by a copy of the agreed state that has come as far as this says whenever it is asked.
    pub(crate) fn go_by(&self, revision: impl Fn() -> Revision + Send + Sync + 'static) {
        let is_first = self.revision.set(Box::new(revision)).is_ok();
        debug_assert!(is_first, "a node has one copy of the agreed state");
    }

    /// How far the copy has come that this node goes by; 0 if there is none yet.
    pub(crate) fn revision(&self) -> Revision {
        self.revision.get().map(|revision| revision()).unwrap_or_default()
    }

    /// Closes a connection with a node that is no member.
    pub(crate) fn refuse(&self, connection: &quinn::Connection) {
        let close = Close::NotMember;
        connection.close(close.code(), format!("{}{}", close.reason(), told_at(self.revision())).as_bytes());
    }

    /// A node of this cluster was refused that is no member.
    pub(crate) fn note(&self, stranger: NodeId) {
        let is_news = {
            let mut strangers = self.strangers();
            strangers.len() < MAX_STRANGERS && strangers.insert(stranger)
        };
        if is_news {
            self.called.notify_one();
        }
    }

    /// Waits until somebody was noted, and forgets who it was. Cancel-safe.
    pub(crate) async fn noted(&self) -> BTreeSet<NodeId> {
        loop {
            let strangers = std::mem::take(&mut *self.strangers());
            if !strangers.is_empty() {
                return strangers;
            }
            self.called.notified().await;
        }
    }

    fn strangers(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.strangers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is added to a reason by somebody who has come as far as this revision.
pub(crate) fn told_at(revision: Revision) -> String {
    if revision == Revision::default() { String::new() } else { format!("{REVISION}{revision}") }
}

/// How far the other side had come when it closed a connection because this node is no member there; 0 if it did not say.
pub(crate) fn told(error: &ConnectionError) -> Revision {
    let number = || {
        let ConnectionError::ApplicationClosed(close) = error else { return None };
        let (_, number) = std::str::from_utf8(&close.reason).ok()?.split_once(REVISION)?;
        number.split(';').next()?.parse::<u64>().ok()
    };
    Revision(number().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;

    #[test]
    fn whoever_is_refused_learns_how_far_the_other_has_come_if_that_says_so() {
        let told = |reason: String| {
            let close = ApplicationClose { error_code: Close::NotMember.code(), reason: reason.into() };
            told(&ConnectionError::ApplicationClosed(close)).0
        };
        let at = |revision| told_at(Revision(revision));
        assert_eq!(told(format!("the caller is no member{}", at(42))), 42);
        assert_eq!(told(format!("the cluster was recovered{}; this is epoch 7", at(42))), 42);
        assert_eq!(told(format!("the caller is no member{}", at(0))), 0);
        for reason in ["", "; this is epoch 7", "; this is revision ", "; this is revision -7"] {
            assert_eq!(told(reason.to_owned()), 0, "{reason}");
        }
        assert_eq!(super::told(&ConnectionError::TimedOut), Revision(0));
    }
}
