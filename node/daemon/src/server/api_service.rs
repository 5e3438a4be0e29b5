//! Serves the address of the Service `default/kubernetes`, so that pods reach the API on their own
//! node, if that node has no nftables rules.
//!
//! The listener has a free port, to which iptables redirects the Service's port. Without iptables,
//! the node listens on the Service's port itself.

use std::{io, net::SocketAddrV4, time::Duration};

use quorate_network::{ApiRedirect, NetworkChanges};
use quorate_proto::{error::chain, limits::backoff::Backoff};
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use tokio::net::TcpListener;

use crate::server::https;

/// Interval for checking that the redirect still exists, because legacy iptables sends no notifications.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Serves the API at the address of its Service.
pub(crate) struct ApiService<Serve> {
    service: SocketAddrV4,
    /// Takes over each listener.
    serve: Serve,
    /// The listener to which the address is redirected.
    target: Option<SocketAddrV4>,
    redirect: ApiRedirect,
    changes: NetworkChanges,
}

impl<Serve: Fn(TcpListener)> ApiService<Serve> {
    pub(crate) fn new(service: SocketAddrV4, serve: Serve) -> Self {
        Self { service, serve, target: None, redirect: ApiRedirect::default(), changes: NetworkChanges::subscribe() }
    }

    fn listen(&self, port: u16) -> io::Result<SocketAddrV4> {
        let listener = https::open(SocketAddrV4::new(*self.service.ip(), port).into())?;
        let address = SocketAddrV4::new(*self.service.ip(), listener.local_addr()?.port());
        (self.serve)(listener);
        Ok(address)
    }
}

impl<Serve: Fn(TcpListener) + Send + 'static> Task for ApiService<Serve> {
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.changes.wait(POLL_INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let service = self.service;
        let target = match self.target {
            Some(target) => target,
            None => self.listen(0).map_err(|error| format!("failed to listen on {}: {error}", service.ip()))?,
        };
        self.target = Some(target);
        let Err(error) = self.redirect.sync(service, target).await else { return Ok(Next::OnWork) };
        let redirect_error = chain(&error);
        self.listen(service.port()).map_err(|error| {
            format!("failed to redirect {service} ({redirect_error}) or to listen on it: {error}; install iptables")
        })?;
        tracing::info!(%service, redirect_error, "listening on the API's service port without iptables");
        Ok(Next::Done)
    }
}
