//! `quorate port-forward`: forward local ports to a pod.
//!
//! Each connection uses its own stream and fails independently. The command exits when the pod
//! terminates, and does not switch to another pod of the same owner.
//!
//! Invariant: EOF is forwarded only if EOF was read. Any error aborts both directions.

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
use quorate_args::{ListenAddress, PortForward};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output,
    session::{Filter, Session},
    watch::{ObjectWatcher, WatchUpdate},
};
use quorate_objects::{
    kinds::{PODS, SERVICES},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Revision},
    rpc::{
        EventKind, OutputFormat, Request, Response,
        streaming::{Connect, Input, MAX_DATA, StreamKind},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use self::ports::PortMapping;
use crate::resource::pod_selection;

/// Delay after a failed `accept`, which may mean that the process has too many open connections.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of an `accept`, with its port mapping.
type AcceptResult = (PortMapping, io::Result<TcpStream>);

pub(crate) async fn run(session: &mut Session<'_>, arguments: PortForward) -> Result<(), CliError> {
    let PortForward { pod: word, ports, address } = arguments;
    let pod = pod_selection::resolve_pod(session, &word, |what| format!("failed to forward ports to {what}")).await?;
    let service = match pod_selection::target(&word)? {
        target if target.kind == &SERVICES => Some(
            session.get(&SERVICES, target.name.as_deref().unwrap_or_default(), ReadConsistency::Linearizable).await?,
        ),
        _ => None,
    };
    let mut listeners = Vec::new();
    for text in &ports {
        let ports = ports::parse(text, &pod, service.as_ref())?;
        for listener in listen(ports, &address).await? {
            writeln!(session.console.out, "Forwarding from {} -> {}", listener.local_addr()?, ports.remote)?;
            listeners.push(accept_stream(listener, ports));
        }
    }
    session.console.out.flush()?;

    let filter = Filter::default().named(pod.name());
    let mut selection = session.selection(&PODS, &filter, OutputFormat::Objects);
    selection.read = watch_consistency(&pod);
    let mut watcher = ObjectWatcher::new(&session.client, selection);
    let ended = wait_for_pod_exit(&mut watcher, &pod);
    tokio::pin!(ended);
    let client = session.client.clone();
    let (mut incoming, mut open) = (stream::select_all(listeners), FuturesUnordered::new());
    loop {
        tokio::select! {
            api_error = &mut ended => return Err(api_error.into()),
            Some((ports, result)) = incoming.next() => match result {
                Ok(connection) => {
                    writeln!(session.console.out, "Handling connection for {}", ports.local)?;
                    session.console.out.flush()?;
                    let connect = pod_selection::connect_request(session, &pod, None, StreamKind::Port(ports.remote));
                    open.push(forward_connection(&client, connect, connection));
                }
                Err(error) => writeln!(session.console.err, "note: failed to accept a connection: {error}")?,
            },
            Some(outcome) = open.next(), if !open.is_empty() => {
                if let Err(api_error) = outcome {
                    CliError::from(api_error).print(session.console.err)?;
                }
            }
        }
    }
}

/// Returns the read consistency for watching a pod. A partitioned node may serve the watch, but not
/// one that still has an earlier pod of the same name.
fn watch_consistency(pod: &Object) -> ReadConsistency {
    let revision = pod.text(&["metadata", "resourceVersion"]).and_then(|text| text.parse().ok());
    revision.map_or(ReadConsistency::Linearizable, |revision| ReadConsistency::AtLeast(Revision(revision)))
}

/// Binds a local port on every given address. For `localhost`, one of the two loopback addresses is
/// enough.
async fn listen(ports: PortMapping, addresses: &[ListenAddress]) -> Result<Vec<TcpListener>, ApiError> {
    let failed = |address: SocketAddr, error: io::Error| {
        ApiError::new(
            Reason::Conflict,
            format!("failed to forward port {}", ports.remote),
            format!("{address}: {error}"),
        )
        .hint("choose another local port with LOCAL:REMOTE, or any free port with :REMOTE")
    };
    let mut listeners = Vec::new();
    for address in addresses {
        match *address {
            ListenAddress::Address(address) => {
                let address = SocketAddr::new(address, ports.local);
                listeners.push(TcpListener::bind(address).await.map_err(|error| failed(address, error))?);
            }
            ListenAddress::Localhost => {
                let first = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.local));
                let v4 = TcpListener::bind(first).await;
                // Use the same port for IPv4 and IPv6.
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

fn accept_stream(listener: TcpListener, ports: PortMapping) -> BoxStream<'static, AcceptResult> {
    let local = listener.local_addr().map_or(ports.local, |address| address.port());
    let ports = PortMapping { local, ..ports };
    let accepted = stream::unfold(listener, move |listener| async move {
        let result = listener.accept().await.map(|(connection, _)| connection);
        if result.is_err() {
            sleep(ACCEPT_RETRY_DELAY).await;
        }
        Some(((ports, result), listener))
    });
    accepted.boxed()
}

/// Waits until the pod terminates or is replaced, and returns the error to report.
async fn wait_for_pod_exit(watcher: &mut ObjectWatcher, pod: &Object) -> ApiError {
    let lost = |because: &str| {
        ApiError::new(Reason::NotFound, format!("lost connection to pod/{}", pod.name()), because)
            .hint("`quorate get pods` lists the current pods")
    };
    loop {
        let changes = match watcher.next().await {
            Ok(Some(WatchUpdate::Changes(changes))) => changes,
            Ok(Some(WatchUpdate::Compacted)) => continue,
            Ok(None) => return lost("the node that served the watch has stopped"),
            Err(error) => return error,
        };
        for change in changes {
            let Response::Event { kind, object } = &change else { return watcher.unexpected(&change) };
            let now = match output::decode_object(object) {
                Ok(now) => now,
                Err(error) => return error,
            };
            // A deleted pod gets a final phase just before it disappears.
            let has_ended_by_deletion = now.is_terminating() && now.as_pod().is_finished();
            if *kind == EventKind::Deleted || has_ended_by_deletion || now.uid() != pod.uid() {
                return lost("the pod was deleted");
            }
            if let Some(phase @ ("Succeeded" | "Failed")) = now.as_pod().status().phase() {
                return lost(&format!("the pod has terminated: {phase}"));
            }
        }
    }
}

/// Forwards one connection to the pod until both directions reach EOF.
async fn forward_connection(client: &Client, connect: Connect, mut connection: TcpStream) -> Result<(), ApiError> {
    // With zero linger, an early exit resets the connection, so that the client cannot mistake
    // truncated data for a complete stream.
    let broken = |error: io::Error| {
        ApiError::new(Reason::Unavailable, "a forwarded connection failed", format!("local socket: {error}"))
    };
    connection.set_zero_linger().map_err(broken)?;
    connection.set_nodelay(true).map_err(broken)?;
    let request = Request::Connect(connect.clone());
    let (mut input_sender, mut responses) = client.connect(connect).await?;
    let (mut reader, mut writer) = connection.split();
    let upstream = async {
        let mut buffer = vec![0; MAX_DATA];
        loop {
            let read = reader.read(&mut buffer).await.map_err(broken)?;
            let input = if read == 0 { Input::End } else { Input::Data(buffer[..read].to_vec().into()) };
            if input_sender.send(input).await.is_err() || read == 0 {
                // If the peer stopped reading, the response stream reports why.
                return Ok(());
            }
        }
    };
    let downstream = async {
        while let Some(response) = responses.next().await {
            match response? {
                Response::Data(bytes) => writer.write_all(&bytes).await.map_err(broken)?,
                Response::End => break,
                response => return Err(unexpected(&request, &response)),
            }
        }
        writer.shutdown().await.map_err(broken)
    };
    tokio::try_join!(upstream, downstream)?;
    socket2::SockRef::from(&connection).set_linger(None).map_err(broken)
}

#[cfg(test)]
mod tests;
