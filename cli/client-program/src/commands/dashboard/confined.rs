//! The child process in which a command of the dashboard interprets a user's files, so that no file can exhaust the
//! daemon's stack, memory or time.
//!
//! The child reaches the API through a socket, and prints one [`Message`] per line.

use std::{
    cell::RefCell,
    io::{self, Write},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_client::in_process::RequestHandler;
use quorate_dashboard::Command;
use quorate_launcher::process::OWN_EXECUTABLE;
use quorate_mesh::quic::frame::{self, FrameError};
use quorate_objects::compose::project::Confined;
use quorate_process::{PrivateSocket, Program};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::{net::UnixStream, sync::mpsc};

/// The hidden command of the child.
const COMMAND: &str = "run-dashboard-command";

/// The time after which the child is ended. A deployment that it has asked for continues.
const TIME_LIMIT: Duration = Duration::from_mins(65);

/// Maximum size of the text in one message, in bytes.
const MAX_TEXT: usize = 2048;

/// A line from the child.
#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Out(String),
    Err(String),
    /// The last one.
    Errors(Vec<ApiError>),
}

impl Message {
    pub(super) fn send(&self, output: &RefCell<&mut dyn Write>) -> io::Result<()> {
        let mut output = output.borrow_mut();
        writeln!(output, "{}", json!(self))?;
        output.flush()
    }
}

/// One of the child's two streams of text.
pub(super) struct Forwarder<'a, 'b> {
    output: &'a RefCell<&'b mut dyn Write>,
    message: fn(String) -> Message,
}

impl<'a, 'b> Forwarder<'a, 'b> {
    pub(super) const fn new(output: &'a RefCell<&'b mut dyn Write>, message: fn(String) -> Message) -> Self {
        Self { output, message }
    }
}

impl Write for Forwarder<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The console writes only whole characters.
        let text = str::from_utf8(bytes).map_err(io::Error::other)?;
        let part = &text[..text.floor_char_boundary(MAX_TEXT)];
        (self.message)(part.to_owned()).send(self.output)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a command in a child process, and returns its errors.
pub(super) async fn run(
    command: &Command,
    handler: &RequestHandler,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> Vec<ApiError> {
    supervise(command, handler, out, err).await.unwrap_or_else(|error| {
        let error = ApiError::new(Reason::Invalid, "failed to read the files", error.to_string());
        vec![error.hint("a node gives them 512 MiB of memory and 30 s of processor time; use the CLI for larger ones")]
    })
}

async fn supervise(
    command: &Command,
    handler: &RequestHandler,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<Vec<ApiError>> {
    let socket = PrivateSocket::bind()?;
    let input = json!(Confined { socket: socket.path().to_owned(), job: command }).to_string();
    let program = Program::new(OWN_EXECUTABLE).arg0("quorate").arg(COMMAND).isolate_env().timeout(TIME_LIMIT);
    let (sender, mut lines) = mpsc::unbounded_channel();
    let mut exit = Box::pin(program.input(&input).run_lines(move |line| sender.send(line.to_owned()).is_ok()));
    let mut connections = FuturesUnordered::new();
    let mut has_exited = false;
    loop {
        tokio::select! {
            biased;
            Some(line) = lines.recv() => match serde_json::from_str(&line)? {
                Message::Out(text) => out.write_all(text.as_bytes())?,
                Message::Err(text) => err.write_all(text.as_bytes())?,
                Message::Errors(errors) => return Ok(errors),
            },
            () = std::future::ready(()), if has_exited => return Err(io::Error::other("the process has no result")),
            exit = &mut exit, if !has_exited => {
                exit.map_err(io::Error::other)?;
                has_exited = true;
            }
            accepted = socket.listener.accept() => connections.push(Box::pin(serve(accepted?.0, handler))),
            Some(served) = connections.next() => {
                if let Err(error) = served {
                    tracing::debug!(%error, "a request of a dashboard command failed");
                }
            }
        }
    }
}

async fn serve(mut stream: UnixStream, handler: &RequestHandler) -> Result<(), FrameError> {
    let Some(request) = frame::read(&mut stream, cap::API).await? else { return Ok(()) };
    let mut responses = handler(request);
    while let Some(response) = responses.next().await {
        frame::write(&mut stream, &response, cap::API).await?;
    }
    Ok(())
}
