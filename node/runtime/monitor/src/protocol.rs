//! The protocol between the daemon and a monitor.
//!
//! A frame is a channel byte, a big-endian 32-bit length and a payload. A connection carries one
//! request and its reply. After `Watch` and `Attach` it stays open for events and streams.

use std::{path::PathBuf, time::Duration};

use crate::{
    fields::{DecodeError, Fields, Writer},
    log_format::Stream,
    record::{Exit, ProcessIdentity},
};

/// Increases when a message or a field is added, or the daemon must know of a change in behaviour.
pub const VERSION: u32 = 3;

/// The name of the socket in the monitor's directory.
pub const SOCKET_NAME: &str = "monitor.sock";

/// The length of a frame's header in bytes.
pub const HEADER_SIZE: usize = 5;

/// The longest payload of a frame in bytes.
pub const MAX_PAYLOAD: usize = 64 * 1024;

/// The time after which the monitor kills the OCI runtime's `create` or `start`.
pub const RUNTIME_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of user and group IDs in a pod's user namespace.
pub const USER_NAMESPACE_SIZE: u32 = 65_536;

const MESSAGE_CHANNEL: u8 = 0;
const STDIN_CHANNEL: u8 = 1;
const STDOUT_CHANNEL: u8 = 2;
const STDERR_CHANNEL: u8 = 3;

/// A kind of namespace that a monitor can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Namespace {
    /// The network namespace. It starts with only a loopback interface, which is down.
    Network,
    /// The IPC namespace.
    Ipc,
    /// The UTS namespace.
    Uts,
    /// The user namespace, which owns the others.
    User,
}

/// The configuration of a monitor.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodConfig {
    /// Whether to create a network namespace.
    pub network: bool,
    /// Whether to create an IPC namespace.
    pub ipc: bool,
    /// If set, creates a UTS namespace with this hostname.
    pub hostname: Option<String>,
    /// The absolute paths of existing cgroups for the monitor itself, one per hierarchy.
    pub cgroups: Vec<PathBuf>,
    /// If set, creates a user namespace whose root is this user and group of the host.
    pub first_host_id: Option<u32>,
}

/// What a monitor reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodInfo {
    /// The monitor's protocol version.
    pub version: u32,
    /// The monitor's process.
    pub monitor: ProcessIdentity,
    /// The monitor's descriptor of the network namespace.
    pub network_fd: Option<i32>,
    /// The monitor's descriptor of the IPC namespace.
    pub ipc_fd: Option<i32>,
    /// The monitor's descriptor of the UTS namespace.
    pub uts_fd: Option<i32>,
    /// The monitor's descriptor of the user namespace.
    pub user_fd: Option<i32>,
}

/// The size limits of a container's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRotation {
    /// The size of a file in bytes. A file exceeds it only if a single entry does.
    pub max_size: u64,
    /// The number of files, including the current one: 1 to 16.
    pub max_files: u32,
}

impl Default for LogRotation {
    fn default() -> Self {
        Self { max_size: 10_000_000, max_files: 3 }
    }
}

/// A container to create. All paths are absolute, and their directories exist.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerConfig {
    /// The container's ID in the OCI runtime.
    pub id: String,
    /// The OCI runtime's executable.
    pub runtime: PathBuf,
    /// The runtime's arguments before the subcommand, such as its state directory.
    pub runtime_arguments: Vec<String>,
    /// The bundle's directory.
    pub bundle: PathBuf,
    /// The record's file, which must not exist. The caller removes it.
    pub record: PathBuf,
    /// The log's current file.
    pub log: PathBuf,
    /// The log's limits.
    pub rotation: LogRotation,
    /// The directory of the container's memory cgroup, for the OOM kill count.
    pub memory_cgroup: Option<PathBuf>,
    /// Whether the bundle asks for a terminal.
    pub terminal: bool,
    /// Whether attached clients may write to stdin.
    pub stdin: bool,
    /// Whether stdin closes when the first client's input ends. A terminal is not hung up.
    pub stdin_once: bool,
}

/// The size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TerminalSize {
    /// The width.
    pub columns: u16,
    /// The height.
    pub rows: u16,
}

/// A frame from the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Configures a new monitor. It is sent once, on the monitor's stdin.
    Setup(PodConfig),
    /// Asks for the [`PodInfo`].
    Info,
    /// Runs the runtime's `create`.
    Create(ContainerConfig),
    /// Runs the runtime's `start`.
    Start {
        /// The container's ID.
        id: String,
    },
    /// Subscribes to exits.
    Watch,
    /// Subscribes to a container's output.
    Attach {
        /// The container's ID.
        id: String,
        /// Whether the client also sends input.
        stdin: bool,
    },
    /// Input for the attached container.
    Input(Vec<u8>),
    /// Ends this client's input.
    CloseInput,
    /// Resizes a container's terminal.
    Resize {
        /// The container's ID.
        id: String,
        /// The new size.
        size: TerminalSize,
    },
    /// Ends a monitor that has no containers.
    Shutdown,
}

