//! Speaks with a process in a container: what is typed goes there, what it writes is printed.
//!
//! Invariant: everything that the process wrote is printed before it is told how it ended.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_proto::rpc::{
    Answer, Request,
    streaming::{Connect, Input},
};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    client::{Speech, unexpected},
    error::Failure,
    session::Session,
    terminal::{self, Keyboard, Raw},
};

/// Speaks until the process has ended, and returns its exit code, if it tells one. Without `stdin`, only the terminal's size is said; with
/// `tty`, the terminal belongs to the process meanwhile.
pub(crate) async fn speak(
    session: &mut Session<'_>,
    connect: Connect,
    keyboard: Keyboard,
    (stdin, tty): (bool, bool),
) -> Result<Option<i32>, Failure> {
    let request = Request::Connect(connect.clone());
    let (speech, mut answers) = session.client.connect(connect).await?;
    let terminal = keyboard.terminal().filter(|_| tty).map(|terminal| terminal.try_clone()).transpose()?;
    // Whoever passes no keys on leaves them their meaning: Ctrl-C ends us.
    let raw = terminal.as_ref().filter(|_| stdin).map(Raw::take).transpose()?;
    let console = &mut session.console;
    let hears = async {
        while let Some(answer) = answers.next().await {
            let (to, bytes): (&mut dyn io::Write, Bytes) = match answer? {
                Answer::Data(bytes) => (&mut *console.out, bytes),
                Answer::Stderr(bytes) => (&mut *console.err, bytes),
                Answer::Exited(code) => return Ok(Some(code)),
                Answer::End => return Ok(None),
                answer => return Err(unexpected(&request, &answer).into()),
            };
            to.write_all(&bytes)?;
            to.flush()?;
        }
        Ok(None)
    };
    let says = says(speech, stdin.then_some(keyboard), terminal.as_ref());
    let told_to_end = async {
        match &raw {
            // Without a terminal to give back, signals do what they always do.
            None => std::future::pending().await,
            Some(_) => Err(Failure::Exit(terminal::told_to_end().await?)),
        }
    };
    tokio::select! {
        biased;
        ended = hears => ended,
        failed = says => Err(failed.into()),
        ended = told_to_end => ended,
    }
}

/// Says what is typed, and how large the terminal is. It ends only if neither can be found out.
async fn says(mut speech: Speech, keyboard: Option<Keyboard>, terminal: Option<&std::os::fd::OwnedFd>) -> io::Error {
    let mut typed = keyboard.map(Keyboard::typed);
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
                read = async { typed.as_mut()?.recv().await }, if typed.is_some() => match read {
                    Some(Ok(bytes)) => Input::Data(bytes),
                    Some(Err(error)) => return error,
                    None => {
                        typed = None;
                        Input::End
                    }
                },
                else => std::future::pending().await,
            }
        };
        if speech.say(input).await.is_err() {
            // Nobody listens any more: how it ended is on its way.
            return std::future::pending().await;
        }
    }
}
