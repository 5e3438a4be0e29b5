//! Connects to ports of pods from within their networks: what is meant for its own pod only listens on the loopback there, and that is what people
//! forward ports for.
//!
//! Invariant: a thread that has entered a pod's network does nothing else, and ends there.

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
    docker::{Docker, LOOK_UP, container::stats, timeout},
};

impl Docker {
    pub(crate) async fn enter(&self, holder: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        let what = format!("connecting to {address}:{port}");
        let pid = self.inspect(holder).await?.state.and_then(|state| i32::try_from(state.pid?).ok());
        let (done, connected) = oneshot::channel();
        let holder = holder.to_owned();
        let enter = move || {
            // Whoever waited for it may be gone.
            let _ = done.send(from_within(&holder, pid.unwrap_or_default(), address, port));
        };
        let connected = async {
            thread::Builder::new().name("port".to_owned()).spawn(enter)?;
            tokio::net::TcpStream::from_std(connected.await.map_err(io::Error::other)??)
        };
        let connected = tokio::time::timeout(LOOK_UP, connected).await.map_err(|_| timeout(&what, LOOK_UP))?;
        let stream = connected.map_err(|error| RuntimeError::Machine { what, because: error.to_string() })?;
        Ok(Box::new(stream))
    }
}

/// Enters the network of a holder for good, and connects there.
fn from_within(holder: &str, pid: i32, address: Ipv4Addr, port: u16) -> io::Result<TcpStream> {
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    // Its number may be another's by now, and that one's network the node's.
    if !stats::has(holder, pid) {
        return Err(io::Error::other("the pod has lost its network"));
    }
    setns(network, CloneFlags::CLONE_NEWNET)?;
    let connect = |to: IpAddr| TcpStream::connect_timeout(&SocketAddr::new(to, port), LOOK_UP);
    let stream = connect(Ipv4Addr::LOCALHOST.into()).or_else(|refused| {
        let elsewhere = connect(Ipv6Addr::LOCALHOST.into()).or_else(|_| connect(address.into()));
        elsewhere.map_err(|_| refused)
    })?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
