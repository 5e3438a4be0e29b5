//! Leaves a port to the host program that has it, also while that program restarts.

use std::{io, time::Duration};

use quorate_proto::clock::Instant;

/// A port that is in use for less than this was probably held by the listener's own predecessor.
const MIN_USE: Duration = Duration::from_secs(5);

/// How long the port must stay free before it is taken. A package upgrade usually stops a server for less.
pub const HOLD: Duration = Duration::from_secs(60);

/// The history of a port that could not be bound, because it was in use.
#[derive(Debug, Clone, Copy)]
pub struct PortHold {
    first_in_use: Instant,
    last_in_use: Instant,
    is_hosts: bool,
}

impl PortHold {
    /// Starts the history. `is_hosts` tells whether a host program is known to have had the port before.
    #[must_use]
    pub const fn new(is_hosts: bool, now: Instant) -> Self {
        Self { first_in_use: now, last_in_use: now, is_hosts }
    }

    /// Returns whether the port counts as a host program's.
    #[must_use]
    pub const fn is_hosts(&self) -> bool {
        self.is_hosts
    }

    /// Records an observation.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::AddrInUse`] while the port must be left alone.
    pub fn check(&mut self, is_in_use: bool, now: Instant) -> io::Result<()> {
        if is_in_use {
            self.last_in_use = now;
            self.is_hosts |= now.since(self.first_in_use) >= MIN_USE;
        } else if !self.is_hosts || now.since(self.last_in_use) >= HOLD {
            return Ok(());
        }
        let cause = format!("it is in use by another program, until it has been free for {} seconds", HOLD.as_secs());
        Err(io::Error::new(io::ErrorKind::AddrInUse, cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_held_only_after_lasting_use_and_not_for_ever() {
        let at = |seconds| Instant(Duration::from_secs(seconds));
        let mut hold = PortHold::new(false, at(0));
        assert!(hold.check(true, at(2)).is_err());
        assert!(hold.check(false, at(3)).is_ok());
        for (is_in_use, second) in [(true, 5), (false, 6), (true, 50), (false, 109)] {
            assert!(hold.check(is_in_use, at(second)).is_err(), "{second}");
        }
        assert!(hold.check(false, at(110)).is_ok());
    }
}
