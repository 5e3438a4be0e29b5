//! The lifecycle of one container, from the runtime's `create` to its durable exit.

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::net::UnixListener},
    path::{Path, PathBuf},
    process::{self, ExitStatus},
};

use crate::{
    failure::{Context as _, Failure},
    log_format::{MAX_FILES, Stream},
    log_writer::LogWriter,
    pod::read_stat,
    protocol::{ContainerConfig, FailureKind, Reply, TerminalSize},
    record::{Exit, ProcessIdentity, Record, START_FAILURE_CODE, UnixNanos, parse_oom_kills},
    record_file::RecordFile,
    runtime::{self, RuntimeCall},
    stdio::{Input, Output, container_pipe},
    sys,
};

const MAX_ID: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Creating,
    Created,
    Starting { since: UnixNanos },
    Started,
}

/// The end of the main process.
#[derive(Clone, Copy)]
struct Termination {
    code: u8,
    time: UnixNanos,
}

/// A path in the monitor's directory, which is removed on drop.
struct ScratchPath(PathBuf);

impl ScratchPath {
    /// The path is short enough for a socket address, and valid in the runtime's process.
    fn new(key: u64, extension: &str) -> Self {
        Self(format!("/proc/{}/cwd/{key}.{extension}", process::id()).into())
    }
}

impl Drop for ScratchPath {
    fn drop(&mut self) {
        // It may never have been created, and a leftover goes with the monitor's directory.
        drop(fs::remove_file(&self.0));
    }
}

/// The socket over which the runtime sends the terminal.
struct ConsoleSocket {
    listener: UnixListener,
    _path: ScratchPath,
}

/// A container whose exit has not been announced yet.
pub struct Container {
    pub key: u64,
    pub config: ContainerConfig,
    pub call: Option<RuntimeCall>,
    pub input: Input,
    pub outputs: Vec<Output>,
    pub log: LogWriter,
    phase: Phase,
    termination: Option<Termination>,
    record: Record,
    record_file: RecordFile,
    is_record_stale: bool,
    pid_file: ScratchPath,
    console: Option<ConsoleSocket>,
    /// Stays open until the exit, because closing it would send `SIGHUP`.
    terminal: Option<File>,
}

impl Container {
    /// Writes the record and opens the log. [`Self::create`] must follow.
    pub fn new(key: u64, config: ContainerConfig, record: Record) -> Result<Self, Failure> {
        validate(&config).map_err(|message| Failure::new(FailureKind::InvalidRequest, message))?;
        let log = LogWriter::open(&config.log, config.rotation)
            .context(format_args!("open the log {}", config.log.display()))?;
        let record_file = RecordFile::create(&config.record, &record)
            .context(format_args!("create the record {}", config.record.display()))?;
        Ok(Self {
            key,
            config,
            call: None,
            input: Input::default(),
            outputs: Vec::new(),
            log,
            phase: Phase::Creating,
            termination: None,
            record,
            record_file,
            is_record_stale: false,
            pid_file: ScratchPath::new(key, "pid"),
            console: None,
            terminal: None,
        })
    }

    /// Begins the runtime's `create`. After a failure, the container counts as exited.
    pub fn create(&mut self, client: u64) -> Result<(), Failure> {
        let spawned = self.spawn_create(client);
        if spawned.is_err() {
            self.terminate(START_FAILURE_CODE);
        }
        spawned.context(format_args!("run {}", self.config.runtime.display()))
    }

    fn spawn_create(&mut self, client: u64) -> io::Result<()> {
        let mut command = runtime::command(&self.config, "create");
        command.arg("--bundle").arg(&self.config.bundle).arg("--pid-file").arg(&self.pid_file.0);
        // Even an unused stream is a pipe, which is closed at once. The runtime could pass on the node's
        // `/dev/null`, and give it to the container's user.
        let (stdin_reader, stdin_writer) = container_pipe()?;
        let (stdout_reader, stdout_writer) = container_pipe()?;
        command.stdin(stdin_reader).stdout(stdout_writer);
        if self.config.terminal {
            let path = ScratchPath::new(self.key, "console");
            let listener = UnixListener::bind(&path.0)?;
            listener.set_nonblocking(true)?;
            command.arg("--console-socket").arg(&path.0);
            self.console = Some(ConsoleSocket { listener, _path: path });
        } else {
            self.outputs.push(Output::new(Stream::Stdout, nonblocking(stdout_reader)?));
            if self.config.stdin {
                self.input.sink = Some(nonblocking(stdin_writer)?);
            }
        }
        command.arg(&self.config.id);
        self.call = Some(RuntimeCall::spawn(command, client)?);
        Ok(())
    }

    /// Begins the runtime's `start`.
    pub fn start(&mut self, client: u64) -> Result<(), Failure> {
        if self.phase != Phase::Created || self.termination.is_some() {
            return Err(Failure::new(FailureKind::Conflict, "the container is not in the created state"));
        }
        let mut command = runtime::command(&self.config, "start");
        command.arg(&self.config.id);
        let since = sys::now();
        let call =
            RuntimeCall::spawn(command, client).context(format_args!("run {}", self.config.runtime.display()))?;
        self.call = Some(call);
        self.phase = Phase::Starting { since };
        Ok(())
    }

    pub fn resize(&self, size: TerminalSize) -> Result<(), Failure> {
        let Some(terminal) = &self.terminal else {
            return Err(Failure::new(FailureKind::Conflict, "the container has no terminal"));
        };
        sys::resize_terminal(terminal, size).context("resize the terminal")
    }

