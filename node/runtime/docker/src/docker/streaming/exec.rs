//! Exec and attach over hijacked engine connections.
//!
//! The client library misreads raw terminal output as a frame header when the two look alike, and
//! then waits for gigabytes that never arrive. This module therefore reads these connections
//! itself.
//!
//! A command with a terminal is killed when the terminal disconnects. Other commands keep running,
//! as with `kubectl exec`, so that closing a laptop does not abort a migration.
//!
//! A command without a terminal always gets a pipe for its input, which is closed if there is none. The
//! engine would otherwise pass it the node's `/dev/null`.
//!
//! Invariant: at most [`BUFFER`] bytes of a process's output are buffered.

use std::time::Duration;

use bollard::{
    Docker as Client, exec::StartExecOptions, models::ExecConfig, query_parameters::ResizeExecOptionsBuilder,
};
use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt as _, TryFutureExt as _,
    stream::{self, BoxStream},
};
use http_body_util::Full;
use hyper::{Request, Response, StatusCode, header};
use quorate_http::http1::{self, Upgrade};
use quorate_proto::{error, rpc::streaming::TerminalSize};
use quorate_runtime::{Command, Output, Process, ProcessId, RuntimeError};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{UnixStream, unix::OwnedWriteHalf},
    runtime::Handle,
};
use tokio_util::task::TaskTracker;

use crate::docker::{Docker, OPERATION_TIMEOUT, QUERY_TIMEOUT, exec_probe::kill_command, timeout, unavailable};

/// Maximum size of one read of process output.
const BUFFER: usize = 32 << 10;

/// Maximum size of an engine error response that is read.
const MAX_ERROR_BODY: usize = 64 << 10;

/// A detach sequence that is never typed. The engine withholds input that may start the sequence,
/// and the default starts with Ctrl-P, which shells need.
const DETACH_KEYS: &str = "ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^";

/// Polling interval for a command that has not started yet, or that runs on after closing its
/// output.
pub(crate) const EXEC_POLL_INTERVAL: Duration = Duration::from_millis(100);

type Reader = Box<dyn AsyncRead + Send + Unpin>;

