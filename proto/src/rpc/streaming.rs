//! Streaming pod connections: exec, attach, file copy and port forwarding.
//!
//! A client opens a dedicated stream with [`Request::Connect`](crate::request::Request::Connect).
//! The stream is then full duplex. The client sends [`Input`] frames and the pod sends
//! [`Response`](crate::request::Response) frames, the last of which reports the outcome. Adapters
//! for other protocols only need to translate these frames.
//!
//! Each direction ends with an explicit final frame. A stream that closes without one means that
//! the peer disconnected and the data is incomplete.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use crate::codec::bounded_vec;

/// Maximum payload of one data frame in bytes. [`Input`] frames use the
/// [`CONTROL`](crate::codec::cap::CONTROL) size limit.
pub const MAX_DATA: usize = 32 << 10;

/// Maximum number of command arguments, including the program. This is more than `kubectl` can fit
/// into its request URL.
pub const MAX_ARGS: usize = 8192;

/// A command has more than [`MAX_ARGS`] arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("command has {0} arguments, exceeding the limit of {MAX_ARGS}")]
pub struct TooManyArgs(pub usize);

/// A request to open a stream to a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container, which port forwarding does not need. `None` selects the default container.
    pub container: Option<String>,
    /// The kind of stream.
    pub purpose: StreamKind,
    /// The name of the requesting user, set by the node that forwards the request. A request from a
    /// node is never forwarded again.
    pub requested_by: Option<String>,
}

/// The kind of a pod stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamKind {
    /// Runs a command in the container. Responses: `Data` and `Stderr`, then `Exited`.
    Exec {
        /// The program and its arguments, at most [`MAX_ARGS`]. They are not passed through a
        /// shell.
        #[serde(deserialize_with = "words")]
        command: Vec<String>,
        /// Whether to connect the client's input to stdin. Otherwise stdin is empty.
        stdin: bool,
        /// Whether to allocate a terminal. All output is then sent as `Data`.
        tty: bool,
    },
    /// Attaches to the container's main process. Responses: `Data` and `Stderr`, then `End`.
    Attach {
        /// Whether to forward the client's input. Requires a container with `stdin` enabled.
        stdin: bool,
    },
    /// Reads a file or directory tree. Responses: `Data` frames of a tar archive whose first entry
    /// is the requested path, then `End`.
    Read {
        /// The path in the container.
        path: String,
    },
    /// Extracts a tar archive that the client sends. Response: `End` once everything is written.
    Write {
        /// The existing directory to extract into.
        path: String,
    },
    /// Connects to a port of the pod. Responses: `Data`, then `End` when the pod closes its sending
    /// side. The pod may still be reading.
    Port(u16),
    /// Like `Exec`, with the options of `docker exec`.
    ExecWith {
        /// The program and its arguments, at most [`MAX_ARGS`].
        #[serde(deserialize_with = "words")]
        command: Vec<String>,
        /// Whether to connect the client's input to stdin.
        stdin: bool,
        /// Whether to allocate a terminal.
        tty: bool,
        /// The differences from the container's main process.
        options: Box<ExecOptions>,
    },
    /// Attaches to a container that waits for a client, and then starts it, so that no output is
    /// missed. Fails with `Conflict` unless the container is waiting. Responses: `Done` when the
    /// container has started, then those of `Attach`.
    AttachAndStart {
        /// Whether to forward the client's input. Requires a container with `stdin` enabled.
        stdin: bool,
    },
}

/// The ways in which a command can differ from the main process of its container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOptions {
    /// `USER` or `USER:GROUP`, as names or IDs.
    pub user: Option<String>,
    /// The working directory.
    pub working_directory: Option<String>,
    /// Additional variables as `NAME=VALUE`, at most [`MAX_ARGS`].
    #[serde(deserialize_with = "words")]
    pub environment: Vec<String>,
    /// Whether to discard the output, and report exit code 0 as soon as the command has started.
    pub is_detached: bool,
}

/// A frame sent by the client of a pod stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// Input data, at most [`MAX_DATA`] bytes.
    Data(Bytes),
    /// End of input.
    End,
    /// The new size of the client's terminal.
    Resize(TerminalSize),
}

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// The width in characters.
    pub columns: u16,
    /// The height in lines.
    pub rows: u16,
}

impl StreamKind {
    /// Returns a one-word name that reveals nothing about the stream's contents.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Exec { .. } | Self::ExecWith { .. } => "exec",
            Self::Attach { .. } | Self::AttachAndStart { .. } => "attach",
            Self::Read { .. } => "read",
            Self::Write { .. } => "write",
            Self::Port(_) => "port",
        }
    }

    /// Returns the user that a command is to run as instead of the container's.
    #[must_use]
    pub fn requested_user(&self) -> Option<&str> {
        match self {
            Self::ExecWith { options, .. } => options.user.as_deref(),
            _ => None,
        }
    }
}

impl Connect {
    /// Describes the failed operation, for the `what` of an error.
    #[must_use]
    pub fn failure_summary(&self) -> String {
        let pod = &self.pod;
        match &self.purpose {
            StreamKind::Exec { .. } | StreamKind::ExecWith { .. } => format!("failed to exec in pod/{pod}"),
            StreamKind::Attach { .. } | StreamKind::AttachAndStart { .. } => format!("failed to attach to pod/{pod}"),
            StreamKind::Read { path } => format!("failed to copy {path} from pod/{pod}"),
            StreamKind::Write { path } => format!("failed to copy to {path} in pod/{pod}"),
            StreamKind::Port(port) => format!("failed to connect to port {port} of pod/{pod}"),
        }
    }
}

/// Checks a command's argument count.
///
/// # Errors
/// Fails if the count exceeds [`MAX_ARGS`].
pub const fn check_arg_count(words: usize) -> Result<(), TooManyArgs> {
    if words > MAX_ARGS { Err(TooManyArgs(words)) } else { Ok(()) }
}

fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    bounded_vec::list(deserializer, check_arg_count)
}

/// Splits `bytes` into chunks that each fit into one frame.
pub fn frame_chunks(mut bytes: Bytes) -> impl Iterator<Item = Bytes> + Send {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(MAX_DATA))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{self, cap};

    #[test]
    fn chunks_fit_frames_and_preserve_data() {
        let bytes = Bytes::from((0..100_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<u8>>());
        let cut: Vec<_> = frame_chunks(bytes.clone()).collect();
        assert_eq!(cut.concat(), bytes);
        for piece in cut {
            codec::frame(&Input::Data(piece), cap::CONTROL).unwrap();
        }
        assert_eq!(frame_chunks(Bytes::new()).count(), 0);
    }

    #[test]
    fn too_many_args_are_rejected_before_decoding() {
        let frame = |words| {
            let purpose = StreamKind::Exec { command: vec![String::new(); words], stdin: false, tty: false };
            codec::encode(&purpose, cap::API).unwrap()
        };
        codec::decode::<StreamKind>(&frame(MAX_ARGS), cap::API).unwrap();
        // Keep only the version, the variant and the length prefix of one million.
        let error = codec::decode::<StreamKind>(&frame(1_000_000)[..7], cap::API).unwrap_err();
        assert_eq!(error.to_string(), "malformed: command has 1000000 arguments, exceeding the limit of 8192");
    }
}
