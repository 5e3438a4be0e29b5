//! Runs of a program to its exit, with a deadline and bounded output.

use std::{
    future,
    io::{self, Read},
    mem, panic,
    pin::Pin,
    process::{ExitStatus, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{ChildStdin, Command},
    runtime,
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{
    activity::{SAMPLE_INTERVAL, Sample},
    error::ProgramError,
    group::ProcessGroup,
    program::Program,
    search_path::is_installed,
};

/// Number of bytes that are kept of standard error.
const MAX_STDERR: usize = 4096;

/// Number of reads that do not fill the buffer, after which a stream is read in batches. rsync prints a line for each
/// file, and waking up for each is a large part of what a copy costs this process.
const PROMPT_READS: u32 = 64;

/// The time for which such a stream fills its pipe between two reads.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// The number of samples for which a program counts as active on a system without counters.
const UNOBSERVED_ROUNDS: u64 = 300;

/// Consumes a piece of standard output, and returns whether it shows progress.
type OnOutput<'a> = &'a mut (dyn FnMut(&[u8]) -> bool + Send);

/// A run. It is boxed, so that it is compiled once and keeps the futures of its callers small.
type Execution<'a> = Pin<Box<dyn Future<Output = Result<Exit, ProgramError>> + Send + 'a>>;

/// The result of a program that has exited with an accepted code.
#[derive(Debug)]
pub struct Exit {
    /// The exit code.
    pub code: i32,
    /// The start of standard output. It is empty after [`Program::run_lines`].
    pub stdout: String,
    /// The start and the end of standard error.
    pub stderr: String,
}

impl Program {
    /// Runs the program. It is ended when the future is dropped.
    ///
    /// # Errors
    /// Fails if the program cannot be started, misses its deadline, or exits with a code that is not accepted.
    pub async fn run(self) -> Result<Exit, ProgramError> {
        let max_output = self.max_output;
        let mut kept = Vec::new();
        let mut keep = |bytes: &[u8]| {
            append_bounded(&mut kept, bytes, max_output);
            false
        };
        let exit = self.execute(&mut keep).await?;
        Ok(Exit { stdout: String::from_utf8_lossy(&kept).into_owned(), ..exit })
    }

    /// Like [`Self::run`], but passes each line of standard output that is not empty to `on_line`,
    /// which returns whether it shows progress. A carriage return also ends a line.
    ///
    /// # Errors
    /// Fails like [`Self::run`].
    pub async fn run_lines(self, mut on_line: impl FnMut(&str) -> bool + Send) -> Result<Exit, ProgramError> {
        let max_output = self.max_output;
        let mut line = Vec::new();
        let mut split = |bytes: &[u8]| {
            let mut has_progress = false;
            for (index, piece) in bytes.split(|byte| matches!(byte, b'\n' | b'\r')).enumerate() {
                if index > 0 && !line.is_empty() {
                    has_progress |= on_line(&String::from_utf8_lossy(&line));
                    line.clear();
                }
                append_bounded(&mut line, piece, max_output);
            }
            has_progress
        };
        let exit = self.execute(&mut split).await;
        // The last line may lack its end.
        split(b"\n");
        exit
    }

    /// Like [`Self::run`], but blocks. The program inherits the namespaces of the calling thread.
    ///
    /// # Errors
    /// Fails like [`Self::run`].
    pub fn run_blocking(self) -> Result<Exit, ProgramError> {
        self.run_beside(|| ()).map(|(exit, ())| exit)
    }

    /// Like [`Self::run_blocking`], but `read` consumes standard output. A failure of the program takes
    /// precedence over its result.
    ///
    /// # Errors
    /// Fails like [`Self::run`].
    pub fn read_blocking<T>(self, read: impl FnOnce(&mut dyn Read) -> T) -> Result<T, ProgramError> {
        let program = self.display_name();
        let (mut reader, writer) = io::pipe().map_err(io_error(&program))?;
        let (_, result) = self.stdout(writer).run_beside(move || {
            let result = read(&mut reader);
            // Closing the pipe early would make the program fail, which would hide the reader's result.
            io::copy(&mut reader, &mut io::sink()).map(|_| result)
        })?;
        result.map_err(io_error(&program))
    }

    /// Runs the program on another thread while this one does `work`. That thread has a runtime of its
    /// own, because the caller may have none, or may be blocking one.
    fn run_beside<T>(self, work: impl FnOnce() -> T) -> Result<(Exit, T), ProgramError> {
        let program = self.display_name();
        let run = move || Ok(runtime::Builder::new_current_thread().enable_all().build()?.block_on(self.run()));
        let runner = thread::Builder::new().name("program".to_owned()).spawn(run).map_err(io_error(&program))?;
        let result = work();
        let outcome = runner.join().unwrap_or_else(|payload| panic::resume_unwind(payload));
        let exit = outcome.map_err(io_error(&program))??;
        Ok((exit, result))
    }

    fn execute(mut self, on_output: OnOutput<'_>) -> Execution<'_> {
        Box::pin(async move {
            let program = self.display_name();
            if !is_installed(&self.name) {
                return Err(ProgramError::Missing { program });
            }
            let accepted = mem::take(&mut self.accepted);
            let seconds = self.timeout.unwrap_or_default().as_secs();
            let mut messages = Vec::new();
            let status = self.supervise(on_output, &mut messages).await.map_err(io_error(&program))?;
            let stderr = String::from_utf8_lossy(&messages).into_owned();
            let Some(status) = status else { return Err(ProgramError::Timeout { program, seconds, stderr }) };
            match status.code() {
                Some(code) if code == 0 || accepted.contains(&code) => Ok(Exit { code, stdout: String::new(), stderr }),
                _ => Err(ProgramError::Failed { program, status, stderr: stderr.trim().to_owned() }),
            }
        })
    }

    /// Starts the program and serves its streams. Returns `None` if it misses its deadline.
    async fn supervise(mut self, on_output: OnOutput<'_>, messages: &mut Vec<u8>) -> io::Result<Option<ExitStatus>> {
        let input = mem::take(&mut self.input);
        if !input.is_empty() {
            self.stdin = Some(Stdio::piped());
        }
        self.stdout.get_or_insert_with(Stdio::piped);
        self.stderr.get_or_insert_with(Stdio::piped);
        let (limit, grace, is_own) = (self.timeout, self.grace, self.has_own_group);
        let counts_activity = self.counts_activity;
        // The command is dropped at once, because its copies of the streams would hide their end.
        let mut child = Command::from(self.into_command()).spawn()?;
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let observed = child.id().filter(|_| counts_activity);
        let mut group = ProcessGroup { leader: Some(child), is_own, grace };

        let progress = Notify::new();
        let printed = AtomicU64::new(0);
        let count = |bytes: &[u8]| printed.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let report = |bytes: &[u8]| {
            count(bytes);
            if on_output(bytes) {
                progress.notify_one();
            }
        };
        let streams = async {
            let keep = |bytes: &[u8]| {
                count(bytes);
                append_keeping_ends(messages, bytes);
            };
            tokio::try_join!(write_input(stdin, &input), read_all(stdout, report), read_all(stderr, keep)).map(drop)
        };
        let stalled = async {
            let Some(limit) = limit else { return future::pending().await };
            tokio::select! {
                () = async { while timeout(limit, progress.notified()).await.is_ok() {} } => {}
                never = observe(observed, &printed, &progress) => match never {},
            }
        };
        group.supervise(streams, stalled).await
    }

    fn display_name(&self) -> String {
        self.name.to_string_lossy().into_owned()
    }
}

/// Reports the activity of a process as progress.
async fn observe(process: Option<u32>, printed: &AtomicU64, progress: &Notify) -> ! {
    let Some(process) = process else { future::pending::<!>().await };
    let (mut previous, mut round) = (Sample::default(), 0);
    loop {
        round += 1;
        sleep(SAMPLE_INTERVAL).await;
        let printed = printed.load(Ordering::Relaxed);
        let is_active = match spawn_blocking(move || Sample::take(process, printed)).await {
            Ok(current) if current.shows_work_since(mem::replace(&mut previous, current)) => true,
            Ok(current) if current.has_bytes => false,
            Ok(_) | Err(_) => round <= UNOBSERVED_ROUNDS,
        };
        if is_active {
            progress.notify_one();
        }
    }
}

fn io_error(program: &str) -> impl Fn(io::Error) -> ProgramError {
    move |error| ProgramError::Io { program: program.to_owned(), error }
}

async fn write_input(stdin: Option<ChildStdin>, input: &str) -> io::Result<()> {
    let Some(mut stdin) = stdin else { return Ok(()) };
    match stdin.write_all(input.as_bytes()).await {
        // A failing program may not read its input. Its messages give the reason.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Passes a stream to `consume`, piece by piece, until it ends.
async fn read_all(stream: Option<impl AsyncRead + Unpin>, mut consume: impl FnMut(&[u8])) -> io::Result<()> {
    let Some(mut stream) = stream else { return Ok(()) };
    let mut buffer = vec![0; 16 << 10];
    let mut short_reads = 0_u32;
    loop {
        let length = stream.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        consume(&buffer[..length]);
        if length < buffer.len() {
            short_reads = short_reads.saturating_add(1);
            if short_reads > PROMPT_READS {
                sleep(BATCH_DELAY).await;
            }
        }
    }
}

fn append_bounded(kept: &mut Vec<u8>, bytes: &[u8], limit: usize) {
    let room = limit.saturating_sub(kept.len());
    kept.extend_from_slice(&bytes[..bytes.len().min(room)]);
}

/// Drops the middle of a long text, because programs print the cause of a failure first or last.
fn append_keeping_ends(kept: &mut Vec<u8>, bytes: &[u8]) {
    kept.extend_from_slice(bytes);
    if kept.len() > MAX_STDERR {
        kept.drain(MAX_STDERR / 2..kept.len() - MAX_STDERR / 2);
    }
}
