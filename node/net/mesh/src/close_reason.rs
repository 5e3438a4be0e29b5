//! QUIC close codes and close reasons.
//!
//! The codes belong to the wire protocol, and so do the parts of a reason that a peer parses. Each
//! submodule writes and parses one such reason.

pub(crate) mod clock_skew;
pub(crate) mod not_member;
pub(crate) mod stale_epoch;
pub(crate) mod superseded;

use std::str::FromStr;

use quinn::VarInt;

/// The reason for closing a connection, sent to the peer as a QUIC application close.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    Done,
    Superseded,
    Forbidden,
    NotMember,
    Expired,
    Protocol,
    Busy,
    Stopping,
    OtherEpoch,
    LeftBehind,
    DuplicateIdentity,
    StaleIncarnation,
    Distrusted,
    StepTooLong,
}

impl CloseReason {
    pub(crate) const fn code(self) -> VarInt {
        VarInt::from_u32(match self {
            Self::Done => 0,
            Self::Superseded => 0x101,
            Self::Forbidden => 0x102,
            Self::NotMember => 0x103,
            Self::Expired => 0x104,
            Self::Protocol => 0x105,
            Self::Busy => 0x106,
            Self::Stopping => 0x107,
            Self::OtherEpoch => 0x110,
            Self::LeftBehind => 0x111,
            Self::DuplicateIdentity => 0x112,
            Self::StaleIncarnation => 0x113,
            Self::Distrusted => 0x114,
            Self::StepTooLong => 0x115,
        })
    }

    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Superseded => "a newer connection replaced this one",
            Self::Forbidden => "the caller is not allowed to use this protocol",
            Self::NotMember => "the caller is not a member of this cluster, or not any more",
            Self::Expired => "the caller's certificate has expired",
            Self::Protocol => "the handshake does not match the certificate",
            Self::Busy => "too many connections from this address",
            Self::Stopping => "the node is stopping",
            Self::OtherEpoch => {
                "the cluster was recovered and the caller is not part of the new epoch: it must rejoin as a new node"
            }
            Self::LeftBehind => "this node was left behind when the cluster was recovered",
            Self::DuplicateIdentity => "a newer incarnation of this node is connected",
            Self::StaleIncarnation => "a newer incarnation of this node was seen",
            Self::Distrusted => "the CA of the certificate has been replaced",
            Self::StepTooLong => "the nodes are more than one release apart: run `quorate problems` on the newer one",
        }
    }

    pub(crate) fn close(self, connection: &quinn::Connection) {
        connection.close(self.code(), self.reason().as_bytes());
    }

    /// Whether the other side closed the connection for this reason.
    pub(crate) fn is(self, error: &quinn::ConnectionError) -> bool {
        matches!(error, quinn::ConnectionError::ApplicationClosed(close) if close.error_code == self.code())
    }

    /// Parses the number or timestamp in the last word of the peer's close reason, if the close
    /// code matches.
    pub(crate) fn parse_detail<T: FromStr>(self, error: &quinn::ConnectionError) -> Option<T> {
        match error {
            quinn::ConnectionError::ApplicationClosed(close) if self.is(error) => {
                std::str::from_utf8(&close.reason).ok()?.rsplit_once(' ')?.1.parse().ok()
            }
            _ => None,
        }
    }
}
