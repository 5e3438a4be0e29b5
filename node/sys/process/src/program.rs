//! The description of a call, and the start of its process.

use std::{
    ffi::{OsStr, OsString},
    fs, io, mem,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::search_path::{find_program, search_path};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(150);
const DEFAULT_MAX_OUTPUT: usize = 64 << 20;

/// A call of a program. It has no `Debug`, because its input and environment can hold secrets.
///
/// By default, the program leads a process group of its own, reads from `/dev/null`, and inherits the
/// environment with the C locale, with the system's directories in `PATH`, and without `NOTIFY_SOCKET`.
#[must_use]
pub struct Program {
    pub(crate) name: OsString,
    arg0: Option<OsString>,
    arguments: Vec<OsString>,
    base_environment: BaseEnvironment,
    /// The changes to the base environment, in order. `None` removes a variable.
    variables: Vec<(OsString, Option<OsString>)>,
    directory: Option<PathBuf>,
    pub(crate) input: String,
    pub(crate) stdin: Option<Stdio>,
    pub(crate) stdout: Option<Stdio>,
    pub(crate) stderr: Option<Stdio>,
    pub(crate) accepted: Vec<i32>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) counts_activity: bool,
    pub(crate) max_output: usize,
    pub(crate) grace: Duration,
    pub(crate) has_own_group: bool,
    has_low_priority: bool,
    is_killable: bool,
    lock: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BaseEnvironment {
    Normalized,
    Cleared,
    Unchanged,
}

impl Program {
    /// Prepares a call with a timeout of 150 s. `name` is a path, or is searched.
    pub fn new(name: impl AsRef<OsStr>) -> Self {
        Self {
            name: name.as_ref().to_owned(),
            arg0: None,
            arguments: Vec::new(),
            base_environment: BaseEnvironment::Normalized,
            variables: Vec::new(),
            directory: None,
            input: String::new(),
            stdin: None,
            stdout: None,
            stderr: None,
            accepted: Vec::new(),
            timeout: Some(DEFAULT_TIMEOUT),
            counts_activity: false,
            max_output: DEFAULT_MAX_OUTPUT,
            grace: Duration::ZERO,
            has_own_group: true,
            has_low_priority: false,
            is_killable: false,
            lock: None,
        }
    }

    /// Sets the name under which the process is listed.
    pub fn arg0(mut self, name: &str) -> Self {
        self.arg0 = Some(name.into());
        self
    }

    /// Appends an argument, which every user of the machine can read.
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.arguments.push(argument.as_ref().to_owned());
        self
    }

    /// Appends arguments.
    pub fn args(self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        arguments.into_iter().fold(self, Self::arg)
    }

    /// Inserts arguments before all others.
    pub fn prepend_args(&mut self, arguments: &[&str]) {
        self.arguments.splice(0..0, arguments.iter().map(OsString::from));
    }

    /// Runs the program through another, which takes its command line after `arguments`.
    pub fn wrap(&mut self, name: &str, arguments: &[&str]) {
        self.arguments.insert(0, mem::replace(&mut self.name, name.into()));
        self.prepend_args(arguments);
    }

    /// Sets a variable.
    pub fn env(mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.variables.push((name.as_ref().to_owned(), Some(value.as_ref().to_owned())));
        self
    }

    /// Sets variables.
    pub fn envs(self, variables: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>) -> Self {
        variables.into_iter().fold(self, |program, (name, value)| program.env(name, value))
    }

    /// Removes an inherited variable.
    pub fn env_remove(mut self, name: impl AsRef<OsStr>) -> Self {
        self.variables.push((name.as_ref().to_owned(), None));
        self
    }

    /// Inherits no variables. The program gets `PATH`, `LC_ALL` and those that are set on this call.
    pub const fn isolate_env(mut self) -> Self {
        self.base_environment = BaseEnvironment::Cleared;
        self
    }

    /// Sets the working directory.
    pub fn current_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Sets the text that a run writes to standard input.
    pub fn input(mut self, text: &str) -> Self {
        text.clone_into(&mut self.input);
        self
    }

    /// Redirects standard input.
    pub fn stdin(mut self, stream: impl Into<Stdio>) -> Self {
        self.stdin = Some(stream.into());
        self
    }

    /// Redirects standard output, which a run then does not capture.
    pub fn stdout(mut self, stream: impl Into<Stdio>) -> Self {
        self.stdout = Some(stream.into());
        self
    }

    /// Redirects standard error, which a run then does not capture.
    pub fn stderr(mut self, stream: impl Into<Stdio>) -> Self {
        self.stderr = Some(stream.into());
        self
    }

    /// Adds exit codes that are answers instead of failures, as 0 is.
    pub fn accept(mut self, codes: &[i32]) -> Self {
        self.accepted.extend(codes);
        self
    }

    /// Sets the deadline of a run. In [`Self::run_lines`], it starts again with each line that shows progress.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Like [`Self::timeout`], but the deadline also starts again whenever the program or a child of it computes, or
    /// moves data other than its own output. For work whose duration depends on a size or a link.
    pub const fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.counts_activity = true;
        self.timeout(timeout)
    }

    /// Removes the deadline, for a run that a user waits for and can interrupt.
    pub const fn no_timeout(mut self) -> Self {
        self.timeout = None;
        self
    }

    /// Sets how many bytes are kept of standard output, or of each line in [`Self::run_lines`]. The
    /// default is 64 MiB.
    pub const fn max_output(mut self, bytes: usize) -> Self {
        self.max_output = bytes;
        self
    }

    /// Ends a run with `SIGINT`, and sends `SIGKILL` only after `grace`.
    pub const fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Makes the program yield the CPU and the disk to pods.
    pub const fn low_priority(mut self) -> Self {
        self.has_low_priority = true;
        self
    }

    /// Lets the kernel kill the program when memory is short, even if it spares the daemon.
    pub const fn killable(mut self) -> Self {
        self.is_killable = true;
        self
    }

    /// Makes the program and its children hold a shared `flock` on `file`, if there is one. It shows a
    /// restarted daemon that they still run.
    pub fn shared_lock(mut self, file: Option<PathBuf>) -> Self {
        self.lock = file;
        self
    }

    /// Keeps the program in this process's group, so that it gets Ctrl-C and can prompt on the terminal.
    /// Ending a run then does not reach the program's children.
    pub const fn share_process_group(mut self) -> Self {
        self.has_own_group = false;
        self
    }

    /// Makes the program lead a process group of its own, also after [`Self::foreground`].
    pub const fn own_process_group(mut self) -> Self {
        self.has_own_group = true;
        self
    }

    /// Gives the program this process's environment, group and standard streams, as for an editor.
    pub fn foreground(mut self) -> Self {
        self.base_environment = BaseEnvironment::Unchanged;
        for stream in [&mut self.stdin, &mut self.stdout, &mut self.stderr] {
            stream.get_or_insert_with(Stdio::inherit);
        }
        self.share_process_group()
    }

    /// Starts a child that the caller supervises. It has no deadline, and is killed when it is dropped.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn spawn(self) -> io::Result<tokio::process::Child> {
        tokio::process::Command::from(self.into_command()).kill_on_drop(true).spawn()
    }

    /// Starts a child that may outlive its handle and this process. It needs no runtime.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn spawn_detached(self) -> io::Result<Child> {
        self.into_command().spawn()
    }

    /// Returns the command, for `exec` or for a child that is started in another way. Streams that are
    /// not redirected go to `/dev/null`.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the `Program` that the ban refers callers to")]
    pub fn into_command(self) -> Command {
        let mut words = self.prefix();
        words.push(self.name);
        let first = words.remove(0);
        // With a path, `Command` uses `posix_spawn` although `PATH` is set. A fork of the daemon would
        // copy its page tables, and then fault on every write.
        let mut command = Command::new(find_program(&first).unwrap_or_else(|| PathBuf::from(&first)));
        command.arg0(self.arg0.unwrap_or(first)).args(words).args(self.arguments);
        if self.base_environment == BaseEnvironment::Cleared {
            command.env_clear();
        }
        if self.base_environment != BaseEnvironment::Unchanged {
            command.env("PATH", search_path()).env("LC_ALL", "C").env_remove("NOTIFY_SOCKET");
        }
        for (name, value) in self.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(directory) = self.directory {
            command.current_dir(directory);
        }
        if self.has_own_group {
            command.process_group(0);
        }
        command.stdin(self.stdin.unwrap_or_else(Stdio::null));
        command.stdout(self.stdout.unwrap_or_else(Stdio::null));
        command.stderr(self.stderr.unwrap_or_else(Stdio::null));
        command
    }

    /// Returns the commands that prepare the process. Each of them executes the next.
    fn prefix(&self) -> Vec<OsString> {
        let mut words = Vec::new();
        if let Some(lock) = &self.lock {
            words.extend(["flock", "--shared", "--no-fork"].map(OsString::from));
            words.push(lock.into());
        }
        if self.has_low_priority {
            words.extend(["nice", "-n", "10", "ionice", "--ignore", "-c", "2", "-n", "7"].map(OsString::from));
        }
        // The memory of these programs grows with a tenant's files, so the kernel must be able to kill them.
        let handles_volumes = self.is_killable || self.has_low_priority || self.lock.is_some();
        if handles_volumes && is_protected_from_oom_killer() {
            words.extend(["choom", "-n", "0", "--"].map(OsString::from));
        }
        words
    }
}

fn is_protected_from_oom_killer() -> bool {
    fs::read_to_string("/proc/self/oom_score_adj").is_ok_and(|score| score.starts_with('-'))
}
