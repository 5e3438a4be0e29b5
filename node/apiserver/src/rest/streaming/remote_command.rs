//! A process in a container, as clients of Kubernetes speak with it: on channels that have numbers or names, in JSON where it is not about bytes.
//!
//! Invariant: the last that a client is told is how the process ended, so that `kubectl exec` ends with the same code.

mod spdy;
mod websocket;

use bytes::Bytes;
use quorate_proto::{
    error::Refusal,
    rpc::{
        Answer,
        streaming::{Input, TerminalSize},
    },
};
use serde::Deserialize;
use serde_json::json;

pub(crate) use self::{spdy::OverSpdy, websocket::OverWebSocket};
use super::wrong;
use crate::rest::status::Failure;

/// The number of the one connection that a client has here.
const ONLY: u32 = 0;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;

/// The most bytes that say how large a terminal is.
const MAX_SIZE: usize = 256;

/// What a client says of its terminal.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Size {
    width: u16,
    height: u16,
}

/// Understands what a client says to a process.
#[derive(Default)]
struct Hearing {
    /// What has come of the size of its terminal.
    size: Vec<u8>,
}

impl Hearing {
    /// What bytes on a channel mean; `None` if more have to come.
    fn hear(&mut self, channel: u8, bytes: Bytes) -> Result<Option<Input>, Refusal> {
        match channel {
            STDIN => Ok(Some(Input::Data(bytes))),
            RESIZE => self.resize(&bytes),
            _ => Err(wrong(format!("the client spoke on channel {channel}, which is not for it to speak on"))),
        }
    }

    fn resize(&mut self, bytes: &[u8]) -> Result<Option<Input>, Refusal> {
        self.size.extend_from_slice(bytes);
        if self.size.len() > MAX_SIZE {
            return Err(wrong(format!("the size of the client's terminal has more than {MAX_SIZE} bytes")));
        }
        if !self.size.trim_ascii_end().ends_with(b"}") {
            return Ok(None);
        }
        let size = serde_json::from_slice::<Size>(&self.size)
            .map_err(|error| wrong(format!("the size of the client's terminal cannot be read: {error}")))?;
        self.size.clear();
        Ok(Some(Input::Resize(TerminalSize { columns: size.width, rows: size.height })))
    }
}

/// What a client is told for an answer: on which channel, what, and whether nothing follows.
fn told(answer: Answer) -> (u8, Bytes, bool) {
    let status = match answer {
        Answer::Data(bytes) => return (STDOUT, bytes, false),
        Answer::Stderr(bytes) => return (STDERR, bytes, false),
        Answer::Exited(0) | Answer::End => json!({"metadata": {}, "status": "Success"}),
        Answer::Exited(code) => {
            // What does not fit is no code that a process ends with.
            let code = u8::try_from(code).unwrap_or(1).to_string();
            json!({
                "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
                "message": format!("command terminated with exit code {code}"),
                "details": {"causes": [{"reason": "ExitCode", "message": code}]},
            })
        }
        Answer::Refused(refusal) => Failure::from(refusal).status(),
        _ => Failure::unexpected().status(),
    };
    (ERROR, status.to_string().into(), true)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn kubectl_exec_ends_with_the_code_of_the_command() {
        let status = |answer| {
            let (channel, text, ends) = told(answer);
            assert_eq!((channel, ends), (ERROR, true));
            serde_json::from_slice::<Value>(&text).unwrap()
        };
        let failed = status(Answer::Exited(3));
        assert_eq!((&failed["status"], &failed["reason"]), (&json!("Failure"), &json!("NonZeroExitCode")));
        assert_eq!(failed["details"]["causes"], json!([{"reason": "ExitCode", "message": "3"}]));
        assert_eq!(status(Answer::Exited(0))["status"], "Success");
        assert_eq!(status(Answer::Exited(-1))["details"]["causes"][0]["message"], "1");
    }

    #[test]
    fn the_size_of_a_terminal_may_come_in_parts_and_is_no_novel() {
        let mut hearing = Hearing::default();
        let mut hear = |text: &'static str| hearing.hear(RESIZE, Bytes::from_static(text.as_bytes()));
        assert_eq!(hear(r#"{"Width":80,"#), Ok(None));
        let size = TerminalSize { columns: 80, rows: 24 };
        assert_eq!(hear("\"Height\":24}\n"), Ok(Some(Input::Resize(size))));
        assert!(hear("{}").is_err());
        let mut hearing = Hearing::default();
        assert!(hearing.hear(RESIZE, vec![b' '; MAX_SIZE + 1].into()).is_err());
        assert!(hearing.hear(STDOUT, Bytes::from_static(b"x")).is_err());
    }
}
