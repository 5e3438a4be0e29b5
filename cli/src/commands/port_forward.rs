//! `quorate port-forward`: reaches ports of a pod as ports of this machine.
//!
//! Every connection has a way of its own to the pod, and fails alone. When the pod has ended, so has the command: another pod of the same
//! owner would be another one.
//!
//! Invariant: an end is passed on only when it was read as one; whatever breaks, breaks both sides.

mod ports;

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream, FuturesUnordered},
};
use quorate_objects::{
    kinds::{PODS, SERVICES},
    object::Object,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::{query::Read, txn::Revision},
    rpc::{
        Answer, EventKind, Request, Shape,
        streaming::{Connect, Input, MAX_DATA, Purpose},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use self::ports::Ports;
use crate::{
    args::{Listen, PortForward},
    client::{
        Client, unexpected,
        watch::{Told, Watching},
    },
    error::Failure,
    output,
    resource::pod_selection,
    session::{Filter, Session},
};

/// How long to wait when a connection could not be accepted: this process may have too many.
const FULL: Duration = Duration::from_millis(100);

/// A connection that came, and the ports it is for.
type Came = (Ports, io::Result<TcpStream>);

pub(crate) async fn run(session: &mut Session<'_>, arguments: PortForward) -> Result<(), Failure> {
    let PortForward { pod: word, ports, address } = arguments;
    let pod = pod_selection::named(session, &word, |what| format!("no port of {what} was forwarded")).await?;
    let service = match pod_selection::target(&word)? {
        target if target.kind == &SERVICES => {
            Some(session.get(&SERVICES, target.name.as_deref().unwrap_or_default(), Read::Linearizable).await?)
        }
        _ => None,
    };
    let mut listeners = Vec::new();
    for text in &ports {
        let ports = ports::read(text, &pod, service.as_ref())?;
        for listener in listen(ports, &address).await? {
            writeln!(session.console.out, "Forwarding from {} -> {}", listener.local_addr()?, ports.remote)?;
            listeners.push(accepted(listener, ports));
        }
    }
    session.console.out.flush()?;

    let filter = Filter::default().named(pod.name());
    let mut selection = session.selection(&PODS, &filter, Shape::Objects);
    selection.read = since(&pod);
    let mut watching = Watching::new(&session.client, selection);
    let ended = ended(&mut watching, &pod);
    tokio::pin!(ended);
    let client = session.client.clone();
    let (mut coming, mut open) = (stream::select_all(listeners), FuturesUnordered::new());
    loop {
        tokio::select! {
            refusal = &mut ended => return Err(refusal.into()),
            Some((ports, came)) = coming.next() => match came {
                Ok(connection) => {
                    writeln!(session.console.out, "Handling connection for {}", ports.local)?;
                    session.console.out.flush()?;
                    let connect = pod_selection::connection(session, &pod, None, Purpose::Port(ports.remote));
                    open.push(carry(&client, connect, connection));
                }
                Err(error) => writeln!(session.console.err, "note: a connection was not accepted: {error}")?,
            },
            Some(carried) = open.next(), if !open.is_empty() => {
                if let Err(refusal) = carried {
                    writeln!(session.console.err, "{refusal}")?;
                }
            }
        }
    }
}

/// What may tell of a pod from now on: also a node that is cut off, but none that still knows an earlier pod of its name.
fn since(pod: &Object) -> Read {
    let revision = pod.text(&["metadata", "resourceVersion"]).and_then(|text| text.parse().ok());
    revision.map_or(Read::Linearizable, |revision| Read::AtLeast(Revision(revision)))
}

/// Listens on a port of this machine: at all addresses that were named, and at least one of those that `localhost` means.
async fn listen(ports: Ports, addresses: &[Listen]) -> Result<Vec<TcpListener>, Refusal> {
    let failed = |address: SocketAddr, error: io::Error| {
        Refusal::new(
            Reason::Conflict,
            format!("port {} was not forwarded", ports.remote),
            format!("{address}: {error}"),
        )
        .hint("name another port of this machine, LOCAL:REMOTE, or any that is free, :REMOTE")
    };
    let mut listeners = Vec::new();
    for address in addresses {
        match *address {
            Listen::Address(address) => {
                let address = SocketAddr::new(address, ports.local);
                listeners.push(TcpListener::bind(address).await.map_err(|error| failed(address, error))?);
            }
            Listen::Localhost => {
                let first = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.local));
                let v4 = TcpListener::bind(first).await;
                // The same port at both.
                let port = v4.as_ref().ok().and_then(|listener| listener.local_addr().ok());
                let v6 =
                    TcpListener::bind((Ipv6Addr::LOCALHOST, port.map_or(ports.local, |address| address.port()))).await;
                match (v4, v6) {
                    (Err(error), Err(_)) => return Err(failed(first, error)),
                    (v4, v6) => listeners.extend(v4.into_iter().chain(v6)),
                }
            }
        }
    }
    Ok(listeners)
}

