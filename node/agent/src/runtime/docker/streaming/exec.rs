//! Speaks with processes in containers, over connections that the engine gives up to them.
//!
//! The client library takes the raw bytes of a terminal for framed ones where they look alike, and then gathers gigabytes that never
//! come; so what goes over such a connection is read here.
//!
//! Invariant: never more than [`BUFFER`] bytes of what a process writes are held, whatever it writes. A command at a terminal ends when that is
//! gone, as anywhere; any other goes on, as with `kubectl exec`: a migration is not cut off because a laptop was closed.

use std::time::Duration;

use bollard::{Docker as Client, models::ExecConfig, query_parameters::ResizeExecOptionsBuilder};
use bytes::{Bytes, BytesMut};
use futures_util::{
    StreamExt as _, TryFutureExt as _,
    stream::{self, BoxStream},
};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use quorate_proto::rpc::streaming::TerminalSize;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, BufReader},
    net::{UnixStream, unix::OwnedWriteHalf},
    runtime::Handle,
};
use tokio_util::task::TaskTracker;

use crate::runtime::{
    Command, Output, Process, ProcessId, RuntimeError,
    docker::{Docker, LOOK_UP, MAKE, absent, chain, probe::exec::kill_command, timeout},
};

/// How much of what a process writes is read at once.
const BUFFER: usize = 32 << 10;

/// The longest explanation that is read of an engine that refuses.
const MAX_REFUSAL: usize = 64 << 10;

/// The engine ends a terminal's connection at these keys, and holds back what they may begin with: by default Ctrl-P, which shells need.
const NO_DETACHING: &str = "ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^";

/// How often a command is asked after that has closed its output and goes on, or has not begun.
pub(crate) const ASK: Duration = Duration::from_millis(100);

type Reader = Box<dyn AsyncRead + Send + Unpin>;

impl Docker {
    pub(crate) async fn run(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        let config = ExecConfig {
            attach_stdin: Some(command.stdin),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(command.tty),
            detach_keys: Some(NO_DETACHING.to_owned()),
            cmd: Some(command.words.clone()),
            ..ExecConfig::default()
        };
        let made = self
            .call("preparing a command", LOOK_UP, async |client| client.create_exec(id, config.clone()).await)
            .await?;
        let body = format!("{{\"Detach\":false,\"Tty\":{}}}", command.tty);
        let (reader, stdin) = self.take_over(&format!("/exec/{}/start", made.id), body).await?;
        let client = self.client().await?.with_timeout(LOOK_UP);
        let exited = exited(client.clone(), made.id.clone()).map_ok(Output::Exited);
        let mut terminal = command.tty.then(|| Terminal {
            client,
            container: id.to_owned(),
            exec: made.id.clone(),
            has_ended: false,
            runtime: Handle::current(),
        });
        let output = written(reader, command.tty).chain(stream::once(exited));
        let output = output.inspect(move |said| terminal.iter_mut().for_each(|terminal| terminal.hear(said))).boxed();
        Ok(Process { id: ProcessId::Command(made.id), stdin: Box::new(stdin), output })
    }

    pub(crate) async fn join(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        let tty = self.inspect(id).await?.config.and_then(|config| config.tty) == Some(true);
        let keys = NO_DETACHING.replace('^', "%5E");
        let path =
            format!("/containers/{id}/attach?stream=1&stdout=1&stderr=1&stdin={}&detachKeys={keys}", u8::from(stdin));
        let (reader, stdin) = self.take_over(&path, String::new()).await?;
        Ok(Process { id: ProcessId::Main(id.to_owned()), stdin: Box::new(stdin), output: written(reader, tty) })
    }

