//! Interactive I/O with a process in a container: forwards input and prints output.
//!
//! Invariant: all of the process's output is printed before its exit status is reported.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::LocalBoxFuture};
use quorate_proto::{
    error::ApiError,
    rpc::{
        Request, Response,
        streaming::{Connect, Input},
    },
};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    client::{InputSender, ResponseStream, unexpected},
    error::CliError,
    session::Session,
    terminal::{self, InputSource, RawModeGuard},
};

/// Streams I/O until the process exits, and returns its exit code if one is reported.
///
/// Without `stdin`, only the terminal size is sent. With `tty`, the remote process controls the
/// terminal meanwhile.
pub async fn stream_io(
    session: &mut Session<'_>,
    connect: Connect,
    source: InputSource,
    (stdin, tty): (bool, bool),
) -> Result<Option<i32>, CliError> {
    let connection = Connection::open(session, connect).await?;
    relay_io(session, connection, source, (stdin, tty)).await
}

/// An open stream to a process, from which nothing has been printed yet.
pub struct Connection {
    request: Request,
    input_sender: InputSender,
    responses: ResponseStream,
}

impl Connection {
    /// Connects to a pod through the contacted node.
    pub async fn open(session: &Session<'_>, connect: Connect) -> Result<Self, ApiError> {
        let request = Request::Connect(connect.clone());
        let (input_sender, responses) = session.client.connect(connect).await?;
        Ok(Self { request, input_sender, responses })
    }

    /// Waits for the `Done` with which the node confirms that it has started the process.
    pub async fn started(mut self) -> Result<Self, ApiError> {
        let first = self.responses.next().await.unwrap_or(Ok(Response::End))?;
        match first {
            Response::Done => Ok(self),
            response => Err(unexpected(&self.request, &response)),
        }
    }
}

/// Like [`stream_io`], on a connection that is already open.
pub fn relay_io<'a>(
    session: &'a mut Session<'_>,
    connection: Connection,
    source: InputSource,
    (stdin, tty): (bool, bool),
) -> LocalBoxFuture<'a, Result<Option<i32>, CliError>> {
    Box::pin(async move {
        let Connection { request, input_sender, mut responses } = connection;
        let terminal = source.terminal().filter(|_| tty).map(|terminal| terminal.try_clone()).transpose()?;
        // Use raw mode only when forwarding input. Otherwise Ctrl-C must still terminate this process.
        let raw = terminal.as_ref().filter(|_| stdin).map(RawModeGuard::enable).transpose()?;
        let console = &mut session.console;
        let receive = async {
            while let Some(response) = responses.next().await {
                let (to, bytes): (&mut dyn io::Write, Bytes) = match response? {
                    Response::Data(bytes) => (console.out.raw(), bytes),
                    Response::Stderr(bytes) => (console.err.raw(), bytes),
                    Response::Exited(code) => return Ok(Some(code)),
                    Response::End => return Ok(None),
                    response => return Err(unexpected(&request, &response).into()),
                };
                to.write_all(&bytes)?;
                to.flush()?;
            }
            Ok(None)
        };
        let send = forward_input(input_sender, stdin.then_some(source), terminal.as_ref());
        let interrupted = async {
            match &raw {
                // There is no terminal to restore, so the default signal handling applies.
                None => std::future::pending().await,
                Some(_) => Err(CliError::Exit(terminal::wait_for_termination_signal().await?)),
            }
        };
        tokio::select! {
            biased;
            ended = receive => ended,
            failed = send => Err(failed.into()),
            ended = interrupted => ended,
        }
    })
}

/// Forwards input and terminal size changes. Returns only if reading input or subscribing to
/// resizes fails.
async fn forward_input(
    mut input_sender: InputSender,
    source: Option<InputSource>,
    terminal: Option<&std::os::fd::OwnedFd>,
) -> io::Error {
    let mut chunks = source.map(InputSource::into_chunks);
    let mut resized = match terminal.map(|_| signal(SignalKind::window_change())).transpose() {
        Ok(resized) => resized,
        Err(error) => return error,
    };
    let mut size = terminal.and_then(terminal::size);
    loop {
        let input = if let Some(size) = size.take() {
            Input::Resize(size)
        } else {
            tokio::select! {
                _ = async { resized.as_mut()?.recv().await }, if resized.is_some() => {
                    size = terminal.and_then(terminal::size);
                    continue;
                }
                read = async { chunks.as_mut()?.recv().await }, if chunks.is_some() => match read {
                    Some(Ok(bytes)) => Input::Data(bytes),
                    Some(Err(error)) => return error,
                    None => {
                        chunks = None;
                        Input::End
                    }
                },
                else => std::future::pending().await,
            }
        };
        if input_sender.send(input).await.is_err() {
            // The peer stopped reading. The exit status will arrive on the response stream.
            return std::future::pending().await;
        }
    }
}
