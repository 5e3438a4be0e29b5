//! `quorate exec`: runs a command in a container.
//!
//! Invariant: the exit code is the command's.

use quorate_proto::rpc::streaming::{Purpose, check_words};

use crate::{
    args::Exec,
    error::Failure,
    resource::pod_selection,
    session::Session,
    terminal::{Keyboard, remote_io::speak},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Exec, keyboard: Keyboard) -> Result<(), Failure> {
    let Exec { pod, container, stdin, tty, command } = arguments;
    check_words(command.len()).map_err(|limit| {
        Failure::usage("no command was run", limit.to_string(), "have it read them: -i passes on what a pipe brings")
    })?;
    let pod = pod_selection::named(session, &pod, |what| format!("no command was run in {what}")).await?;
    let container = pod_selection::container(session, &pod, container)?;
    let terminal = tty && keyboard.terminal().is_some();
    if tty && !terminal {
        writeln!(session.console.err, "note: there is no terminal here, so the command gets none")?;
    }
    let connect = pod_selection::connection(session, &pod, container, Purpose::Exec { command, stdin, tty: terminal });
    match speak(session, connect, keyboard, (stdin, terminal)).await? {
        None | Some(0) => Ok(()),
        Some(code) => {
            writeln!(session.console.err, "command terminated with exit code {code}")?;
            Err(Failure::Exit(u8::try_from(code).unwrap_or(1)))
        }
    }
}

#[cfg(test)]
mod tests;
