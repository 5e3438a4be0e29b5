//! A simulated container: what it was made as, and what it is at a time.
//!
//! Invariant: what it does follows from what it was told and from the time; nobody has to wake it.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::clock::{Instant, Timestamp};

use super::{Behaviour, files::Files};
use crate::runtime::{Container, LogLines, State};

/// What a process ends with that is killed.
pub(super) const KILLED: i32 = 137;

pub(super) struct Row {
    pub(super) name: String,
    pub(super) shown: Container,
    pub(super) behaviour: Behaviour,
    pub(super) begun: Option<(Instant, Timestamp)>,
    /// When it ends by itself, and with which code.
    pub(super) ends: Option<(Instant, i32)>,
    /// It was killed for the memory that it takes.
    pub(super) out_of_memory: bool,
    /// The CPU time it had had when it was started, or last began to use more or less.
    pub(super) used: (Instant, Duration),
    /// It was noted that the hook for its start is done.
    pub(super) noted: bool,
    pub(super) files: Files,
}

impl Row {
    /// The container as it is now.
    pub(super) fn at(&self, now: Instant) -> Container {
        let mut shown = self.shown.clone();
        if let (Some((begun, started)), Some((ends, code))) = (self.begun, self.ends)
            && ends <= now
        {
            let ran = i64::try_from(ends.since(begun).as_millis()).unwrap_or(i64::MAX);
            let finished = Timestamp::from_millisecond(started.as_millisecond().saturating_add(ran)).unwrap_or(started);
            let (message, words) = (String::new(), self.behaviour.says.clone());
            shown.state = State::Exited { started, finished, code, out_of_memory: self.out_of_memory, message, words };
            shown.address = None;
        }
        shown
    }

    /// The CPU time it has had.
    pub(super) fn cpu(&self, now: Instant) -> Duration {
        self.used.1 + now.since(self.used.0) * self.behaviour.cpu / 1000
    }

    /// What is asked for of its log, in which all was written when it began.
    pub(super) fn log(&self, lines: &LogLines) -> Vec<Bytes> {
        // As precise as engines are.
        let is_asked_for = |at: &Timestamp| lines.since.is_none_or(|since| since.as_second() <= at.as_second());
        let Some(at) = self.begun.map(|(_, at)| at).filter(is_asked_for) else { return Vec::new() };
        let written: Vec<&str> = self.behaviour.writes.split_inclusive('\n').collect();
        let skip = lines.tail.map_or(0, |tail| written.len().saturating_sub(tail as usize));
        let time = if lines.timestamps { format!("{at:.9} ") } else { String::new() };
        written[skip..].iter().map(|line| Bytes::from(format!("{time}{line}"))).collect()
    }

    pub(super) fn runs(&self, now: Instant) -> bool {
        self.at(now).is_running()
    }

    /// Kills it if it takes more memory than it may, as the kernel does. Whether it did.
    pub(super) fn kill_if_too_large(&mut self, now: Instant) -> bool {
        let limit = self.shown.limits.memory.and_then(|bytes| u64::try_from(bytes).ok());
        let kills = self.runs(now) && limit.is_some_and(|limit| self.behaviour.memory > limit);
        if kills {
            (self.ends, self.out_of_memory) = (Some((now, KILLED)), true);
        }
        kills
    }
}
