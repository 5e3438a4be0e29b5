//! How far a survivor's log goes, as one line that a person carries to the next machine. Pure.
//!
//! `S1.<name>.<term>-<number>.<cluster and epoch>.<check>`, the last two as CRC-32.
//!
//! Invariant: a line that was cut or mistyped is refused, and so is one of another cluster or epoch: nothing is concluded from either.

use std::{fmt, str::FromStr};

use quorate_proto::{ids::ClusterId, rpc::handshake::Epoch};
use thiserror::Error;

use super::quorum_loss::Position;

/// What the first version of the line begins with.
const START: &str = "S1";

/// How far a survivor's log goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// The node's name.
    pub name: String,
    /// Where its log ends; `None` if it has no entry.
    pub last: Option<Position>,
    /// Which cluster and epoch it is of.
    group: u32,
}

/// Why nothing can be concluded from a line.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SummaryError {
    /// It is something else.
    #[error("it is no `To compare` line of `quorate cluster recover`")]
    Shape,
    /// Its check does not fit.
    #[error("it is not whole, or was changed: copy the line again")]
    Check,
}

impl Summary {
    /// Of a node.
    #[must_use]
    pub fn new(name: &str, last: Option<Position>, cluster: ClusterId, epoch: Epoch) -> Self {
        let group = format!("{cluster} {} {}", epoch.number, epoch.survivor);
        Self { name: name.to_owned(), last, group: crc32fast::hash(group.as_bytes()) }
    }

    /// Whether the two are of one cluster, and of one epoch of it: only then their logs can be compared.
    #[must_use]
    pub const fn is_of_the_same(&self, other: &Self) -> bool {
        self.group == other.group
    }

    /// The line without its check.
    fn text(&self) -> String {
        let last = self.last.map_or_else(|| "none".to_owned(), |last| format!("{}-{}", last.term, last.index));
        format!("{START}.{}.{last}.{:08x}", self.name, self.group)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.text();
        write!(formatter, "{text}.{:08x}", crc32fast::hash(text.as_bytes()))
    }
}

impl FromStr for Summary {
    type Err = SummaryError;

    fn from_str(line: &str) -> Result<Self, SummaryError> {
        let line = line.trim();
        let (text, check) = line.rsplit_once('.').ok_or(SummaryError::Shape)?;
        let rest = text.strip_prefix(START).and_then(|rest| rest.strip_prefix('.')).ok_or(SummaryError::Shape)?;
        if check != format!("{:08x}", crc32fast::hash(text.as_bytes())) {
            return Err(SummaryError::Check);
        }
        // A name may have dots of its own.
        let read = || {
            let (rest, group) = rest.rsplit_once('.')?;
            let (name, last) = rest.rsplit_once('.')?;
            let last = match last {
                "none" => None,
                last => {
                    let (term, index) = last.split_once('-')?;
                    Some(Position { term: term.parse().ok()?, index: index.parse().ok()? })
                }
            };
            Some(Self { name: name.to_owned(), last, group: u32::from_str_radix(group, 16).ok()? })
        };
        read().ok_or(SummaryError::Shape)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::NodeId;

    use super::*;

    fn summary(name: &str, last: Option<(u64, u64)>) -> Summary {
        let last = last.map(|(term, index)| Position { term, index });
        Summary::new(name, last, ClusterId(7), Epoch::default())
    }

    #[test]
    fn a_line_is_read_back_as_it_was_written() {
        for written in [summary("n1", Some((3, 120))), summary("n2.shop.example.org", None)] {
            assert_eq!(format!(" {written}\n").parse::<Summary>(), Ok(written));
        }
    }

    #[test]
    fn nothing_is_concluded_from_a_line_that_is_not_whole() {
        let whole = summary("n1", Some((3, 120))).to_string();
        for cut in 0..whole.len() {
            assert!(whole[..cut].parse::<Summary>().is_err(), "{cut}");
        }
        assert_eq!(whole.replace("120", "121").parse::<Summary>(), Err(SummaryError::Check));
        assert_eq!("Last entry:   term 3, number 120".parse::<Summary>(), Err(SummaryError::Shape));
    }

    #[test]
    fn logs_of_other_clusters_and_epochs_are_told_apart() {
        let own = summary("n1", None);
        assert!(own.is_of_the_same(&summary("n2", Some((3, 120)))));
        let epoch = Epoch::default().after(NodeId(1));
        assert!(!own.is_of_the_same(&Summary::new("n2", None, ClusterId(7), epoch)));
        assert!(!own.is_of_the_same(&Summary::new("n2", None, ClusterId(8), Epoch::default())));
    }
}
