//! Streaming sessions with local pods: exec, attach, copy and port forwarding.
//!
//! The two directions are forwarded concurrently and neither blocks the other. Each applies
//! backpressure: data is read only as fast as the receiver accepts it.
//!
//! Invariant: the final status of a session is sent after all of the pod's output.

use std::io;

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Response,
        streaming::{Connect, Input, MAX_DATA, StreamKind, frame_chunks},
    },
};
use quorate_runtime::{Command, Output, Port, Process, Runtime, RuntimeError};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};

use crate::agent::Agent;

/// The client's input. The end of this stream means that the client disconnected.
pub type InputStream = BoxStream<'static, Result<Input, ApiError>>;

/// Returns the error for a session whose client disconnected. It rarely reaches a reader.
#[must_use]
pub fn client_disconnected() -> ApiError {
    ApiError::new(Reason::Timeout, "the connection was closed", "the client disconnected")
}

impl Agent {
    /// Serves a streaming session with a local pod until it ends. All responses except errors are
    /// sent to `output`.
    ///
    /// # Errors
    /// Fails if the pod is not on this node or has no such container, if the operation fails in the
    /// runtime, or if the client disconnects.
    pub fn connect<'a>(
        &'a self,
        connect: &'a Connect,
        input: InputStream,
        output: &'a mpsc::Sender<Response>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let to_api_error = |error: RuntimeError| error.into_api_error(connect.failure_summary());
            let runtime = self.runtime();
            let (namespace, pod, purpose) = (&connect.namespace, &connect.pod, connect.purpose.name());
            tracing::info!(namespace, pod, purpose, user = connect.requested_by, "streaming session with pod opened");
            match &connect.purpose {
                StreamKind::Exec { command, stdin, tty } => {
                    let command = Command::new(command.clone(), *stdin, *tty);
                    let process =
                        runtime.exec(&self.container(connect).await?, &command).await.map_err(to_api_error)?;
                    proxy_process(runtime, (process, *stdin), connect, input, output).await
                }
                StreamKind::Attach { stdin } => {
                    let process =
                        runtime.attach(&self.container(connect).await?, *stdin).await.map_err(to_api_error)?;
                    proxy_process(runtime, (process, *stdin), connect, input, output).await
                }
                StreamKind::ExecWith { command, stdin, tty, options } => {
                    let command =
                        Command { argv: command.clone(), stdin: *stdin, tty: *tty, options: (**options).clone() };
                    let process =
                        runtime.exec(&self.container(connect).await?, &command).await.map_err(to_api_error)?;
                    proxy_process(runtime, (process, *stdin), connect, input, output).await
                }
                StreamKind::AttachAndStart { stdin } => {
                    let held = self.held_container(connect)?;
                    let process = runtime.attach(&held.id, *stdin).await.map_err(to_api_error)?;
                    // A terminal cannot be resized before the start, so the client's input waits for it.
                    if !held.start().await {
                        let because = "the container failed to start";
                        return Err(ApiError::new(Reason::Conflict, connect.failure_summary(), because));
                    }
                    send_response(output, Response::Done).await?;
                    proxy_process(runtime, (process, *stdin), connect, input, output).await
                }
                StreamKind::Read { path } => {
                    let (id, rights) = self.container_with_rights(connect).await?;
                    let mut archive = runtime.read_files(&id, path, rights).await.map_err(to_api_error)?;
                    let read = async {
                        while let Some(bytes) = archive.next().await {
                            for piece in frame_chunks(bytes.map_err(to_api_error)?) {
                                send_response(output, Response::Data(piece)).await?;
                            }
                        }
                        send_response(output, Response::End).await
                    };
                    while_connected(read, input).await
                }
                StreamKind::Write { path } => {
                    let (id, rights) = self.container_with_rights(connect).await?;
                    runtime.write_files(&id, path, rights, upload_stream(input)).await.map_err(to_api_error)?;
                    send_response(output, Response::End).await
                }
                StreamKind::Port(port) => {
                    let (sandbox, address) = self.network(connect).await?;
                    let port = runtime.dial(&sandbox, address, *port).await.map_err(to_api_error)?;
                    proxy_port(port, connect, input, output).await
                }
            }
        })
    }
}

async fn send_response(output: &mpsc::Sender<Response>, response: Response) -> Result<(), ApiError> {
    output.send(response).await.map_err(|_| client_disconnected())
}

