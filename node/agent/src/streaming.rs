//! Connects callers with pods of this node: with a command, a main process, files, a port.
//!
//! What the caller says and what the pod says are carried side by side: neither waits for the other, and each is read only as far as it
//! was taken.
//!
//! Invariant: how a connection ended is the last that is said, after all that the pod said before.

use std::io;

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer,
        streaming::{Connect, Input, MAX_DATA, Purpose, pieces},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::mpsc,
};

use crate::{
    agent::Agent,
    runtime::{Command, Output, Port, Process, Runtime, RuntimeError},
};

/// What a caller says, for as long as it is there: the end of this stream means that it went away.
pub type Inputs = BoxStream<'static, Result<Input, Refusal>>;

/// Why a connection ends whose caller went away. Hardly anybody is left to read it.
#[must_use]
pub fn gone() -> Refusal {
    Refusal::new(Reason::Timeout, "the connection was ended", "its caller went away")
}

impl Agent {
    /// Carries a connection with a pod of this node to its end. All answers but a refusal go to `output`.
    ///
    /// # Errors
    /// If the pod is not on this node or has no such container, if what was asked for cannot be done there, or if the caller went away.
    pub async fn connect(
        &self,
        connect: &Connect,
        input: Inputs,
        output: &mpsc::Sender<Answer>,
    ) -> Result<(), Refusal> {
        let refused = |error: RuntimeError| error.refusal(connect.undone());
        let runtime = self.runtime();
        let (namespace, pod, purpose) = (&connect.namespace, &connect.pod, connect.purpose.name());
        tracing::info!(namespace, pod, purpose, user = connect.asked_by, "a user is connected with a pod");
        match &connect.purpose {
            Purpose::Exec { command, stdin, tty } => {
                let command = Command { words: command.clone(), stdin: *stdin, tty: *tty };
                let process = runtime.exec(&self.container(connect).await?, &command).await.map_err(refused)?;
                speak(runtime, (process, *stdin), connect, input, output).await
            }
            Purpose::Attach { stdin } => {
                let process = runtime.attach(&self.container(connect).await?, *stdin).await.map_err(refused)?;
                speak(runtime, (process, *stdin), connect, input, output).await
            }
            Purpose::Read { path } => {
                let mut archive = runtime.read_files(&self.container(connect).await?, path).await.map_err(refused)?;
                let read = async {
                    while let Some(bytes) = archive.next().await {
                        for piece in pieces(bytes.map_err(refused)?) {
                            say(output, Answer::Data(piece)).await?;
                        }
                    }
                    say(output, Answer::End).await
                };
                while_there(read, input).await
            }
            Purpose::Write { path } => {
                runtime.write_files(&self.container(connect).await?, path, archive(input)).await.map_err(refused)?;
                say(output, Answer::End).await
            }
            Purpose::Port(port) => {
                let (holder, address) = self.network(connect).await?;
                let port = runtime.dial(&holder, address, *port).await.map_err(refused)?;
                carry(port, connect, input, output).await
            }
        }
    }
}

async fn say(output: &mpsc::Sender<Answer>, answer: Answer) -> Result<(), Refusal> {
    output.send(answer).await.map_err(|_| gone())
}

/// Does something for as long as the caller is there. What it still says is of no use.
async fn while_there(work: impl Future<Output = Result<(), Refusal>>, mut input: Inputs) -> Result<(), Refusal> {
    let there = async {
        while let Some(said) = input.next().await {
            said?;
        }
        Err(gone())
    };
    tokio::select! {
        done = work => done,
        ended = there => ended,
    }
}

/// Has a caller and a process, which may read or not, speak with each other until the process has ended.
async fn speak(
    runtime: &dyn Runtime,
    (process, reads): (Process, bool),
    connect: &Connect,
    mut input: Inputs,
    output: &mpsc::Sender<Answer>,
) -> Result<(), Refusal> {
    let Process { id, stdin, output: mut written } = process;
    let hears = async {
        let mut stdin = Some(stdin);
        while let Some(said) = input.next().await {
            let read = match (said?, &mut stdin) {
                (Input::Data(bytes), Some(stdin)) if reads => stdin.write_all(&bytes).await,
                (Input::End, Some(stdin)) if reads => stdin.shutdown().await,
                (Input::Resize(size), _) => {
                    if let Err(error) = runtime.resize(&id, size).await {
                        tracing::debug!(%error, "a terminal was not resized");
                    }
                    continue;
                }
                _ => continue,
            };
            if read.is_err() {
                // It reads no more, and may go on to write.
                stdin = None;
            }
        }
        Err(gone())
    };
    let says = async {
        while let Some(written) = written.next().await {
            let (bytes, answer): (Bytes, fn(Bytes) -> Answer) =
                match written.map_err(|error| error.refusal(format!("pod/{} is not heard any more", connect.pod)))? {
                    Output::Stdout(bytes) => (bytes, Answer::Data),
                    Output::Stderr(bytes) => (bytes, Answer::Stderr),
                    Output::Exited(code) => return say(output, Answer::Exited(code)).await,
                };
            for piece in pieces(bytes) {
                say(output, answer(piece)).await?;
            }
        }
        say(output, Answer::End).await
    };
    tokio::select! {
        ended = says => ended,
        ended = hears => ended,
    }
}

/// The archive that a caller sends. One that is not sent to its end is broken.
fn archive(input: Inputs) -> BoxStream<'static, io::Result<Bytes>> {
    let parts = stream::unfold(Some(input), |input| async {
        let mut input = input?;
        loop {
            return match input.next().await {
                Some(Ok(Input::Data(bytes))) => Some((Ok(bytes), Some(input))),
                Some(Ok(Input::Resize(_))) => continue,
                Some(Ok(Input::End)) => None,
                Some(Err(refusal)) => Some((Err(io::Error::other(refusal.because)), None)),
                None => Some((Err(io::Error::other(gone().because)), None)),
            };
        }
    });
    parts.boxed()
}

/// Carries bytes between a caller and a port until both have said all they had to say.
async fn carry(port: Port, connect: &Connect, mut input: Inputs, output: &mpsc::Sender<Answer>) -> Result<(), Refusal> {
    let broken = |error: io::Error| {
        let because = format!("the pod ended it, or has ended itself: {error}");
        Refusal::new(Reason::Unavailable, format!("a connection with pod/{} broke off", connect.pod), because)
    };
    let (mut reader, mut writer) = tokio::io::split(port);
    let there = async {
        while let Some(said) = input.next().await {
            match said? {
                Input::Data(bytes) => writer.write_all(&bytes).await.map_err(broken)?,
                Input::End => {
                    writer.shutdown().await.map_err(broken)?;
                    return Ok(input);
                }
                Input::Resize(_) => {}
            }
        }
        Err(gone())
    };
    let back = async {
        let mut buffer = vec![0; MAX_DATA];
        loop {
            match reader.read(&mut buffer).await.map_err(broken)? {
                0 => return say(output, Answer::End).await,
                read => say(output, Answer::Data(Bytes::copy_from_slice(&buffer[..read]))).await?,
            }
        }
    };
    tokio::pin!(there, back);
    tokio::select! {
        ended = &mut back => {
            ended?;
            there.await.map(drop)
        }
        heard = &mut there => while_there(back, heard?).await,
    }
}

#[cfg(test)]
mod tests;
