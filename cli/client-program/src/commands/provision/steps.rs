//! The steps of `quorate init HOST...` that run on a machine, except its check.

use std::{
    io::{self, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use quorate_client::{
    administration, cert_renewal,
    client::Client,
    config::{Context, DEFAULT_CONTEXT},
    error::CliError,
    exported_context::ExportedContext,
};
use quorate_host::clock::SystemClock;
use quorate_proto::{
    clock::Clock as _,
    error::{ApiError, Reason},
    join_token::Token,
    rpc::Request,
};
use serde_json::json;
use tokio::{net::UdpSocket, task::spawn_blocking, time::timeout};

/// The lifetime of a token whose machine loses its power before it can revoke it.
const TOKEN_LIFETIME: Duration = Duration::from_mins(5);

/// The start of a QUIC packet of a reserved version, with two connection IDs. A running node answers it too.
const PROBE_HEADER: &[u8] = b"\xc0\x1a\x2a\x3a\x4a\x08quorate?\x08quorate!";

/// The size of a probe in bytes, which is the least that a link must carry for QUIC.
const PROBE_SIZE: usize = 1200;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The time for which a machine is probed. It includes the start of its responder.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Prints a join token for one machine, and revokes it when standard input ends.
pub async fn hold_token(client: &Client, out: &mut dyn Write) -> Result<(), CliError> {
    let token = administration::create_token(client, TOKEN_LIFETIME, 1).await?;
    let id = token.parse::<Token>().map_err(io::Error::other)?.id.to_string();
    // Whatever has failed here, the token must go.
    if writeln!(out, "{token}").and_then(|()| out.flush()).is_ok() {
        end_of_input().await;
    }
    match client.request(Request::RevokeToken { request: client.request_id(), id }).await {
        Err(error) if error.reason != Reason::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Prints a new context of the administrator.
pub async fn print_context(client: &Client, out: &mut dyn Write) -> Result<(), CliError> {
    let user = cert_renewal::issue_new(client, SystemClock::start().wall()).await?;
    let endpoints = administration::fetch_endpoints(client).await?;
    let context =
        Context { endpoints, cluster: user.cluster.to_string(), identity: user.to_pem().to_string(), namespace: None };
    let line = ExportedContext { name: DEFAULT_CONTEXT.to_owned(), context }.to_line().map_err(io::Error::other)?;
    Ok(writeln!(out, "{line}")?)
}

/// Prints whether each machine answers at one of its addresses, and answers others until standard input ends.
pub async fn probe(answer_at: Option<SocketAddr>, machines: &[String], out: &mut dyn Write) -> Result<(), CliError> {
    let responder =
        match answer_at {
            Some(address) => Some(bind(address).await.map_err(|error| {
                ApiError::new(Reason::Conflict, "failed to test UDP", format!("{address}: {error}"))
            })?),
            None => None,
        };
    let ask = async {
        let answers = join_all(machines.iter().map(|addresses| answers_at_any(addresses))).await;
        writeln!(out, "{}", json!(answers))?;
        out.flush()?;
        end_of_input().await;
        Ok::<_, io::Error>(())
    };
    match responder {
        Some(socket) => tokio::select! {
            result = ask => Ok(result?),
            result = answer(&socket) => Ok(result?),
        },
        None => Ok(ask.await?),
    }
}

/// Like a node, falls back to IPv4 on a machine without IPv6.
async fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    match UdpSocket::bind(address).await {
        Err(_) if address.ip() == Ipv6Addr::UNSPECIFIED => {
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

async fn answer(socket: &UdpSocket) -> io::Result<()> {
    let mut datagram = vec![0; PROBE_SIZE];
    loop {
        let (length, sender) = socket.recv_from(&mut datagram).await?;
        if length == PROBE_SIZE && datagram.starts_with(PROBE_HEADER) {
            // The sender reports an answer that does not arrive.
            _ = socket.send_to(PROBE_HEADER, sender).await;
        }
    }
}

async fn answers_at_any(addresses: &str) -> bool {
    let attempts: FuturesUnordered<_> = addresses.split(',').flat_map(str::parse).map(wait_for_answer).collect();
    // An address that this machine cannot send to is one that does not answer.
    timeout(PROBE_TIMEOUT, attempts.any(async |result| result.is_ok())).await.unwrap_or(false)
}

/// Sends from a port of its own, so that no firewall takes the other machine's probes for answers.
async fn wait_for_answer(target: SocketAddr) -> io::Result<()> {
    let any = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    let mut probe = PROBE_HEADER.to_vec();
    probe.resize(PROBE_SIZE, 0);
    loop {
        socket.send_to(&probe, target).await?;
        if let Ok(received) = timeout(PROBE_INTERVAL, socket.recv_from(&mut [0; 64])).await {
            return received.map(drop);
        }
    }
}

/// Returns when the client has gone, which an error of the stream shows too.
async fn end_of_input() {
    _ = spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await;
}
