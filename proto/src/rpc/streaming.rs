//! Connections with pods: a command in a container, its main process, its files, a port.
//!
//! They are asked for on a stream of their own, by [`Request::Connect`](crate::request::Request::Connect). From then on both sides speak
//! at their own pace: the caller in [`Input`] frames, the pod in [`Answer`](crate::request::Answer) frames, the last of which says how it
//! ended. Whatever serves them to other clients translates these frames, and needs to know nothing else.
//!
//! Invariant: an end is said. Who stops speaking without having said it has gone, and what it was about to say is not taken for whole.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use crate::codec::bounded_vec;

/// The most bytes of data in one frame; frames of [`Input`] have the cap [`CONTROL`](crate::wire::cap::CONTROL).
pub const MAX_DATA: usize = 32 << 10;

/// The most words of a command, the program among them: more than `kubectl` can ask for, which has them all in one URL.
pub const MAX_WORDS: usize = 8192;

/// A command has so many words, which are more than [`MAX_WORDS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a command of {0} words is beyond the limit of {MAX_WORDS}")]
pub struct TooManyWords(pub usize);

/// With which pod a connection is, and what for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container; a port needs none. Otherwise [the pod's default](crate::container) is meant without one, which older versions refuse
    /// to choose of several.
    pub container: Option<String>,
    /// What for.
    pub purpose: Purpose,
    /// Set by the node that a user asked, when it passes the request on: that user's name. What a node asks is not passed on again.
    pub asked_by: Option<String>,
}

/// What a connection with a pod is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Runs a command in the container. Answer: `Data` and `Stderr` as it writes, then `Exited`.
    Exec {
        /// The program and its arguments, at most [`MAX_WORDS`]; no shell reads them.
        #[serde(deserialize_with = "words")]
        command: Vec<String>,
        /// It reads what the caller sends; otherwise it has nothing to read.
        stdin: bool,
        /// It has a terminal, and writes all to `Data`.
        tty: bool,
    },
    /// Joins the container's main process. Answer: `Data` and `Stderr` as it writes, then `End`.
    Attach {
        /// It reads what the caller sends, if the container was made to read.
        stdin: bool,
    },
    /// Reads a file, or a directory with all in it. Answer: `Data`, together a tar archive whose first entry is what was asked for, then
    /// `End`.
    Read {
        /// Its path in the container.
        path: String,
    },
    /// Writes files: the caller sends a tar archive. Answer: `End`, when all is written.
    Write {
        /// The directory that the archive's entries are put in. It exists.
        path: String,
    },
    /// Connects to a port of the pod. Answer: `Data`, then `End` when the pod has said all it had to say; it may still listen.
    Port(u16),
}

/// What the caller of a connection says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// Bytes for whoever listens, at most [`MAX_DATA`].
    Data(Bytes),
    /// There are no more of them.
    End,
    /// The caller's terminal has this size.
    Resize(TerminalSize),
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Characters in a line.
    pub columns: u16,
    /// Lines.
    pub rows: u16,
}

impl Purpose {
    /// One word for it, which tells nothing of what is said.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Exec { .. } => "exec",
            Self::Attach { .. } => "attach",
            Self::Read { .. } => "read",
            Self::Write { .. } => "write",
            Self::Port(_) => "port",
        }
    }
}

impl Connect {
    /// What did not happen if the connection is refused.
    #[must_use]
    pub fn undone(&self) -> String {
        let pod = &self.pod;
        match &self.purpose {
            Purpose::Exec { .. } => format!("no command was run in pod/{pod}"),
            Purpose::Attach { .. } => format!("pod/{pod} was not attached to"),
            Purpose::Read { path } => format!("{path} was not copied from pod/{pod}"),
            Purpose::Write { path } => format!("nothing was copied to {path} in pod/{pod}"),
            Purpose::Port(port) => format!("port {port} of pod/{pod} was not connected"),
        }
    }
}

/// Looks at how many words a command has.
///
/// # Errors
/// If they are too many.
pub const fn check_words(words: usize) -> Result<(), TooManyWords> {
    if words > MAX_WORDS { Err(TooManyWords(words)) } else { Ok(()) }
}

fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    bounded_vec::list(deserializer, check_words)
}

/// Cuts bytes into pieces that fit a frame.
pub fn pieces(mut bytes: Bytes) -> impl Iterator<Item = Bytes> + Send {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(MAX_DATA))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{self, cap};

    #[test]
    fn bytes_are_cut_into_frames_that_fit_and_none_is_lost() {
        let bytes = Bytes::from((0..100_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<u8>>());
        let cut: Vec<_> = pieces(bytes.clone()).collect();
        assert_eq!(cut.concat(), bytes);
        for piece in cut {
            codec::frame(&Input::Data(piece), cap::CONTROL).unwrap();
        }
        assert_eq!(pieces(Bytes::new()).count(), 0);
    }

    #[test]
    fn a_command_of_too_many_words_is_refused_before_any_of_them_is_read() {
        let frame = |words| {
            let purpose = Purpose::Exec { command: vec![String::new(); words], stdin: false, tty: false };
            codec::encode(&purpose, cap::API).unwrap()
        };
        codec::decode::<Purpose>(&frame(MAX_WORDS), cap::API).unwrap();
        // The version, what it is for, and that there are a million words: none follows.
        let error = codec::decode::<Purpose>(&frame(1_000_000)[..7], cap::API).unwrap_err();
        assert_eq!(error.to_string(), "malformed: a command of 1000000 words is beyond the limit of 8192");
    }
}
