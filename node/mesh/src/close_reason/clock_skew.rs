//! What a node is told whose certificate has ended by the clock of another: what time it is there.
//!
//! A node renews its certificate long before that ends, but by its own clock. If that is behind by weeks, as on a machine that was off for long and has
//! no battery for it, the others take the certificate for ended; if it is years ahead, the node takes those of the others for ended. Either way a person
//! has to set a clock. The time is told at the end of the reason with which the connection is closed.
//!
//! Invariant: no certificate is renewed by another's clock. Whoever leads decides by its own what is due and what has taken too long, so a node whose clock
//! is wrong by weeks does less harm outside.

use quinn::ConnectionError;
use quorate_proto::clock::{Timestamp, rfc3339};

use crate::mesh::connection::Close;

/// Wall clocks that differ by more seconds are worth a warning.
pub(crate) const APART: u64 = 60;

/// Closes a connection with somebody whose certificate has ended by this clock.
pub(crate) fn refuse(connection: &quinn::Connection, wall: Timestamp) {
    let close = Close::Expired;
    let reason = format!("{}: the time here is {}", close.reason(), rfc3339(wall));
    connection.close(close.code(), reason.as_bytes());
}

/// The time on the other side, if it closed the connection because this node's certificate has ended there.
pub(crate) fn told(error: &ConnectionError) -> Option<Timestamp> {
    Close::Expired.told(error)
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;
    use crate::testing::wall;

    #[test]
    fn another_time_is_believed_only_as_a_time_and_with_its_reason() {
        let told = |close: Close, reason: &'static str| {
            let close = ApplicationClose { error_code: close.code(), reason: reason.as_bytes().into() };
            told(&ConnectionError::ApplicationClosed(close))
        };
        assert_eq!(told(Close::Expired, "the time here is 2027-01-15T08:00:00Z"), Some(wall()));
        assert_eq!(told(Close::NotMember, "the time here is 2027-01-15T08:00:00Z"), None);
        for reason in ["", "the caller's certificate has expired", "the time here is ", "the time here is 2027-01-15"] {
            assert_eq!(told(Close::Expired, reason), None, "{reason}");
        }
    }
}