impl Docker {
    pub(crate) async fn start_exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        let options = &command.options;
        let has_input = command.stdin && !options.is_detached;
        let config = ExecConfig {
            attach_stdin: Some(has_input || !command.tty),
            attach_stdout: Some(!options.is_detached),
            attach_stderr: Some(!options.is_detached),
            user: options.user.clone(),
            working_dir: options.working_directory.clone(),
            env: (!options.environment.is_empty()).then(|| options.environment.clone()),
            tty: Some(command.tty),
            detach_keys: Some(DETACH_KEYS.to_owned()),
            cmd: Some(command.argv.clone()),
            ..ExecConfig::default()
        };
        let created = self
            .call("creating an exec instance", QUERY_TIMEOUT, async |client| {
                client.create_exec(id, config.clone()).await
            })
            .await?;
        if options.is_detached && command.tty {
            return self.start_detached(created.id).await;
        }
        let body = format!("{{\"Detach\":false,\"Tty\":{}}}", command.tty);
        let (reader, stdin) = self.hijack(&format!("/exec/{}/start", created.id), body).await?;
        let client = self.client().await?.with_timeout(QUERY_TIMEOUT);
        let stdin: Box<dyn AsyncWrite + Send + Unpin> = if command.tty {
            Box::new(stdin)
        } else {
            let (writer, source) = tokio::io::duplex(BUFFER);
            TaskTracker::new().spawn(feed_input(client.clone(), created.id.clone(), source, stdin));
            if has_input { Box::new(writer) } else { Box::new(tokio::io::sink()) }
        };
        if options.is_detached {
            let started = tokio::time::timeout(QUERY_TIMEOUT, wait_for_start(&client, &created.id, reader)).await;
            started.map_err(|_| timeout("starting a command", QUERY_TIMEOUT))??;
            return Ok(detached_process(created.id));
        }
        let exited = wait_for_exit_code(client.clone(), created.id.clone()).map_ok(Output::Exited);
        let mut terminal = command.tty.then(|| TerminalGuard {
            client,
            container: id.to_owned(),
            exec: created.id.clone(),
            has_exited: false,
            runtime: Handle::current(),
        });
        let output = output_stream(reader, command.tty).chain(stream::once(exited));
        let output =
            output.inspect(move |item| terminal.iter_mut().for_each(|terminal| terminal.observe(item))).boxed();
        Ok(Process { id: ProcessId::Command(created.id), stdin, output })
    }

    /// Starts an exec instance in the background. The engine never closes the input of such an instance.
    async fn start_detached(&self, exec: String) -> Result<Process, RuntimeError> {
        let options = || Some(StartExecOptions { detach: true, ..StartExecOptions::default() });
        self.call("starting a command", QUERY_TIMEOUT, async |client| {
            client.start_exec(&exec, options()).await.map(drop)
        })
        .await?;
        Ok(detached_process(exec))
    }

    pub(crate) async fn attach_main_process(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        let tty = self.inspect(id).await?.config.and_then(|config| config.tty) == Some(true);
        let keys = DETACH_KEYS.replace('^', "%5E");
        let path =
            format!("/containers/{id}/attach?stream=1&stdout=1&stderr=1&stdin={}&detachKeys={keys}", u8::from(stdin));
        let (reader, stdin) = self.hijack(&path, String::new()).await?;
        Ok(Process { id: ProcessId::Main(id.to_owned()), stdin: Box::new(stdin), output: output_stream(reader, tty) })
    }

    pub(crate) async fn resize_terminal(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        let (columns, rows) = (i32::from(size.columns), i32::from(size.rows));
        self.call("resizing a terminal", QUERY_TIMEOUT, async |client| match process {
            ProcessId::Command(id) => {
                client.resize_exec(id, ResizeExecOptionsBuilder::new().w(columns).h(rows).build()).await
            }
            ProcessId::Main(id) => {
                let options = bollard::query_parameters::ResizeContainerTTYOptionsBuilder::new().w(columns).h(rows);
                client.resize_container_tty(id, options.build()).await
            }
        })
        .await
    }

    /// Sends a request that upgrades the connection to a process's stdio.
    async fn hijack(&self, path: &str, body: String) -> Result<(Reader, OwnedWriteHalf), RuntimeError> {
        let version = self.client().await?.client_version();
        let lost = |error: &dyn std::error::Error| unavailable(error::chain(error), &self.config.socket);
        let request = Request::post(format!("/v{}.{}{path}", version.major_version, version.minor_version))
            .header(header::HOST, "docker")
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "tcp")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| RuntimeError::Rejected(error.to_string()))?;
        let upgrade = async {
            let stream = UnixStream::connect(&self.config.socket).await.map_err(|error| lost(&error))?;
            match http1::upgrade(stream, request).await.map_err(|error| lost(&error))? {
                Upgrade::Accepted { stream, received } => Ok((stream, received)),
                Upgrade::Refused(response) => Err(refusal(response).await),
            }
        };
        let (stream, received) = tokio::time::timeout(OPERATION_TIMEOUT, upgrade)
            .await
            .map_err(|_| timeout("attaching to a process", OPERATION_TIMEOUT))??;
        let (reader, writer) = stream.into_split();
        let reader = std::io::Cursor::new(received).chain(reader);
        Ok((Box::new(BufReader::with_capacity(BUFFER, reader)), writer))
    }
}

/// Copies `source` to the input of a command, and then closes that input.
///
/// containerd opens its ends of the pipe in the background. It misses a close that comes before that, and the command
/// then waits for ever. An input without data is therefore closed only after the command has run for a moment.
pub(crate) async fn feed_input(
    client: Client,
    exec: String,
    mut source: impl AsyncRead + Unpin,
    mut input: impl AsyncWrite + Unpin,
) {
    if tokio::io::copy(&mut source, &mut input).await.is_ok_and(|length| length == 0) {
        let mut is_starting = true;
        while is_starting {
            // A command that cannot be inspected has ended, which its output reports.
            let inspected = client.inspect_exec(&exec).await;
            is_starting = inspected.is_ok_and(|exec| exec.pid.unwrap_or(0) == 0 && exec.exit_code.is_none());
            tokio::time::sleep(EXEC_POLL_INTERVAL).await;
        }
    }
    // This fails only if the command has ended and the engine has closed the connection.
    let _ = input.shutdown().await;
}

/// Returns a command that runs in the background. It has no output and ends at once.
fn detached_process(exec: String) -> Process {
    let output = stream::iter([Ok(Output::Exited(0))]).boxed();
    Process { id: ProcessId::Command(exec), stdin: Box::new(tokio::io::sink()), output }
}

