//! Result table of a chaos run, with a column for Quorate and optionally one for etcd.
//!
//! Invariant: every violation is counted, and a run passes only if all violation counts are zero.

use std::{fmt::Write as _, time::Duration};

use super::audit::AuditFindings;
use crate::store_sim::history::{ClientAction, History, WriteResult};

/// Maximum number of violations printed in full.
const MAX_VIOLATIONS_SHOWN: usize = 12;

/// Statistics and violations of one run.
#[derive(Debug, Clone, Default)]
pub struct RunSummary {
    side: &'static str,
    /// Number of rounds.
    pub rounds: u64,
    /// Number of processes killed.
    pub kills: u64,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of keys verified on every node in the final audit.
    pub audited: u64,
    /// Number of writes whose outcome is unknown to their client.
    pub unknown: u64,
    /// Number of successful reads, both linearizable and stale.
    pub reads: u64,
    /// Number of revisions delivered to watches.
    pub delivered: u64,
    /// Number of compactions.
    pub compactions: u64,
    /// The longest time without an acknowledged write.
    pub longest_outage: Duration,
    /// Violations found.
    pub violations: AuditFindings,
}

impl RunSummary {
    /// Creates an empty summary for the store named `side`.
    #[must_use]
    pub fn new(side: &'static str) -> Self {
        Self { side, ..Self::default() }
    }

    /// Returns whether the run had no violation.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.violations.all().next().is_none()
    }

    /// Adds the counts from one section's history.
    pub(super) fn add_history(&mut self, history: &History) {
        for operation in &history.operations {
            match &operation.action {
                ClientAction::Write { response: WriteResult::Unknown, .. } => self.unknown += 1,
                ClientAction::Read { page: Some(_), .. } => self.reads += 1,
                _ => {}
            }
        }
        self.delivered += history.watches.iter().map(|watch| watch.delivered.len() as u64).sum::<u64>();
    }

    /// Formats the first `MAX_VIOLATIONS_SHOWN` violations and the number of remaining ones.
    #[must_use]
    pub fn format_violations(&self) -> String {
        let mut text = String::new();
        for line in self.violations.all().take(MAX_VIOLATIONS_SHOWN) {
            let _ = writeln!(text, "{}: {line}", self.side);
        }
        match self.violations.all().count().saturating_sub(MAX_VIOLATIONS_SHOWN) {
            0 => {}
            more => {
                let _ = writeln!(text, "{}: and {more} more", self.side);
            }
        }
        text
    }
}

/// Returns whether Quorate passed. Violations in the reference store are reported but do not affect
/// the result.
#[must_use]
pub fn quorate_passed(summaries: &[RunSummary]) -> bool {
    summaries.iter().filter(|summary| summary.side == "ours").all(RunSummary::passed)
}

/// Renders the runs side by side.
#[must_use]
pub fn table(summaries: &[RunSummary]) -> String {
    type Cell = fn(&RunSummary) -> String;
    let lines: [(&str, Cell); 13] = [
        ("", |summary| summary.side.to_owned()),
        ("rounds", |summary| summary.rounds.to_string()),
        ("processes killed", |summary| summary.kills.to_string()),
        ("acknowledged writes", |summary| summary.acknowledged.to_string()),
        ("  lost or altered", |summary| summary.violations.writes.len().to_string()),
        ("writes with unknown outcome", |summary| summary.unknown.to_string()),
        ("reads", |summary| summary.reads.to_string()),
        ("  stale or inconsistent", |summary| summary.violations.reads.len().to_string()),
        ("revisions delivered to watches", |summary| summary.delivered.to_string()),
        ("  missed, duplicated or spurious", |summary| summary.violations.watches.len().to_string()),
        ("compactions", |summary| summary.compactions.to_string()),
        ("nodes that diverged, panicked or stayed down", |summary| summary.violations.nodes.len().to_string()),
        ("longest time without a write", |summary| format!("{:.1} s", summary.longest_outage.as_secs_f64())),
    ];
    let mut text = String::new();
    for (name, cell) in lines {
        let _ = write!(text, "{name:<44}");
        for summary in summaries {
            let _ = write!(text, "{:>12}", cell(summary));
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_are_counted_and_listed() {
        let mut summary = RunSummary::new("ours");
        assert!(summary.passed());
        summary.violations.reads = (0..20).map(|read| format!("read {read}")).collect();
        assert!(!summary.passed());
        let table = table(&[summary.clone(), RunSummary::new("etcd")]);
        let line = table.lines().find(|line| line.contains("stale or inconsistent")).unwrap();
        assert_eq!(line.split_whitespace().rev().take(2).collect::<Vec<_>>(), ["0", "20"]);
        assert!(
            summary.format_violations().contains("ours: read 11\nours: and 8 more"),
            "{}",
            summary.format_violations()
        );
    }

    #[test]
    fn etcd_violations_do_not_fail_the_run() {
        let wrong = |side| {
            let mut summary = RunSummary::new(side);
            summary.violations.watches.push("revision 7 came twice".to_owned());
            summary
        };
        assert!(quorate_passed(&[RunSummary::new("ours"), wrong("etcd")]));
        assert!(!quorate_passed(&[wrong("ours"), RunSummary::new("etcd")]));
    }
}
