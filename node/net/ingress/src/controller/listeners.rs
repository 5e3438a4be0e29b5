//! The listening sockets of the ports that the proxy serves.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, net,
    os::fd::{AsFd as _, BorrowedFd, OwnedFd},
    path::PathBuf,
    sync::Arc,
};

use tokio::{net::TcpListener, task::JoinHandle};

use super::host_ports::HostPorts;
use crate::{
    listener::{self, Server},
    process::BlockedPort,
    router::Port,
};

pub(super) struct Listeners {
    host_ports: HostPorts,
    open: BTreeMap<Port, OpenPort>,
    /// The ports whose last bind failed, with the error.
    failed: BTreeMap<Port, io::Error>,
}

struct OpenPort {
    /// A second descriptor of the task's socket, for a successor.
    socket: OwnedFd,
    task: JoinHandle<()>,
}

impl Listeners {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { host_ports: HostPorts::new(directory), open: BTreeMap::new(), failed: BTreeMap::new() }
    }

    /// Listens on exactly the `wanted` ports. A socket in `inherited` is used in place of a new one.
    pub(super) async fn reconcile(
        &mut self,
        wanted: &BTreeSet<Port>,
        mut inherited: Vec<net::TcpListener>,
        server: &Arc<Server>,
    ) {
        self.failed.retain(|port, _| wanted.contains(port));
        for (port, open) in self.open.extract_if(.., |port, _| !wanted.contains(port)) {
            open.task.abort();
            if open.task.await.is_err_and(|error| error.is_cancelled()) {
                tracing::info!(port = port.number, "the Ingress proxy stopped listening");
            }
        }
        for port in wanted {
            if self.open.contains_key(port) {
                continue;
            }
            let has_port = |socket: &net::TcpListener| socket.local_addr().is_ok_and(|own| own.port() == port.number);
            let socket = inherited.iter().position(has_port).map(|index| inherited.swap_remove(index));
            let available = match socket {
                Some(_) => Ok(()),
                None => self.host_ports.check(port.number, server.proxy.dialer.clock.now()),
            };
            match available.and_then(|()| OpenPort::new(*port, socket, server)) {
                Ok(open) => {
                    tracing::info!(port = port.number, tls = port.is_tls, "the Ingress proxy is listening");
                    self.failed.remove(port);
                    self.open.insert(*port, open);
                }
                Err(error) => {
                    if !self.failed.contains_key(port) {
                        tracing::warn!(
                            port = port.number,
                            %error,
                            "failed to bind an Ingress port; will retry. Stop the program that uses it, or set \
                             `ingress-http-port` and `ingress-https-port` in the ConfigMap kube-system/quorate-network"
                        );
                    }
                    self.failed.insert(*port, error);
                }
            }
        }
    }

    pub(super) fn sockets(&self) -> Vec<BorrowedFd<'_>> {
        self.open.values().map(|open| open.socket.as_fd()).collect()
    }

    pub(super) fn blocked_ports(&self) -> Vec<BlockedPort> {
        self.failed.iter().map(|(port, error)| BlockedPort { number: port.number, cause: error.to_string() }).collect()
    }
}

impl OpenPort {
    fn new(port: Port, inherited: Option<net::TcpListener>, server: &Arc<Server>) -> io::Result<Self> {
        let listener = match inherited {
            Some(socket) => TcpListener::from_std(socket)?,
            None => listener::bind(port.number)?,
        };
        let socket = listener.as_fd().try_clone_to_owned()?;
        let task = server.proxy.dialer.tasks.spawn(Arc::clone(server).accept(listener, port));
        Ok(Self { socket, task })
    }
}
