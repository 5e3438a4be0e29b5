//! What a node is told of which the others know a later start: another process has its identity, or had.
//!
//! That is so when a data directory was copied, or a machine was set back to a snapshot. The others hear only the latest start, since that
//! one knows what was promised before it. An earlier one is told which start that is, at the end of the reason with which its connection is
//! closed, and whether that one is connected: if it is not, nobody is in the way of a start that is later still.
//!
//! Invariant: only a number greater than the node's own counts. So nothing that is said of the process before it, whose connections may
//! still be open when it dials, is taken for being said of itself.

use quinn::ConnectionError;

use crate::mesh::connection::Close;

/// A later start of this node, as a peer knows it. The greater one is worth more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaterStart {
    /// Whether it is connected with the peer: there are two processes now.
    pub lives: bool,
    /// Its number, as [`crate::Config::incarnation`].
    pub incarnation: u64,
}

impl LaterStart {
    /// Closes a connection with an earlier start.
    pub(crate) fn close(self, connection: &quinn::Connection) {
        let close = if self.lives { Close::Doubled } else { Close::Outlived };
        connection.close(close.code(), format!("{}: {}", close.reason(), self.incarnation).as_bytes());
    }

    /// What the other side said when it closed a connection, if it was that.
    pub(crate) fn told(error: &ConnectionError) -> Option<Self> {
        let incarnation = Close::Doubled.told(error).or_else(|| Close::Outlived.told(error))?;
        Some(Self { lives: Close::Doubled.is(error), incarnation })
    }
}

#[cfg(test)]
mod tests {
    use quinn::ApplicationClose;

    use super::*;

    #[test]
    fn a_later_start_is_believed_only_with_its_number() {
        let told = |close: Close, reason: &'static str| {
            let close = ApplicationClose { error_code: close.code(), reason: reason.as_bytes().into() };
            LaterStart::told(&ConnectionError::ApplicationClosed(close))
        };
        let later = |lives| Some(LaterStart { lives, incarnation: 7 });
        assert_eq!([Close::Doubled, Close::Outlived].map(|close| told(close, "known: 7")), [true, false].map(later));
        assert_eq!(told(Close::Superseded, "known: 7"), None);
        for reason in ["", "known", "known: ", "known: -7", "known: 99999999999999999999"] {
            assert_eq!(told(Close::Doubled, reason), None, "{reason}");
        }
        assert_eq!(LaterStart::told(&ConnectionError::TimedOut), None);
    }
}
