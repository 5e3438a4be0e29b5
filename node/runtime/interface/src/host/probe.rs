//! Network probes over HTTP, TCP and gRPC.
//!
//! Invariant: a result is returned within the timeout, and only a small part of the container's
//! response is retained.

use std::{net::Ipv4Addr, time::Duration};

use futures_util::future::BoxFuture;
use quorate_http::dial::{self, AddressPolicy};
use tokio::net::TcpStream;

use crate::{ProbeFailure, ProbeHandler, ProbeResult, Tls};

mod grpc;
mod http;

/// Runs a network probe.
pub fn run<'a>(
    address: Ipv4Addr,
    check: &'a ProbeHandler,
    timeout: Duration,
    tls: &'a dyn Tls,
) -> BoxFuture<'a, ProbeResult> {
    Box::pin(async move {
        // Pod Security takes an empty host for the pod's own address, and forbids any other.
        let target =
            |host: &Option<String>| host.clone().filter(|host| !host.is_empty()).unwrap_or_else(|| address.to_string());
        let attempt = async {
            match check {
                ProbeHandler::Http { tls: encrypted, host, port, path, headers, any_status } => {
                    let scheme = if *encrypted { "https" } else { "http" };
                    http::get(&format!("{scheme}://{}:{port}{path}", target(host)), headers, *any_status, tls).await
                }
                ProbeHandler::Tcp { host, port } => connect(&target(host), *port).await.map(|_| None),
                ProbeHandler::Grpc { port, service } => {
                    let stream = connect(&address.to_string(), *port).await?;
                    grpc::check_health(stream, &format!("{address}:{port}"), service).await.map(|()| None)
                }
                ProbeHandler::Unsupported(reason) => Err(reason.clone().into()),
                ProbeHandler::Exec { .. } => Err(ProbeFailure::ExecOverNetwork),
            }
        };
        tokio::time::timeout(timeout, attempt).await.unwrap_or(Err(ProbeFailure::Timeout(timeout)))
    })
}

async fn connect(host: &str, port: u16) -> Result<TcpStream, ProbeFailure> {
    dial::connect(host, port, AddressPolicy::Any).await.map_err(|source| ProbeFailure::Connect {
        host: host.to_owned(),
        port,
        source,
    })
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::testing::probe::{FakeTls, serve_cart};

    const WAIT: Duration = Duration::from_secs(60);

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[tokio::test]
    async fn grpc_probe_queries_named_service() {
        let (listener, port) = listen().await;
        let server = TaskTracker::new().spawn(serve_cart(listener));
        let check = |service: &str| ProbeHandler::Grpc { port, service: service.into() };
        assert_eq!(run(Ipv4Addr::LOCALHOST, &check("cart"), WAIT, &FakeTls).await.unwrap(), None);
        let why = run(Ipv4Addr::LOCALHOST, &check("till"), WAIT, &FakeTls).await.unwrap_err();
        assert_eq!(why.to_string(), "error: health rpc probe failed: the call ended with status 5: unknown service");
        server.abort();
    }

    #[tokio::test]
    async fn empty_host_is_the_pod() {
        let (_listener, port) = listen().await;
        let check = ProbeHandler::Tcp { host: Some(String::new()), port };
        assert_eq!(run(Ipv4Addr::LOCALHOST, &check, WAIT, &FakeTls).await.unwrap(), None);
    }

    #[tokio::test]
    async fn https_probe_uses_tls() {
        let (listener, port) = listen().await;
        let server = TaskTracker::new().spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut attempt = [0; 16];
                stream.read_exact(&mut attempt).await.unwrap();
                let status = if &attempt == b"TLS GET /healthz" { "204 No Content" } else { "400 Bad Request" };
                stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            }
        });
        let get = |tls| ProbeHandler::Http {
            tls,
            host: None,
            port,
            path: "/healthz".into(),
            headers: vec![],
            any_status: false,
        };
        assert_eq!(run(Ipv4Addr::LOCALHOST, &get(true), WAIT, &FakeTls).await.unwrap(), None);
        let why = run(Ipv4Addr::LOCALHOST, &get(false), WAIT, &FakeTls).await.unwrap_err();
        assert_eq!(why.to_string(), "HTTP probe failed with statuscode: 400");
        server.abort();
    }
}