    pub fn awaits_start(&self) -> bool {
        self.phase == Phase::Created
    }

    pub fn is_creating(&self) -> bool {
        self.phase == Phase::Creating
    }

    /// Handles the exit of any child. If it was this container's runtime call, returns the waiting
    /// client and its reply.
    pub fn child_exited(&mut self, pid: u32, status: ExitStatus) -> Option<(u64, Reply)> {
        if self.live_pid() == Some(pid) {
            self.terminate(sys::exit_code(status));
            return None;
        }
        let mut call = self.call.take_if(|call| call.pid == pid)?;
        let outcome = call.finish(status).and_then(|()| match self.phase {
            Phase::Starting { since } => {
                self.phase = Phase::Started;
                self.record.started_at = Some(since);
                Ok(Reply::Done)
            }
            _ => self.adopt_process(&mut call).map(Reply::Created).context("take over the created container"),
        });
        if outcome.is_err() {
            match self.live_pid() {
                Some(pid) => sys::kill_child(pid),
                None => self.terminate(START_FAILURE_CODE),
            }
        }
        self.is_record_stale = true;
        Some((call.client, outcome.unwrap_or_else(Reply::from)))
    }

    /// Returns the PID of the main process until it is reaped.
    fn live_pid(&self) -> Option<u32> {
        self.record.process.filter(|_| self.termination.is_none()).map(|process| process.pid)
    }

    fn terminate(&mut self, code: u8) {
        self.termination.get_or_insert(Termination { code, time: sys::now() });
    }

    fn adopt_process(&mut self, call: &mut RuntimeCall) -> io::Result<ProcessIdentity> {
        let pid = fs::read_to_string(&self.pid_file.0)?.trim().parse().map_err(io::Error::other)?;
        // The monitor would never see the exit of a process that is not its unreaped child.
        let Some(stat) = read_stat(pid).ok().filter(|stat| stat.parent == process::id()) else {
            return Err(io::Error::other("its process has exited or is not a child of the monitor"));
        };
        let process = ProcessIdentity { pid, start_ticks: stat.start_ticks };
        self.record.process = Some(process);
        if let Some(console) = self.console.take() {
            // The runtime has exited, so its connection and its message are already queued.
            let (socket, _) = console.listener.accept()?;
            let terminal = nonblocking(sys::receive_descriptor(&socket)?)?;
            self.outputs.push(Output::new(Stream::Stdout, terminal.try_clone()?));
            if self.config.stdin {
                self.input.sink = Some(terminal.try_clone()?);
            }
            self.terminal = Some(terminal);
        } else if let Some(stderr) = call.stderr.take() {
            self.outputs.push(Output::new(Stream::Stderr, nonblocking(stderr)?));
        }
        self.phase = Phase::Created;
        Ok(process)
    }

    /// Returns whether the container has ended and its remaining output must be read. A short
    /// command can end before the runtime's `start` does, whose result belongs in the record.
    pub fn needs_draining(&self) -> bool {
        self.termination.is_some() && self.call.is_none() && self.record.exit.is_none()
    }

    /// Closes the streams and puts the exit into the record.
    pub fn complete(&mut self) {
        let Some(termination) = self.termination else { return };
        for output in &mut self.outputs {
            output.close(&mut self.log);
        }
        self.input = Input::default();
        let is_false_success = termination.code == 0 && self.record.started_at.is_none();
        self.record.exit = Some(Exit {
            code: if is_false_success { START_FAILURE_CODE } else { termination.code },
            finished_at: termination.time,
            oom_kills: self.config.memory_cgroup.as_deref().and_then(read_oom_kills),
            lost_log_bytes: self.log.lost_bytes,
        });
        self.is_record_stale = true;
    }

    /// Writes the record if it has changed. After a failure, the next call tries again.
    pub fn save_record(&mut self) {
        if self.is_record_stale {
            self.is_record_stale = self.record_file.write(&self.record).is_err();
        }
    }

    /// Returns whether a timeout or a retry is pending.
    pub fn needs_timer(&self) -> bool {
        self.is_record_stale || self.call.is_some()
    }

    pub fn durable_exit(&self) -> Option<Exit> {
        self.record.exit.filter(|_| !self.is_record_stale)
    }
}

fn validate(config: &ContainerConfig) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let starts_well = config.id.starts_with(|first: char| first.is_ascii_alphanumeric());
    if !starts_well || config.id.len() > MAX_ID || !config.id.bytes().all(is_allowed) {
        return Err(format!("an ID is a letter or digit, then also `_`, `.` or `-`, and at most {MAX_ID} bytes"));
    }
    if !(1..=MAX_FILES).contains(&config.rotation.max_files) || config.rotation.max_size == 0 {
        return Err(format!("a log must have 1 to {MAX_FILES} files of at least 1 byte"));
    }
    let required = [&config.runtime, &config.bundle, &config.record, &config.log];
    if required.into_iter().chain(&config.memory_cgroup).any(|path| path.is_relative()) {
        return Err("the paths of a container must be absolute".to_owned());
    }
    Ok(())
}

fn nonblocking(fd: impl Into<OwnedFd>) -> io::Result<File> {
    let file = File::from(fd.into());
    sys::set_nonblocking(&file)?;
    Ok(file)
}

fn read_oom_kills(cgroup: &Path) -> Option<u64> {
    let mut names = ["memory.events", "memory.oom_control"].into_iter();
    names.find_map(|name| parse_oom_kills(&fs::read_to_string(cgroup.join(name)).ok()?))
}
