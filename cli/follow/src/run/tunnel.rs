//! The proxy through which Git reaches a server over HTTPS.
//!
//! Invariant: it leads only to the repository's host and port, at addresses that have passed the policy for registries. No
//! redirect, later answer of the DNS or version of Git changes that.

use std::{
    cell::RefCell,
    io,
    net::{Ipv4Addr, SocketAddr},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate_http::{
    forward_proxy::open_tunnel,
    proxy_environment::{ProxyEnvironment, Target},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use crate::address::Address;

/// Maximum size of a request's head, in bytes.
const MAX_HEAD: u64 = 8 << 10;

pub(super) struct Tunnel {
    listener: TcpListener,
    server: Address,
    /// The server's addresses. There are none if only the site's proxy can resolve its name.
    targets: Vec<SocketAddr>,
    /// Why the last connection was not made. Git sees only that it was closed.
    pub(super) failure: RefCell<Option<String>>,
}

impl Tunnel {
    pub(super) async fn open(server: Address, targets: Vec<SocketAddr>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Self { listener, server, targets, failure: RefCell::default() })
    }

    pub(super) fn url(&self) -> io::Result<String> {
        Ok(format!("http://{}", self.listener.local_addr()?))
    }

    /// Serves connections until the listener fails.
    pub(super) async fn serve(&self) -> io::Error {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((client, _)) => connections.push(self.relay(BufReader::new(client))),
                    Err(error) => return error,
                },
                // Git reports a transfer that breaks off.
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn relay(&self, mut client: BufReader<TcpStream>) -> io::Result<()> {
        let (mut head, mut limited) = (String::new(), (&mut client).take(MAX_HEAD));
        while !head.ends_with("\r\n\r\n") && limited.read_line(&mut head).await? > 0 {}
        let connected = self.connect(&head).await;
        let mut server = connected.inspect_err(|error| drop(self.failure.replace(Some(error.to_string()))))?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        copy_bidirectional(&mut client, &mut server).await.map(drop)
    }

    async fn connect(&self, head: &str) -> io::Result<TcpStream> {
        let Address { host, port, .. } = &self.server;
        let authority = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        if !authority.replace(['[', ']'], "").eq_ignore_ascii_case(&format!("{host}:{port}")) {
            return Err(io::Error::other("the server redirects to another host or port; follow that address instead"));
        }
        let target = Target { host, port: *port, is_tls: true };
        let connected = match ProxyEnvironment::from_process().select(target, &|_| false).await? {
            Some(proxy) => open_tunnel(&proxy, host, *port).await.map_err(io::Error::from),
            None => TcpStream::connect(&self.targets[..]).await,
        };
        connected.map_err(|error| io::Error::other(format!("failed to connect to {host} port {port}: {error}")))
    }
}