/// The class of a failure that a monitor reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// A system call failed, or the class is unknown to this version.
    System = 0,
    /// The request is invalid or unknown to the monitor.
    InvalidRequest = 1,
    /// The container does not exist or has exited.
    NotFound = 2,
    /// The request does not suit the state of the container or the pod.
    Conflict = 3,
    /// The OCI runtime failed. The message is its output.
    Runtime = 4,
    /// The client read too slowly and was disconnected.
    TooSlow = 5,
}

/// A frame from a monitor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The answer to `Setup` and `Info`.
    Info(PodInfo),
    /// The answer to `Create`: the container's main process.
    Created(ProcessIdentity),
    /// Output of the attached container.
    Output(Stream, Vec<u8>),
    /// A container has exited, and its record is durable.
    Exited {
        /// The container's ID.
        id: String,
        /// How it ended.
        exit: Exit,
    },
    /// The request failed.
    Failed {
        /// The class of the failure.
        kind: FailureKind,
        /// The cause.
        message: String,
    },
}

/// Returns the length of the frame that starts with `header`, including the header.
pub fn frame_length(header: [u8; HEADER_SIZE]) -> Result<usize, DecodeError> {
    let [_, length @ ..] = header;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_PAYLOAD {
        return Err(DecodeError::TooLarge { limit: MAX_PAYLOAD });
    }
    Ok(HEADER_SIZE + length)
}

fn join_frame(channel: u8, payload: &[u8]) -> Vec<u8> {
    // The receiver rejects every length that does not fit.
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    [&[channel][..], &length.to_be_bytes(), payload].concat()
}

/// Returns the channel and the payload of exactly one frame.
fn split_frame(frame: &[u8]) -> Result<(u8, &[u8]), DecodeError> {
    let (header, payload) = frame.split_first_chunk().ok_or(DecodeError::Malformed)?;
    if frame_length(*header)? != frame.len() {
        return Err(DecodeError::Malformed);
    }
    Ok((header[0], payload))
}

impl ContainerConfig {
    fn write(&self, writer: &mut Writer) {
        writer.put("id", &self.id);
        writer.put_path("runtime", &self.runtime);
        for argument in &self.runtime_arguments {
            writer.put("argument", argument);
        }
        writer.put_path("bundle", &self.bundle);
        writer.put_path("record", &self.record);
        writer.put_path("log", &self.log);
        writer.put("log_size", self.rotation.max_size);
        writer.put("log_files", self.rotation.max_files);
        if let Some(cgroup) = &self.memory_cgroup {
            writer.put_path("memory_cgroup", cgroup);
        }
        writer.put("terminal", self.terminal);
        writer.put("stdin", self.stdin);
        writer.put("stdin_once", self.stdin_once);
    }

    fn read(fields: &Fields<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: fields.get("id")?,
            runtime: fields.path("runtime")?,
            runtime_arguments: fields.list("argument")?,
            bundle: fields.path("bundle")?,
            record: fields.path("record")?,
            log: fields.path("log")?,
            rotation: LogRotation { max_size: fields.get("log_size")?, max_files: fields.get("log_files")? },
            memory_cgroup: fields.paths("memory_cgroup").next(),
            terminal: fields.get("terminal")?,
            stdin: fields.get("stdin")?,
            stdin_once: fields.get("stdin_once")?,
        })
    }
}

