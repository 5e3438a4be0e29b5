//! Asks a container over the network how it is: over HTTP, over TCP, over gRPC.
//!
//! Invariant: an answer comes within the timeout, and no more than a little of what the container says is kept.

use std::{net::Ipv4Addr, time::Duration};

use tokio::net::TcpStream;

use crate::probe::{Answer, Check, tls::Tls};

pub(crate) mod exec;
mod grpc;
mod http;

/// Asks over the network.
pub(super) async fn ask(address: Ipv4Addr, check: &Check, timeout: Duration, tls: &dyn Tls) -> Answer {
    let whom = |host: &Option<String>| host.clone().unwrap_or_else(|| address.to_string());
    let asked = async {
        match check {
            Check::Http { tls: encrypted, host, port, path, headers, any_status } => {
                let scheme = if *encrypted { "https" } else { "http" };
                http::get(&format!("{scheme}://{}:{port}{path}", whom(host)), headers, *any_status, tls).await
            }
            Check::Tcp { host, port } => connect(&whom(host), *port).await.map(|_| None),
            Check::Grpc { port, service } => {
                let stream = connect(&address.to_string(), *port).await?;
                grpc::ask(stream, &format!("{address}:{port}"), service).await.map(|()| None)
            }
            Check::Unsupported(why) => Err(why.clone()),
            Check::Exec { .. } => Err("a command runs in the container, not over the network".to_owned()),
        }
    };
    tokio::time::timeout(timeout, asked)
        .await
        .unwrap_or_else(|_| Err(format!("no answer within {} s", timeout.as_secs())))
}

async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    TcpStream::connect((host, port)).await.map_err(|error| format!("dial tcp {host}:{port}: {error}"))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::runtime::docker::tests::{Plain, serve_cart};

    const WAIT: Duration = Duration::from_secs(60);

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[tokio::test]
    async fn a_server_is_asked_over_grpc_after_the_service_that_is_named() {
        let (listener, port) = listen().await;
        let server = TaskTracker::new().spawn(serve_cart(listener));
        let check = |service: &str| Check::Grpc { port, service: service.into() };
        assert_eq!(ask(Ipv4Addr::LOCALHOST, &check("cart"), WAIT, &Plain).await, Ok(None));
        let why = ask(Ipv4Addr::LOCALHOST, &check("till"), WAIT, &Plain).await.unwrap_err();
        assert_eq!(why, "error: health rpc probe failed: the call ended with status 5: unknown service");
        server.abort();
    }

    #[tokio::test]
    async fn a_server_is_asked_over_tls_if_its_probe_says_so() {
        let (listener, port) = listen().await;
        let server = TaskTracker::new().spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut asked = [0; 16];
                stream.read_exact(&mut asked).await.unwrap();
                let status = if &asked == b"TLS GET /healthz" { "204 No Content" } else { "400 Bad Request" };
                stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            }
        });
        let get =
            |tls| Check::Http { tls, host: None, port, path: "/healthz".into(), headers: vec![], any_status: false };
        assert_eq!(ask(Ipv4Addr::LOCALHOST, &get(true), WAIT, &Plain).await, Ok(None));
        let why = ask(Ipv4Addr::LOCALHOST, &get(false), WAIT, &Plain).await.unwrap_err();
        assert_eq!(why, "HTTP probe failed with statuscode: 400");
        server.abort();
    }
}
