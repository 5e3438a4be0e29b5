//! Known bugs of stores, each at the place of the truth it breaks, to be switched on one at a time: a simulation that does not notice them
//! proves nothing.
//!
//! Without the feature `mutants`, which only the tests of the simulation ask for, none of this is compiled in. It is a feature and one
//! choice at run time, so that one build of this crate and of what depends on it serves all mutants.
//!
//! Invariant: no mutant is on unless it was chosen; without the feature none can be.

use quorate_proto::kv::txn::Revision;

/// A known bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// Writes are acknowledged before they are durable.
    AcknowledgedUnsynced = 1,
    /// The state is told how far it has come before it has come there.
    AppliedOutsideBatch,
    /// What is applied may not be in the log yet.
    StateAheadOfLog,
    /// What was cut off the log stays on the disk.
    TruncationForgotten,
    /// Reads trust whatever this node has.
    StaleRead,
    /// Reads do not wait until this node has come as far as it must.
    ReadTooSoon,
    /// A request that is tried again is done again.
    RequestForgotten,
    /// A request of which nothing is known is said not to have been done.
    UnknownSaidNotDone,
    /// A watch that goes on begins with what it has delivered last.
    DuplicateEvent,
    /// A watch that reads what it missed misses deletions.
    DeletionUnwatched,
    /// A watch of what is to come gets what is there.
    EventsEarly,
    /// A watch does not notice that the state was replaced.
    GapAfterSnapshot,
    /// A Raft snapshot leaves a column out.
    SnapshotForgetsHistory,
    /// A watch that is too late begins with what is left, and says nothing.
    CompactionUnsaid,
    /// A node that leads again goes on with what it remembered of leases.
    LeaseRemembered,
    /// A node that starts again does not know for whom it has voted.
    VoteForgotten,
    /// A node votes also for one that lacks entries which it has itself.
    VoteForShorterLog,
    /// A node votes for nobody but itself, as if all others lacked entries which it has.
    VoteWithheld,
    /// A node takes part on an older copy of its disk.
    OlderCopyTrusted,
    /// A node that starts on a state that was compacted counts its revisions from one too few.
    RevisionLowered,
    /// A watch that has fallen behind what is in memory waits for ever.
    WatchStarves,
    /// A watch that has fallen behind what is in memory is told all that there is once more.
    WatchGoesBack,
    /// A mark of progress names a revision that is yet to come.
    ProgressAhead,
    /// A mark of progress names a revision long before what was told.
    ProgressBack,
    /// Whether leases are over is read from a wall clock, which somebody has set an hour ahead.
    LeaseByWallClock,
    /// A lease that is kept alive has its full time on top of what it had left.
    LeaseProlonged,
    /// A new leader takes leases that it does not remember for over, and has their keys deleted everywhere.
    AbsentDeleted,
    /// What a follower is sent counts as committed there, whoever else has it.
    CommittedTooSoon,
    /// A node that is sent the state keeps the membership that it knew.
    MembershipKept,
    /// How often a key was written is not counted.
    WriteUncounted,
    /// A watch that is too late is told to begin after what it could still be told.
    CompactionOverstated,
    /// A transaction does not tell what it replaced.
    PreviousForgotten,
}

impl Mutant {
    /// All of them.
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

/// The revision that a mark of progress names when all up to this one was told: itself, unless a mutant is on.
pub(crate) fn marked(told: Revision) -> Revision {
    match told {
        Revision(told) if is(Mutant::ProgressAhead) => Revision(told + 1),
        Revision(told) if is(Mutant::ProgressBack) => Revision(told / 2),
        told => told,
    }
}

#[cfg(feature = "mutants")]
static CHOSEN: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Switches a mutant on for the whole process, or all off.
#[cfg(feature = "mutants")]
pub fn choose(mutant: Option<Mutant>) {
    CHOSEN.store(mutant.map_or(0, |mutant| mutant as u8), std::sync::atomic::Ordering::SeqCst);
}

/// Whether a mutant is on.
#[cfg(feature = "mutants")]
pub(crate) fn is(mutant: Mutant) -> bool {
    CHOSEN.load(std::sync::atomic::Ordering::Relaxed) == mutant as u8
}

/// Whether a mutant is on.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