/// Waits until a command whose output is not attached has a process. `reader` has the cause of a failure.
async fn wait_for_start(client: &Client, exec: &str, reader: Reader) -> Result<(), RuntimeError> {
    loop {
        let inspected =
            client.inspect_exec(exec).await.map_err(|error| RuntimeError::Rejected(error::chain(&error)))?;
        if inspected.pid.is_some_and(|pid| pid > 0) {
            return Ok(());
        }
        if inspected.exit_code.is_some() {
            break;
        }
        tokio::time::sleep(EXEC_POLL_INTERVAL).await;
    }
    let cause = match output_stream(reader, false).next().await.transpose()? {
        Some(Output::Stdout(text) | Output::Stderr(text)) => String::from_utf8_lossy(&text).trim_end().to_owned(),
        _ => "the command failed to start; run it in the foreground to see the cause".to_owned(),
    };
    Err(RuntimeError::Rejected(cause))
}

/// Returns the engine's reason for refusing an upgrade.
async fn refusal(response: Response<http1::Body>) -> RuntimeError {
    let status = response.status();
    // If the body is unreadable or not JSON, the status serves as the message.
    let body = http1::read_body(response.into_body(), MAX_ERROR_BODY).await.ok().flatten().unwrap_or_default();
    let item = serde_json::from_slice::<Value>(&body).unwrap_or_default();
    let message = item["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
    match status {
        StatusCode::NOT_FOUND => RuntimeError::NotFound(message),
        _ => RuntimeError::Rejected(message),
    }
}

/// Guard that kills a terminal command when dropped, like a hangup.
struct TerminalGuard {
    client: Client,
    container: String,
    exec: String,
    has_exited: bool,
    runtime: Handle,
}

impl TerminalGuard {
    fn observe(&mut self, item: &Result<Output, RuntimeError>) {
        self.has_exited |= matches!(item, Ok(Output::Exited(_)));
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        if self.has_exited {
            return;
        }
        let (client, container, exec) = (self.client.clone(), self.container.clone(), self.exec.clone());
        let killed = async move {
            if let Err(error) = kill_command(&client, &container, &exec).await {
                tracing::warn!(%container, %error, "failed to kill command after its terminal disconnected; it may still be running");
            }
        };
        TaskTracker::new().spawn_on(killed, &self.runtime);
    }
}

/// Decodes a process's output, which is framed by the engine or raw with a terminal.
fn output_stream(
    reader: impl AsyncRead + Send + Unpin + 'static,
    tty: bool,
) -> BoxStream<'static, Result<Output, RuntimeError>> {
    let decoder = OutputDecoder { reader, tty, is_error: false, left: 0 };
    stream::try_unfold(decoder, |mut decoder| async {
        let output = decoder
            .next()
            .await
            .map_err(|error| RuntimeError::Rejected(format!("failed to read process output: {error}")))?;
        Ok(output.map(|output| (output, decoder)))
    })
    .boxed()
}

struct OutputDecoder<R> {
    reader: R,
    tty: bool,
    /// Whether the current frame belongs to stderr.
    is_error: bool,
    /// Bytes remaining in the current frame.
    left: usize,
}

impl<R: AsyncRead + Unpin> OutputDecoder<R> {
    async fn next(&mut self) -> std::io::Result<Option<Output>> {
        while !self.tty && self.left == 0 {
            // The header holds the stream type, three zero bytes and the length.
            let mut header = [0; 8];
            if self.reader.read(&mut header[..1]).await? == 0 {
                return Ok(None);
            }
            self.reader.read_exact(&mut header[1..]).await?;
            let [stream, _, _, _, length @ ..] = header;
            self.is_error = stream == 2;
            self.left = u32::from_be_bytes(length) as usize;
        }
        let limit = if self.tty { BUFFER } else { BUFFER.min(self.left) };
        let mut bytes = BytesMut::with_capacity(limit);
        if (&mut self.reader).take(limit as u64).read_buf(&mut bytes).await? == 0 {
            return if self.tty { Ok(None) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) };
        }
        self.left = self.left.saturating_sub(bytes.len());
        let bytes = bytes.freeze();
        Ok(Some(if self.is_error { Output::Stderr(bytes) } else { Output::Stdout(bytes) }))
    }
}

/// Waits for a command's exit code. A command may keep running after closing its output.
pub(crate) async fn wait_for_exit_code(client: Client, id: String) -> Result<i32, RuntimeError> {
    loop {
        let inspected = client.inspect_exec(&id).await.map_err(|error| RuntimeError::Rejected(error::chain(&error)))?;
        if inspected.running != Some(true)
            && let Some(code) = inspected.exit_code
        {
            return Ok(i32::try_from(code).unwrap_or(i32::MAX));
        }
        tokio::time::sleep(EXEC_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
