//! The outcome of a call, and its encoding in the headers `grpc-status` and `grpc-message`.

use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use quorate_http::grpc::{CallError, MESSAGE_HEADER, STATUS_HEADER};
use thiserror::Error;

/// Maximum length of a status message. A longer one is truncated.
pub(super) const MAX_TEXT_BYTES: usize = 2048;

/// What a message escapes. HTTP/2 forbids a space at either end of a value.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The status code of a failed call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The caller gave up.
    Cancelled = 1,
    /// The error has no other code.
    Unknown = 2,
    /// The request is invalid in any state.
    InvalidArgument = 3,
    /// The call timed out. It may still take effect.
    DeadlineExceeded = 4,
    /// The object does not exist.
    NotFound = 5,
    /// The object exists already.
    AlreadyExists = 6,
    /// The caller may not make this call.
    PermissionDenied = 7,
    /// A quota or a size limit is exceeded.
    ResourceExhausted = 8,
    /// The request is invalid in the current state.
    FailedPrecondition = 9,
    /// The call conflicts with another one.
    Aborted = 10,
    /// A value is outside the supported range.
    OutOfRange = 11,
    /// The server does not have this method.
    Unimplemented = 12,
    /// The peer has a fault, or broke the protocol.
    Internal = 13,
    /// The server is unreachable, or the connection was lost. The call may still take effect.
    Unavailable = 14,
    /// Data is lost or corrupt.
    DataLoss = 15,
    /// The caller has no valid credentials.
    Unauthenticated = 16,
}

impl Code {
    const ALL: [Self; 16] = [
        Self::Cancelled,
        Self::Unknown,
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Aborted,
        Self::OutOfRange,
        Self::Unimplemented,
        Self::Internal,
        Self::Unavailable,
        Self::DataLoss,
        Self::Unauthenticated,
    ];
}

/// The error of a call. It is displayed as in the kubelet's events, which drivers' manuals quote.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct Status {
    /// The class of the error. A failure of the transport is [`Code::Unavailable`].
    pub code: Code,
    /// The cause, for people.
    pub message: String,
}

impl Status {
    /// Creates a status.
    #[must_use]
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        let code = match &error {
            CallError::Status { code: number, message } => {
                let code = Code::ALL.into_iter().find(|code| Some(*code as u32) == *number).unwrap_or(Code::Unknown);
                let mut message = percent_decode(message).decode_utf8_lossy().into_owned();
                message.truncate(message.floor_char_boundary(MAX_TEXT_BYTES));
                return Self { code, message };
            }
            CallError::HttpStatus(StatusCode::NOT_FOUND) | CallError::Compressed => Code::Unimplemented,
            CallError::Transport(_) | CallError::HttpStatus(_) | CallError::Truncated | CallError::NoStatus => {
                Code::Unavailable
            }
            CallError::TooLarge { .. } => Code::ResourceExhausted,
            CallError::NoMessage | CallError::ExtraMessage => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}

/// Writes the outcome of a call. `None` is success.
pub(super) fn to_headers(failure: Option<&Status>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(STATUS_HEADER, HeaderValue::from(failure.map_or(0, |status| status.code as u16)));
    if let Some(Status { message, .. }) = failure {
        let encoded = utf8_percent_encode(&message[..message.floor_char_boundary(MAX_TEXT_BYTES)], ESCAPED).to_string();
        // The encoded text has only visible ASCII characters, so it is always a valid value.
        if let Ok(value) = HeaderValue::from_str(&encoded) {
            headers.insert(MESSAGE_HEADER, value);
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::fuzz::from_headers;

    #[test]
    fn statuses_of_other_implementations_are_read() {
        for (number, message, expected) in [
            ("0", "ignored", Ok(())),
            ("5", "no volume \"a\"", Err(Status::new(Code::NotFound, "no volume \"a\""))),
            ("13", "caf%C3%a9%0Aexit%2032", Err(Status::new(Code::Internal, "café\nexit 32"))),
            ("8", "100% full %+1 %4", Err(Status::new(Code::ResourceExhausted, "100% full %+1 %4"))),
            ("17", "%FF", Err(Status::new(Code::Unknown, "\u{fffd}"))),
            ("ok", "", Err(Status::new(Code::Unknown, ""))),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(STATUS_HEADER, HeaderValue::from_static(number));
            headers.insert(MESSAGE_HEADER, HeaderValue::from_static(message));
            assert_eq!(from_headers(&headers), Some(expected));
        }
        assert_eq!(from_headers(&HeaderMap::new()), None);
    }

    #[test]
    fn every_code_is_written_with_its_number() {
        for (index, code) in Code::ALL.into_iter().enumerate() {
            let headers = to_headers(Some(&Status::new(code, " 5% é\r\n")));
            assert_eq!(headers[STATUS_HEADER], (index + 1).to_string());
            assert_eq!(headers[MESSAGE_HEADER], "%205%25%20%C3%A9%0D%0A");
        }
    }

    #[test]
    fn long_message_is_cut_between_characters() {
        let headers = to_headers(Some(&Status::new(Code::Internal, "€".repeat(1000))));
        assert_eq!(from_headers(&headers), Some(Err(Status::new(Code::Internal, "€".repeat(682)))));
    }
}
