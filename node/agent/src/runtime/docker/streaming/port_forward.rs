//! Port forwarding from inside a pod's network namespace.
//!
//! Forwarded ports often listen only on the pod's loopback interface, so the connection must
//! originate there.
//!
//! Invariant: a thread that has entered a pod's network namespace only connects and then exits.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    thread,
};

use nix::sched::{CloneFlags, setns};
use tokio::sync::oneshot;

use crate::runtime::{
    Port, RuntimeError,
    docker::{Docker, QUERY_TIMEOUT, container::stats, timeout},
};

impl Docker {
    pub(crate) async fn connect_in_pod(
        &self,
        sandbox: &str,
        address: Ipv4Addr,
        port: u16,
    ) -> Result<Port, RuntimeError> {
        let what = format!("connecting to {address}:{port}");
        let pid = self.inspect(sandbox).await?.state.and_then(|state| i32::try_from(state.pid?).ok());
        let (done, connected) = oneshot::channel();
        let sandbox = sandbox.to_owned();
        let enter = move || {
            // The caller may have been cancelled.
            let _ = done.send(connect_in_netns(&sandbox, pid.unwrap_or_default(), address, port));
        };
        let connected = async {
            thread::Builder::new().name("port".to_owned()).spawn(enter)?;
            tokio::net::TcpStream::from_std(connected.await.map_err(io::Error::other)??)
        };
        let connected =
            tokio::time::timeout(QUERY_TIMEOUT, connected).await.map_err(|_| timeout(&what, QUERY_TIMEOUT))?;
        let stream = connected.map_err(|error| RuntimeError::Host { what, because: error.to_string() })?;
        Ok(Box::new(stream))
    }
}

/// Moves the current thread into a sandbox's network namespace permanently and connects from there.
fn connect_in_netns(sandbox: &str, pid: i32, address: Ipv4Addr, port: u16) -> io::Result<TcpStream> {
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    // The PID may have been reused by a process in the host network.
    if !stats::contains_pid(sandbox, pid) {
        return Err(io::Error::other("the pod sandbox is no longer running"));
    }
    setns(network, CloneFlags::CLONE_NEWNET)?;
    let connect = |to: IpAddr| TcpStream::connect_timeout(&SocketAddr::new(to, port), QUERY_TIMEOUT);
    let stream = connect(Ipv4Addr::LOCALHOST.into()).or_else(|refused| {
        let elsewhere = connect(Ipv6Addr::LOCALHOST.into()).or_else(|_| connect(address.into()));
        elsewhere.map_err(|_| refused)
    })?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
