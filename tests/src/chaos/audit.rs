//! Consistency audit: compares each node's committed changes with what clients and watches
//! observed.
//!
//! Each of the three nodes reports the changes from its own disk, and all three must agree.

use std::{sync::Arc, time::Duration};

use quorate_proto::kv::{
    key::Key,
    txn::{Change, Revision, Versioned},
};
use tokio::time::timeout;

use super::{cluster::ChaosCluster, history::HistoryRecorder};
use crate::{
    error::BoxError,
    store_sim::{
        check::{self, Ledger},
        history::History,
    },
    stores::session::Session,
};

/// Time for a node to report all changes of a section.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Keys with their values.
pub(super) type Rows = Vec<(Key, Versioned)>;

/// The consistency violations that an audit found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditFindings {
    /// Writes that were lost, applied twice, or applied despite being reported as failed.
    pub writes: Vec<String>,
    /// Reads that were stale or returned a state that never existed.
    pub reads: Vec<String>,
    /// Watches with missing, duplicate or spurious events.
    pub watches: Vec<String>,
    /// Divergence between nodes.
    pub nodes: Vec<String>,
}

impl AuditFindings {
    /// Iterates over all violations.
    pub fn all(&self) -> impl Iterator<Item = &String> {
        [&self.writes, &self.reads, &self.watches, &self.nodes].into_iter().flatten()
    }

    /// Appends the violations of another audit.
    pub fn extend(&mut self, other: Self) {
        self.writes.extend(other.writes);
        self.reads.extend(other.reads);
        self.watches.extend(other.watches);
        self.nodes.extend(other.nodes);
    }
}

/// Checks a section's history against the nodes' ledgers up to revision `end` (pure).
pub(super) fn check_section(history: &History, ledgers: &[Ledger], end: Revision) -> AuditFindings {
    let mut findings = AuditFindings::default();
    let Some((first, others)) = ledgers.split_first() else { return findings };
    for (node, ledger) in others.iter().enumerate() {
        let differ = |revision: &&Revision| first.get(revision) != ledger.get(revision);
        if let Some(revision) = first.keys().chain(ledger.keys()).filter(differ).min() {
            let shown = [first, ledger].map(|ledger| format!("{:?}", ledger.get(revision)));
            findings.nodes.push(format!("revision {revision} is {} on n0, {} on n{}", shown[0], shown[1], node + 1));
        }
    }
    let verdict = check::check_partial_ledger(&history.operations, first);
    findings.writes = verdict.writes;
    findings.reads = verdict.reads;
    findings.watches = check::check_watches(&history.watches, first, end);
    findings
}

/// Fetches each node's ledger for a section's keys, and its rows at revision `end`.
pub(super) async fn fetch_ledgers(
    world: &ChaosCluster,
    record: &HistoryRecorder,
    end: Revision,
) -> Result<(Vec<Ledger>, Vec<Rows>), BoxError> {
    let (mut ledgers, mut states) = (Vec::new(), Vec::new());
    for node in 0..3 {
        let link = world.connect(node).await?;
        let (mut ledger, compacted) = record.compacted_changes(node);
        let rest = read_changes(&link.session, &record.prefix, compacted, end);
        ledger.extend(
            timeout(LEDGER_TIMEOUT, rest)
                .await
                .map_err(|_| format!("timed out reading the changes up to revision {end} from n{node}"))??,
        );
        ledgers.push(ledger);
        states.push(link.session.rows(&record.prefix, true, Some(end)).await?.rows);
    }
    Ok((ledgers, states))
}

/// Reads a node's committed changes after `from`, up to `end`.
async fn read_changes(session: &Session, prefix: &str, from: Revision, end: Revision) -> Result<Ledger, BoxError> {
    let (mut events, mut ledger) = (session.watch_prefix(prefix, from).await?, Ledger::new());
    loop {
        let changes: Arc<[Change]> = events.changes().await?;
        let revision = changes.first().map_or(Revision(0), |change| change.revision);
        ledger.insert(revision, changes);
        if revision >= end {
            return Ok(ledger);
        }
    }
}

/// Replays a ledger and returns the resulting rows.
pub(super) fn final_rows(ledger: &Ledger) -> Rows {
    let mut rows = std::collections::BTreeMap::new();
    for change in ledger.values().flat_map(|changes| changes.iter()) {
        match &change.now {
            Some(now) => drop(rows.insert(change.key.clone(), now.clone())),
            None => drop(rows.remove(&change.key)),
        }
    }
    rows.into_iter().collect()
}

/// Describes how a node's rows differ from the expected ones, if they do.
pub(super) fn describe_mismatch(node: usize, prefix: &str, actual: &Rows, expected: &Rows) -> Option<String> {
    if actual == expected {
        return None;
    }
    let missing = expected.iter().filter(|row| !actual.contains(row)).count();
    let first =
        expected.iter().find(|row| !actual.contains(row)).or_else(|| actual.iter().find(|row| !expected.contains(row)));
    Some(format!(
        "n{node} has unexpected rows under {prefix}: {missing} of {} rows are missing, first {first:?}",
        expected.len()
    ))
}

#[cfg(test)]
mod tests;
