//! What was measured, as one table: ours, the peer's, the ratio, and whether the target is met.
//!
//! Invariant: a ratio is the median of the pairs' ratios, never the ratio of medians.

use std::fmt::Write as _;

/// Values that were measured in pairs: ours, the peer's. What only one side has is no number (`NAN`) on the other.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pairs(Vec<(f64, f64)>);

/// What a ratio should be.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Limit {
    /// Nothing is asked of it.
    None,
    /// So much of the peer's, or more.
    AtLeast(f64),
    /// So much of the peer's, or less.
    AtMost(f64),
    /// Of our value, not the ratio.
    OursAtMost(f64),
}

/// All that was measured.
#[derive(Debug)]
pub struct Report {
    peer: &'static str,
    lines: Vec<Line>,
    /// So many lines are of parts that have ended.
    ended: usize,
}

#[derive(Debug)]
struct Line {
    part: String,
    what: String,
    pairs: Pairs,
    limit: Limit,
}

impl Pairs {
    /// Adds what came of a pair of legs.
    pub fn push(&mut self, ours: f64, peer: f64) {
        self.0.push((ours, peer));
    }

    fn median(mut values: Vec<f64>) -> f64 {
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

impl Limit {
    /// Whether it holds; `None` without a limit.
    fn holds(self, pairs: &Pairs) -> Option<bool> {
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
    /// Nothing yet; the peer's name stands above its values.
    #[must_use]
    pub const fn against(peer: &'static str) -> Self {
        Self { peer, lines: Vec::new(), ended: 0 }
    }

    /// Adds a line, if anything was measured for it.
    pub fn add(&mut self, part: &str, what: &str, pairs: &Pairs, limit: Limit) {
        if !pairs.0.is_empty() {
            let (part, what) = (part.to_owned(), what.to_owned());
            self.lines.push(Line { part, what, pairs: pairs.clone(), limit });
        }
    }

    /// Ends a part, and gives its table: what is told at once is not lost if the run is cut short.
    pub fn end_part(&mut self) -> String {
        let begun = std::mem::replace(&mut self.ended, self.lines.len());
        self.table_of(&self.lines[begun..])
    }

    /// All of it.
    #[must_use]
    pub fn table(&self) -> String {
        self.table_of(&self.lines)
    }

    fn table_of(&self, lines: &[Line]) -> String {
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
            let met = match line.limit.holds(&line.pairs) {
                Some(true) => "met",
                Some(false) => "NOT MET",
                None => "",
            };
            let _ = writeln!(
                text,
                "  {:<32}{:>12}{:>12}{ratio:>9}  {range:<15}{:<8}{met}",
                line.what,
                shown(line.pairs.ours()),
                shown(line.pairs.peer()),
                line.limit.text(),
            );
        }
        text
    }
}

/// A number with as many digits as it has meaning; a dash for what was not measured.
fn shown(value: f64) -> String {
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
    fn the_median_of_the_pairs_ratios_decides_whether_a_target_is_met() {
        let mut pairs = Pairs::default();
        for (ours, peer) in [(300.0, 100.0), (30.0, 10.0), (100.0, 100.0)] {
            pairs.push(ours, peer);
        }
        assert_eq!((pairs.ratio(), pairs.range()), (3.0, (1.0, 3.0)));
        assert_eq!(Limit::AtLeast(3.0).holds(&pairs), Some(true));
        assert_eq!(Limit::AtMost(2.9).holds(&pairs), Some(false));
        assert_eq!(Limit::OursAtMost(100.0).holds(&pairs), Some(true));
        assert_eq!(Limit::None.holds(&pairs), None);
    }

    #[test]
    fn a_table_says_what_was_measured_and_which_targets_are_missed() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(1234.5, 1000.0);
        report.add("puts", "operations/s", &pairs, Limit::AtLeast(2.0));
        report.add("puts", "nothing", &Pairs::default(), Limit::None);
        let table = report.table();
        assert!(table.contains("operations/s") && table.contains("1.23×") && table.contains("NOT MET"), "{table}");
        assert!(!table.contains("nothing"));
    }

    #[test]
    fn a_part_that_ends_tells_its_own_lines_and_the_whole_table_has_all() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(1.0, 1.0);
        let parts = ["puts", "gets"].map(|part| {
            report.add(part, "operations/s", &pairs, Limit::None);
            report.end_part()
        });
        assert!(parts[1].contains("gets") && !parts[1].contains("puts"), "{parts:?}");
        assert_eq!(report.table(), parts.concat());
    }

    #[test]
    fn what_only_we_have_is_held_against_its_target_all_the_same() {
        let (mut report, mut pairs) = (Report::against("etcd"), Pairs::default());
        pairs.push(50.0, f64::NAN);
        report.add("one replica", "ms", &pairs, Limit::OursAtMost(60.0));
        let table = report.table();
        assert!(table.contains("50.0") && table.contains('–') && table.contains("≤ 60"), "{table}");
        assert!(!table.contains("NaN") && !table.contains("NOT MET"), "{table}");
    }
}