fn accepted(listener: TcpListener, ports: Ports) -> BoxStream<'static, Came> {
    let local = listener.local_addr().map_or(ports.local, |address| address.port());
    let ports = Ports { local, ..ports };
    let accepted = stream::unfold(listener, move |listener| async move {
        let came = listener.accept().await.map(|(connection, _)| connection);
        if came.is_err() {
            sleep(FULL).await;
        }
        Some(((ports, came), listener))
    });
    accepted.boxed()
}

/// Waits until the pod has ended, or is another one, and says so.
async fn ended(watching: &mut Watching, pod: &Object) -> Refusal {
    let lost = |because: &str| {
        Refusal::new(Reason::NotFound, format!("pod/{} is not reached any more", pod.name()), because)
            .hint("`quorate get pods` shows what runs now")
    };
    loop {
        let changes = match watching.next().await {
            Ok(Some(Told::Changes(changes))) => changes,
            Ok(Some(Told::Compacted)) => continue,
            Ok(None) => return lost("the node that told of it has stopped"),
            Err(refusal) => return refusal,
        };
        for change in changes {
            let Answer::Event { kind, object } = &change else { return watching.unexpected(&change) };
            let now = match output::read(object) {
                Ok(now) => now,
                Err(refusal) => return refusal,
            };
            if *kind == EventKind::Deleted || now.uid() != pod.uid() {
                return lost("the pod was deleted");
            }
            if let Some(phase @ ("Succeeded" | "Failed")) = now.text(&["status", "phase"]) {
                return lost(&format!("the pod has ended: {phase}"));
            }
        }
    }
}

/// Carries one connection to the pod until both sides have said all they had to say.
async fn carry(client: &Client, connect: Connect, mut connection: TcpStream) -> Result<(), Refusal> {
    // Whatever ends this early resets the connection: who made it must not take a part for the whole.
    let broken = |error: io::Error| {
        Refusal::new(Reason::Unavailable, "a forwarded connection broke off", format!("here: {error}"))
    };
    connection.set_zero_linger().map_err(broken)?;
    connection.set_nodelay(true).map_err(broken)?;
    let request = Request::Connect(connect.clone());
    let (mut speech, mut answers) = client.connect(connect).await?;
    let (mut reader, mut writer) = connection.split();
    let there = async {
        let mut buffer = vec![0; MAX_DATA];
        loop {
            let read = reader.read(&mut buffer).await.map_err(broken)?;
            let input = if read == 0 { Input::End } else { Input::Data(buffer[..read].to_vec().into()) };
            if speech.say(input).await.is_err() || read == 0 {
                // If nobody listens any more, the answers tell why.
                return Ok(());
            }
        }
    };
    let back = async {
        while let Some(answer) = answers.next().await {
            match answer? {
                Answer::Data(bytes) => writer.write_all(&bytes).await.map_err(broken)?,
                Answer::End => break,
                answer => return Err(unexpected(&request, &answer)),
            }
        }
        writer.shutdown().await.map_err(broken)
    };
    tokio::try_join!(there, back)?;
    socket2::SockRef::from(&connection).set_linger(None).map_err(broken)
}

#[cfg(test)]
mod tests;