    pub(crate) async fn set_size(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        let (columns, rows) = (i32::from(size.columns), i32::from(size.rows));
        self.call("resizing a terminal", LOOK_UP, async |client| match process {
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

    /// Makes a request after which its connection belongs to a process.
    async fn take_over(&self, path: &str, body: String) -> Result<(Reader, OwnedWriteHalf), RuntimeError> {
        let version = self.client().await?.client_version();
        let lost = |error: &dyn std::error::Error| absent(chain(error), &self.config.socket);
        let request = Request::post(format!("/v{}.{}{path}", version.major_version, version.minor_version))
            .header(header::HOST, "docker")
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "tcp")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| RuntimeError::Refused(error.to_string()))?;
        let asked = async {
            let stream = UnixStream::connect(&self.config.socket).await.map_err(|error| lost(&error))?;
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(stream)).await.map_err(|error| lost(&error))?;
            let refused = async {
                let answer = sender.send_request(request).await.map_err(|error| lost(&error))?;
                if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
                    // The connection ends as one of HTTP, and is returned by the future beside this one.
                    return std::future::pending().await;
                }
                let status = answer.status();
                let said = Limited::new(answer.into_body(), MAX_REFUSAL).collect().await;
                let said = said.map(http_body_util::Collected::to_bytes).unwrap_or_default();
                let said = serde_json::from_slice::<Value>(&said).unwrap_or_default();
                let message = said["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
                Err(match status {
                    StatusCode::NOT_FOUND => RuntimeError::NotFound(message),
                    _ => RuntimeError::Refused(message),
                })
            };
            tokio::select! {
                biased;
                refused = refused => refused,
                parts = connection.without_shutdown() => parts.map_err(|error| lost(&error)),
            }
        };
        let parts = tokio::time::timeout(MAKE, asked).await.map_err(|_| timeout("joining a process", MAKE))??;
        let (reader, writer) = parts.io.into_inner().into_split();
        // What came with the answer is the process' already.
        let reader = std::io::Cursor::new(parts.read_buf).chain(reader);
        Ok((Box::new(BufReader::with_capacity(BUFFER, reader)), writer))
    }
}

/// The terminal of a command, which hangs up when it is dropped.
struct Terminal {
    client: Client,
    container: String,
    exec: String,
    has_ended: bool,
    runtime: Handle,
}

impl Terminal {
    fn hear(&mut self, said: &Result<Output, RuntimeError>) {
        self.has_ended |= matches!(said, Ok(Output::Exited(_)));
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let (client, container, exec) = (self.client.clone(), self.container.clone(), self.exec.clone());
        let killed = async move {
            if let Err(error) = kill_command(&client, &container, &exec).await {
                tracing::warn!(%container, %error, "a command whose terminal is gone may go on");
            }
        };
        TaskTracker::new().spawn_on(killed, &self.runtime);
    }
}

/// What a process writes: framed by the engine, or as it is if it writes to a terminal.
fn written(
    reader: impl AsyncRead + Send + Unpin + 'static,
    tty: bool,
) -> BoxStream<'static, Result<Output, RuntimeError>> {
    let written = Written { reader, tty, is_error: false, left: 0 };
    stream::try_unfold(written, |mut written| async {
        let output = written.next().await.map_err(|error| {
            RuntimeError::Refused(format!("what the process writes cannot be read any more: {error}"))
        })?;
        Ok(output.map(|output| (output, written)))
    })
    .boxed()
}

struct Written<R> {
    reader: R,
    tty: bool,
    /// The frame that is being read is of the standard error.
    is_error: bool,
    /// What is left of it, in bytes.
    left: usize,
}

impl<R: AsyncRead + Unpin> Written<R> {
    async fn next(&mut self) -> std::io::Result<Option<Output>> {
        while !self.tty && self.left == 0 {
            // The stream, three zeros, and the length.
            let mut header = [0; 8];
            if self.reader.read(&mut header[..1]).await? == 0 {
                return Ok(None);
            }
            self.reader.read_exact(&mut header[1..]).await?;
            let [stream, _, _, _, length @ ..] = header;
            self.is_error = stream == 2;
            self.left = u32::from_be_bytes(length) as usize;
        }
        let most = if self.tty { BUFFER } else { BUFFER.min(self.left) };
        let mut bytes = BytesMut::with_capacity(most);
        if (&mut self.reader).take(most as u64).read_buf(&mut bytes).await? == 0 {
            return if self.tty { Ok(None) } else { Err(std::io::ErrorKind::UnexpectedEof.into()) };
        }
        self.left = self.left.saturating_sub(bytes.len());
        let bytes = bytes.freeze();
        Ok(Some(if self.is_error { Output::Stderr(bytes) } else { Output::Stdout(bytes) }))
    }
}

/// What a command ends with. One that has closed its output may still run.
pub(crate) async fn exited(client: Client, id: String) -> Result<i32, RuntimeError> {
    loop {
        let seen = client.inspect_exec(&id).await.map_err(|error| RuntimeError::Refused(chain(&error)))?;
        if seen.running != Some(true)
            && let Some(code) = seen.exit_code
        {
            return Ok(i32::try_from(code).unwrap_or(i32::MAX));
        }
        tokio::time::sleep(ASK).await;
    }
}

#[cfg(test)]
mod tests;
