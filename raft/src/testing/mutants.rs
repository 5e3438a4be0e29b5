//! Mutation testing: known store bugs that can be enabled one at a time.
//!
//! Each mutant is injected next to the correct code that it breaks. The simulation must detect
//! every one of them, or a passing run proves nothing.
//!
//! Mutants are compiled in only with the `mutants` feature, which only the simulation tests enable.
//! They are selected at run time, so one build of this crate and its dependents covers all of them.
//!
//! Invariant: no mutant is active unless it was selected, and none can be active without the
//! feature.

use quorate_proto::kv::txn::Revision;

/// A known bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// Writes are acknowledged before they are durable.
    AcknowledgedUnsynced = 1,
    /// The applied index is written before the changes that it covers.
    AppliedOutsideBatch,
    /// The state machine applies entries that may not be in the log yet.
    StateAheadOfLog,
    /// Truncated log entries remain on disk.
    TruncationForgotten,
    /// Linearizable reads are served from local state without consulting the leader.
    StaleRead,
    /// Reads do not wait for the local state to reach the read index.
    ReadTooSoon,
    /// A retried request is executed again.
    RequestForgotten,
    /// A request with an unknown outcome is reported as not applied.
    UnknownSaidNotDone,
    /// A resumed watch repeats the last event that it delivered.
    DuplicateEvent,
    /// A watch that catches up from history misses deletions.
    DeletionUnwatched,
    /// A watch that starts at a future revision receives earlier events.
    EventsEarly,
    /// A watch does not notice that a snapshot replaced the state.
    GapAfterSnapshot,
    /// A Raft snapshot omits a column family.
    SnapshotForgetsHistory,
    /// A watch that starts at a compacted revision silently skips to the oldest retained one.
    CompactionUnsaid,
    /// A re-elected leader reuses the lease deadlines of its previous term.
    LeaseRemembered,
    /// A restarted node forgets its vote.
    VoteForgotten,
    /// A node votes for a candidate whose log is behind its own.
    VoteForShorterLog,
    /// A node votes only for itself, as if every other log were behind its own.
    VoteWithheld,
    /// A node participates in the Raft group after its disk was rolled back to an older copy.
    OlderCopyTrusted,
    /// A node that starts from a compacted state sets its revision one too low.
    RevisionLowered,
    /// A watch that falls behind the in-memory buffer waits forever.
    WatchStarves,
    /// A watch that falls behind the in-memory buffer receives the entire history again.
    WatchGoesBack,
    /// A progress notification reports a future revision.
    ProgressAhead,
    /// A progress notification reports a revision far behind the delivered events.
    ProgressBack,
    /// Lease expiry uses a wall clock that has been set an hour ahead.
    LeaseByWallClock,
    /// A keep-alive adds the full TTL to the lease's remaining time.
    LeaseProlonged,
    /// A new leader treats leases that it does not track as expired and deletes their keys on all
    /// nodes.
    AbsentDeleted,
    /// A follower treats received entries as committed, whether or not a quorum has them.
    CommittedTooSoon,
    /// A node that installs a snapshot retains its previous membership.
    MembershipKept,
    /// A write does not increment the key's version.
    WriteUncounted,
    /// The compaction error of a watch reports a revision later than the oldest one available.
    CompactionOverstated,
    /// A transaction does not return the previous values.
    PreviousForgotten,
}

impl Mutant {
    /// All mutants.
    pub const ALL: [Self; 32] = [
        Self::AcknowledgedUnsynced,
        Self::AppliedOutsideBatch,
        Self::StateAheadOfLog,
        Self::TruncationForgotten,
        Self::StaleRead,
        Self::ReadTooSoon,
        Self::RequestForgotten,
        Self::UnknownSaidNotDone,
        Self::DuplicateEvent,
        Self::DeletionUnwatched,
        Self::EventsEarly,
        Self::GapAfterSnapshot,
        Self::SnapshotForgetsHistory,
        Self::CompactionUnsaid,
        Self::LeaseRemembered,
        Self::VoteForgotten,
        Self::VoteForShorterLog,
        Self::VoteWithheld,
        Self::OlderCopyTrusted,
        Self::RevisionLowered,
        Self::WatchStarves,
        Self::WatchGoesBack,
        Self::ProgressAhead,
        Self::ProgressBack,
        Self::LeaseByWallClock,
        Self::LeaseProlonged,
        Self::AbsentDeleted,
        Self::CommittedTooSoon,
        Self::MembershipKept,
        Self::WriteUncounted,
        Self::CompactionOverstated,
        Self::PreviousForgotten,
    ];
}

/// Returns the revision for a progress notification once all events up to `delivered` have been
/// sent. This is `delivered` unless a mutant is active.
pub(crate) fn progress_revision(delivered: Revision) -> Revision {
    match delivered {
        Revision(delivered) if is(Mutant::ProgressAhead) => Revision(delivered + 1),
        Revision(delivered) if is(Mutant::ProgressBack) => Revision(delivered / 2),
        delivered => delivered,
    }
}

#[cfg(feature = "mutants")]
static ACTIVE_MUTANT: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Activates a mutant for the whole process. `None` deactivates all mutants.
#[cfg(feature = "mutants")]
pub fn activate(mutant: Option<Mutant>) {
    ACTIVE_MUTANT.store(mutant.map_or(0, |mutant| mutant as u8), std::sync::atomic::Ordering::SeqCst);
}

/// Returns whether a mutant is active.
#[cfg(feature = "mutants")]
pub(crate) fn is(mutant: Mutant) -> bool {
    ACTIVE_MUTANT.load(std::sync::atomic::Ordering::Relaxed) == mutant as u8
}

/// Returns whether a mutant is active.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