impl Request {
    /// Returns the request as a frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        match self {
            Self::Input(bytes) => return join_frame(STDIN_CHANNEL, bytes),
            Self::Setup(config) => {
                writer.put("type", "setup");
                writer.put("network", config.network);
                writer.put("ipc", config.ipc);
                writer.put_optional("hostname", config.hostname.as_ref());
                writer.put_optional("first_host_id", config.first_host_id);
                for cgroup in &config.cgroups {
                    writer.put_path("cgroup", cgroup);
                }
            }
            Self::Info => writer.put("type", "info"),
            Self::Create(config) => {
                writer.put("type", "create");
                config.write(&mut writer);
            }
            Self::Start { id } => {
                writer.put("type", "start");
                writer.put("id", id);
            }
            Self::Watch => writer.put("type", "watch"),
            Self::Attach { id, stdin } => {
                writer.put("type", "attach");
                writer.put("id", id);
                writer.put("stdin", stdin);
            }
            Self::CloseInput => writer.put("type", "close_input"),
            Self::Resize { id, size } => {
                writer.put("type", "resize");
                writer.put("id", id);
                writer.put("columns", size.columns);
                writer.put("rows", size.rows);
            }
            Self::Shutdown => writer.put("type", "shutdown"),
        }
        join_frame(MESSAGE_CHANNEL, &writer.bytes)
    }

    /// Parses exactly one frame.
    pub fn decode(frame: &[u8]) -> Result<Self, DecodeError> {
        let fields = match split_frame(frame)? {
            (MESSAGE_CHANNEL, payload) => Fields::parse(payload)?,
            (STDIN_CHANNEL, payload) => return Ok(Self::Input(payload.to_vec())),
            _ => return Err(DecodeError::UnknownType),
        };
        Ok(match fields.get::<String>("type")?.as_str() {
            "setup" => Self::Setup(PodConfig {
                network: fields.get("network")?,
                ipc: fields.get("ipc")?,
                hostname: fields.optional("hostname")?,
                cgroups: fields.paths("cgroup").collect(),
                first_host_id: fields.optional("first_host_id")?,
            }),
            "info" => Self::Info,
            "create" => Self::Create(ContainerConfig::read(&fields)?),
            "start" => Self::Start { id: fields.get("id")? },
            "watch" => Self::Watch,
            "attach" => Self::Attach { id: fields.get("id")?, stdin: fields.get("stdin")? },
            "close_input" => Self::CloseInput,
            "resize" => {
                let size = TerminalSize { columns: fields.get("columns")?, rows: fields.get("rows")? };
                Self::Resize { id: fields.get("id")?, size }
            }
            "shutdown" => Self::Shutdown,
            _ => return Err(DecodeError::UnknownType),
        })
    }
}

impl Reply {
    /// Returns the reply as a frame.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        match self {
            Self::Output(Stream::Stdout, bytes) => return join_frame(STDOUT_CHANNEL, bytes),
            Self::Output(Stream::Stderr, bytes) => return join_frame(STDERR_CHANNEL, bytes),
            Self::Done => writer.put("type", "done"),
            Self::Info(info) => {
                writer.put("type", "info");
                writer.put("version", info.version);
                writer.put("pid", info.monitor.pid);
                writer.put("start", info.monitor.start_ticks);
                writer.put_optional("network_fd", info.network_fd);
                writer.put_optional("ipc_fd", info.ipc_fd);
                writer.put_optional("uts_fd", info.uts_fd);
                writer.put_optional("user_fd", info.user_fd);
            }
            Self::Created(process) => {
                writer.put("type", "created");
                writer.put("pid", process.pid);
                writer.put("start", process.start_ticks);
            }
            Self::Exited { id, exit } => {
                writer.put("type", "exited");
                writer.put("id", id);
                exit.write(&mut writer);
            }
            Self::Failed { kind, message } => {
                writer.put("type", "failed");
                writer.put("kind", *kind as u32);
                writer.put("message", message);
            }
        }
        join_frame(MESSAGE_CHANNEL, &writer.bytes)
    }

    /// Parses exactly one frame.
    pub fn decode(frame: &[u8]) -> Result<Self, DecodeError> {
        let fields = match split_frame(frame)? {
            (MESSAGE_CHANNEL, payload) => Fields::parse(payload)?,
            (STDOUT_CHANNEL, payload) => return Ok(Self::Output(Stream::Stdout, payload.to_vec())),
            (STDERR_CHANNEL, payload) => return Ok(Self::Output(Stream::Stderr, payload.to_vec())),
            _ => return Err(DecodeError::UnknownType),
        };
        let process = || Ok(ProcessIdentity { pid: fields.get("pid")?, start_ticks: fields.get("start")? });
        Ok(match fields.get::<String>("type")?.as_str() {
            "done" => Self::Done,
            "info" => Self::Info(PodInfo {
                version: fields.get("version")?,
                monitor: process()?,
                network_fd: fields.optional("network_fd")?,
                ipc_fd: fields.optional("ipc_fd")?,
                uts_fd: fields.optional("uts_fd")?,
                user_fd: fields.optional("user_fd")?,
            }),
            "created" => Self::Created(process()?),
            "exited" => Self::Exited { id: fields.get("id")?, exit: Exit::read(&fields)? },
            "failed" => {
                let kind = match fields.get::<u32>("kind")? {
                    1 => FailureKind::InvalidRequest,
                    2 => FailureKind::NotFound,
                    3 => FailureKind::Conflict,
                    4 => FailureKind::Runtime,
                    5 => FailureKind::TooSlow,
                    _ => FailureKind::System,
                };
                Self::Failed { kind, message: fields.get("message")? }
            }
            _ => return Err(DecodeError::UnknownType),
        })
    }
}