/// Runs `work` until it completes or the client disconnects. Further client input is discarded.
async fn while_connected(
    work: impl Future<Output = Result<(), ApiError>>,
    mut input: InputStream,
) -> Result<(), ApiError> {
    let read_input = async {
        while let Some(message) = input.next().await {
            message?;
        }
        Err(client_disconnected())
    };
    tokio::select! {
        done = work => done,
        ended = read_input => ended,
    }
}

/// Forwards input and output between a client and a process until the process exits. Input is
/// forwarded only if `reads` is set.
async fn proxy_process(
    runtime: &dyn Runtime,
    (process, reads): (Process, bool),
    connect: &Connect,
    mut input: InputStream,
    output: &mpsc::Sender<Response>,
) -> Result<(), ApiError> {
    let Process { id, stdin, output: mut written } = process;
    let forward_input = async {
        let mut stdin = Some(stdin);
        while let Some(message) = input.next().await {
            let read = match (message?, &mut stdin) {
                (Input::Data(bytes), Some(stdin)) if reads => stdin.write_all(&bytes).await,
                (Input::End, Some(stdin)) if reads => stdin.shutdown().await,
                (Input::Resize(size), _) => {
                    if let Err(error) = runtime.resize(&id, size).await {
                        tracing::debug!(%error, "failed to resize terminal");
                    }
                    continue;
                }
                _ => continue,
            };
            if read.is_err() {
                // The process has closed stdin but may still write output.
                stdin = None;
            }
        }
        Err(client_disconnected())
    };
    let forward_output = async {
        while let Some(written) = written.next().await {
            let (bytes, response): (Bytes, fn(Bytes) -> Response) = match written
                .map_err(|error| error.into_api_error(format!("lost the output stream of pod/{}", connect.pod)))?
            {
                Output::Stdout(bytes) => (bytes, Response::Data),
                Output::Stderr(bytes) => (bytes, Response::Stderr),
                Output::Exited(code) => return send_response(output, Response::Exited(code)).await,
            };
            for piece in frame_chunks(bytes) {
                send_response(output, response(piece)).await?;
            }
        }
        send_response(output, Response::End).await
    };
    tokio::select! {
        ended = forward_output => ended,
        ended = forward_input => ended,
    }
}

/// Returns the archive that the client uploads. The stream fails if the upload is incomplete.
fn upload_stream(input: InputStream) -> BoxStream<'static, io::Result<Bytes>> {
    let parts = stream::unfold(Some(input), |input| async {
        let mut input = input?;
        loop {
            return match input.next().await {
                Some(Ok(Input::Data(bytes))) => Some((Ok(bytes), Some(input))),
                Some(Ok(Input::Resize(_))) => continue,
                Some(Ok(Input::End)) => None,
                Some(Err(error)) => Some((Err(io::Error::other(error.because)), None)),
                None => Some((Err(io::Error::other(client_disconnected().because)), None)),
            };
        }
    });
    parts.boxed()
}

/// Forwards bytes between a client and a pod's port until both directions are closed.
async fn proxy_port(
    port: Port,
    connect: &Connect,
    mut input: InputStream,
    output: &mpsc::Sender<Response>,
) -> Result<(), ApiError> {
    let broken = |error: io::Error| {
        let because = format!("the pod closed the connection or terminated: {error}");
        ApiError::new(Reason::Unavailable, format!("lost connection to pod/{}", connect.pod), because)
    };
    let (mut reader, mut writer) = tokio::io::split(port);
    let read_input = async {
        while let Some(message) = input.next().await {
            match message? {
                Input::Data(bytes) => writer.write_all(&bytes).await.map_err(broken)?,
                Input::End => {
                    writer.shutdown().await.map_err(broken)?;
                    return Ok(input);
                }
                Input::Resize(_) => {}
            }
        }
        Err(client_disconnected())
    };
    let forward_output = async {
        let mut buffer = vec![0; MAX_DATA];
        loop {
            match reader.read(&mut buffer).await.map_err(broken)? {
                0 => return send_response(output, Response::End).await,
                read => send_response(output, Response::Data(Bytes::copy_from_slice(&buffer[..read]))).await?,
            }
        }
    };
    tokio::pin!(read_input, forward_output);
    tokio::select! {
        ended = &mut forward_output => {
            ended?;
            read_input.await.map(drop)
        }
        remaining_input = &mut read_input => while_connected(forward_output, remaining_input?).await,
    }
}

#[cfg(test)]
mod tests;
