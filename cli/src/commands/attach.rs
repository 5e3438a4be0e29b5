//! `quorate attach`: joins the main process of a container.
//!
//! Invariant: what the container was not made for is said, and not pretended.

use quorate_proto::rpc::streaming::Purpose;
use serde_json::Value;

use crate::{
    args::Attach,
    error::Failure,
    resource::pod_selection,
    session::Session,
    terminal::{Keyboard, remote_io::speak},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Attach, keyboard: Keyboard) -> Result<(), Failure> {
    let Attach { pod, container, stdin, tty } = arguments;
    let pod = pod_selection::named(session, &pod, |what| format!("{what} was not attached to")).await?;
    let container = pod_selection::container(session, &pod, container)?;
    let specified = pod_selection::specified(&pod, container.as_deref());
    // That the pod has no such container is for the node to say, which names those that there are.
    let made = |field: &str| specified.is_none_or(|container| container[field] == Value::Bool(true));
    if stdin && !made("stdin") {
        let because = "the container was made without `stdin: true`, and hears nothing";
        return Err(Failure::usage(format!("pod/{} was not attached to", pod.name()), because, "leave out `-i`"));
    }
    let terminal = tty && made("tty") && keyboard.terminal().is_some();
    if tty && !terminal {
        let because =
            if made("tty") { "there is no terminal here" } else { "the container was made without `tty: true`" };
        writeln!(session.console.err, "note: {because}, so none is used")?;
    }
    if stdin && terminal {
        writeln!(session.console.err, "If you don't see a command prompt, try pressing enter.")?;
    }
    let connect = pod_selection::connection(session, &pod, container, Purpose::Attach { stdin });
    speak(session, connect, keyboard, (stdin, terminal)).await.map(drop)
}
