//! Clock skew reporting in the close reason for an expired certificate.
//!
//! The rejecting side's time is the last word of the QUIC close reason. A node rejects only clients,
//! and nodes that it does not know to be registered.

use quinn::ConnectionError;
use quorate_proto::clock::{Timestamp, rfc3339};

use crate::close_reason::CloseReason;

/// The clock skew in seconds above which a warning is logged.
pub(crate) const SKEW_WARNING_SECS: u64 = 60;

/// Closes a connection whose peer certificate has expired by the local clock.
pub(crate) fn reject(connection: &quinn::Connection, wall: Timestamp) {
    let close = CloseReason::Expired;
    let reason = format!("{}: the time here is {}", close.reason(), rfc3339(wall));
    connection.close(close.code(), reason.as_bytes());
}

/// Returns the peer's time if it closed the connection because it considers this node's certificate
/// expired.
pub(crate) fn parse_peer_time(error: &ConnectionError) -> Option<Timestamp> {
    CloseReason::Expired.parse_detail(error)
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;
    use crate::testing::wall;

    #[test]
    fn peer_time_requires_expired_code_and_valid_timestamp() {
        let parse = |close: CloseReason, reason: &'static str| {
            let close = ApplicationClose { error_code: close.code(), reason: reason.as_bytes().into() };
            parse_peer_time(&ConnectionError::ApplicationClosed(close))
        };
        assert_eq!(parse(CloseReason::Expired, "the time here is 2027-01-15T08:00:00Z"), Some(wall()));
        assert_eq!(parse(CloseReason::NotMember, "the time here is 2027-01-15T08:00:00Z"), None);
        for reason in ["", "the caller's certificate has expired", "the time here is ", "the time here is 2027-01-15"] {
            assert_eq!(parse(CloseReason::Expired, reason), None, "{reason}");
        }
    }
}
