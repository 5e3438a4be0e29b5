//! Benchmark result table: Quorate's value, the reference's value, their ratio, and whether the
//! target is met.
//!
//! Invariant: a ratio is the median of the pairs' ratios, never the ratio of the medians.

use std::fmt::Write as _;

/// Paired measurements of Quorate and the reference. A value that one side lacks is `NAN`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pairs(Vec<(f64, f64)>);

/// Target for a measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    /// No target.
    None,
    /// Minimum ratio to the reference.
    AtLeast(f64),
    /// Maximum ratio to the reference.
    AtMost(f64),
    /// Maximum for Quorate's absolute value.
    OursAtMost(f64),
}

/// All results of a benchmark.
#[derive(Debug)]
pub struct Report {
    peer: &'static str,
    lines: Vec<Line>,
    /// Number of lines that belong to completed parts.
    completed_lines: usize,
}

#[derive(Debug)]
struct Line {
    part: String,
    metric: String,
    pairs: Pairs,
    target: Target,
}

impl Pairs {
    /// Adds the results of one pair of runs.
    pub fn push(&mut self, ours: f64, peer: f64) {
        self.0.push((ours, peer));
    }

    /// Returns the median, or `NAN` without values.
    #[must_use]
    pub fn median(mut values: Vec<f64>) -> f64 {
        values.sort_by(f64::total_cmp);
        match values.len() {
            0 => f64::NAN,
            length if length % 2 == 1 => values[length / 2],
            length => f64::midpoint(values[length / 2 - 1], values[length / 2]),
        }
    }

    fn ratios(&self) -> Vec<f64> {
        self.0.iter().map(|(ours, peer)| ours / peer).filter(|ratio| ratio.is_finite()).collect()
    }

    fn ratio(&self) -> f64 {
        Self::median(self.ratios())
    }

    fn range(&self) -> (f64, f64) {
        let ratios = self.ratios();
        (ratios.iter().copied().fold(f64::NAN, f64::min), ratios.iter().copied().fold(f64::NAN, f64::max))
    }

    fn ours(&self) -> f64 {
        Self::median(self.0.iter().map(|pair| pair.0).collect())
    }

    fn peer(&self) -> f64 {
        Self::median(self.0.iter().map(|pair| pair.1).collect())
    }
}

impl Target {
    /// Returns whether the target is met, or `None` if there is no target.
    fn is_met(self, pairs: &Pairs) -> Option<bool> {
        match self {
            Self::None => None,
            Self::AtLeast(least) => Some(pairs.ratio() >= least),
            Self::AtMost(most) => Some(pairs.ratio() <= most),
            Self::OursAtMost(most) => Some(pairs.ours() <= most),
        }
    }

    fn text(self) -> String {
        match self {
            Self::None => String::new(),
            Self::AtLeast(least) => format!("≥ {least}×"),
            Self::AtMost(most) => format!("≤ {most}×"),
            Self::OursAtMost(most) => format!("≤ {most}"),
        }
    }
}

impl Report {
    /// Creates an empty report. `peer` is the heading of the reference's column.
    #[must_use]
    pub const fn against(peer: &'static str) -> Self {
        Self { peer, lines: Vec::new(), completed_lines: 0 }
    }

    /// Adds a line, unless `pairs` is empty.
    pub fn add(&mut self, part: &str, metric: &str, pairs: &Pairs, target: Target) {
        if !pairs.0.is_empty() {
            let (part, metric) = (part.to_owned(), metric.to_owned());
            self.lines.push(Line { part, metric, pairs: pairs.clone(), target });
        }
    }

    /// Ends the current part and returns its table. Printing it immediately preserves the results
    /// if the run is interrupted.
    pub fn end_part(&mut self) -> String {
        let start = std::mem::replace(&mut self.completed_lines, self.lines.len());
        self.render(&self.lines[start..])
    }

    /// Renders the table of all parts.
    #[must_use]
    pub fn table(&self) -> String {
        self.render(&self.lines)
    }

    fn render(&self, lines: &[Line]) -> String {
        let mut text = String::new();
        let mut part = "";
        for line in lines {
            if line.part != part {
                part = &line.part;
                let _ = write!(
                    text,
                    "\n{part:<34}{:>12}{:>12}{:>9}  {:<15}{:<8}\n",
                    "ours", self.peer, "ratio", "pairs", "target"
                );
            }
            let (ratio, range) = match (line.pairs.ratio(), line.pairs.range()) {
                (ratio, (low, high)) if ratio.is_finite() => (format!("{ratio:.2}×"), format!("{low:.2}–{high:.2}")),
                _ => (String::new(), String::new()),
            };
            let met = match line.target.is_met(&line.pairs) {
                Some(true) => "met",
                Some(false) => "NOT MET",
                None => "",
            };
            let _ = writeln!(
                text,
                "  {:<32}{:>12}{:>12}{ratio:>9}  {range:<15}{:<8}{met}",
                line.metric,
                format_value(line.pairs.ours()),
                format_value(line.pairs.peer()),
                line.target.text(),
            );
        }
        text
    }
}

/// Formats a value with a precision that suits its magnitude, or a dash if it was not measured.
#[must_use]
pub fn format_value(value: f64) -> String {
    match value.abs() {
        none if none.is_nan() => "–".to_owned(),
        large if large >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_checked_against_median_ratio() {
        let mut pairs = Pairs::default();
        for (ours, peer) in [(300.0, 100.0), (30.0, 10.0), (100.0, 100.0)] {
            pairs.push(ours, peer);
        }
        assert_eq!((pairs.ratio(), pairs.range()), (3.0, (1.0, 3.0)));
        assert_eq!(Target::AtLeast(3.0).is_met(&pairs), Some(true));
        assert_eq!(Target::AtMost(2.9).is_met(&pairs), Some(false));
        assert_eq!(Target::OursAtMost(100.0).is_met(&pairs), Some(true));
        assert_eq!(Target::None.is_met(&pairs), None);
    }

    #[test]
    fn table_shows_measurements_and_missed_targets() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(1234.5, 1000.0);
        report.add("puts", "operations/s", &pairs, Target::AtLeast(2.0));
        report.add("puts", "nothing", &Pairs::default(), Target::None);
        let table = report.table();
        assert!(table.contains("operations/s") && table.contains("1.23×") && table.contains("NOT MET"), "{table}");
        assert!(!table.contains("nothing"));
    }

    #[test]
    fn part_tables_concatenate_to_full_table() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(1.0, 1.0);
        let parts = ["puts", "gets"].map(|part| {
            report.add(part, "operations/s", &pairs, Target::None);
            report.end_part()
        });
        assert!(parts[1].contains("gets") && !parts[1].contains("puts"), "{parts:?}");
        assert_eq!(report.table(), parts.concat());
    }

    #[test]
    fn absolute_target_applies_without_reference_value() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(50.0, f64::NAN);
        report.add("one replica", "ms", &pairs, Target::OursAtMost(60.0));
        let table = report.table();
        assert!(table.contains("50.0") && table.contains('–') && table.contains("≤ 60"), "{table}");
        assert!(!table.contains("NaN") && !table.contains("NOT MET"), "{table}");
    }
}
