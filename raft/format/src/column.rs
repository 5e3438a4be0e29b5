//! The columns of the store. `raft/src/storage/columns.rs` has their keys and values.

/// A storage column. All except [`Column::LOG`] are column families of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Column {
    /// The entries of the Raft log.
    RaftLog = 0,
    /// The identity and the format of the store.
    RaftMeta = 1,
    /// The position, the membership and the counters of the state.
    StateMeta = 2,
    /// The current version of each key. Exists only in snapshots and backups.
    Current = 3,
    /// All retained versions of each key.
    History = 4,
    /// The operations of each revision.
    Revisions = 5,
    /// Leases, and the keys that are attached to them.
    Lease = 6,
    /// The outcomes of recent requests.
    Dedup = 7,
    /// The vote, and the purged and committed positions.
    LogMeta = 8,
}

impl Column {
    /// All stored columns.
    pub const ALL: [Self; 8] = [
        Self::RaftLog,
        Self::RaftMeta,
        Self::StateMeta,
        Self::History,
        Self::Revisions,
        Self::Lease,
        Self::Dedup,
        Self::LogMeta,
    ];

    /// Exclusive upper bound of the column numbers.
    pub const NUMBERS: usize = 9;

    /// The Raft log and its metadata.
    pub const LOG: [Self; 2] = [Self::RaftLog, Self::LogMeta];

    /// The columns that a Raft snapshot replaces atomically.
    pub const STATE: [Self; 4] = [Self::History, Self::Revisions, Self::Lease, Self::Dedup];

    /// Returns `true` if the state machine writes this column, as opposed to the log store.
    pub const fn is_state(self) -> bool {
        !matches!(self, Self::RaftLog | Self::RaftMeta | Self::LogMeta)
    }

    /// The name on disk.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RaftLog => "raft_log",
            Self::RaftMeta => "raft_meta",
            Self::StateMeta => "sm_meta",
            Self::Current => "kv_cur",
            Self::History => "kv_hist",
            Self::Revisions => "kv_rev",
            Self::Lease => "lease",
            Self::Dedup => "dedup",
            Self::LogMeta => "log_meta",
        }
    }

    /// The number that identifies the column in a snapshot. Numbers are never reused.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the column for a number read from a snapshot.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::Current]).find(|column| column.number() == number)
    }
}
