//! Port forwarding from inside a pod's network namespace.
//!
//! Forwarded ports often listen only on the pod's loopback interface, so the connection must
//! originate there.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
};

use super::netns;
use crate::{Port, RuntimeError};

/// Connects to a port in a sandbox's network. `address` is the pod's.
pub async fn connect_in_pod(
    sandbox: &str,
    network: netns::PodNetwork,
    address: Ipv4Addr,
    port: u16,
) -> Result<Port, RuntimeError> {
    let what = format!("connecting to {address}:{port}");
    match netns::run(sandbox, network, what.clone(), move || Ok(connect(address, port))).await? {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Err(RuntimeError::NotListening(format!("{what}: {error}")))
        }
        Err(error) => Err(RuntimeError::host(what, error)),
    }
}

fn connect(address: Ipv4Addr, port: u16) -> io::Result<tokio::net::TcpStream> {
    let connect = |to: IpAddr| TcpStream::connect_timeout(&SocketAddr::new(to, port), netns::TIMEOUT);
    let stream = connect(Ipv4Addr::LOCALHOST.into()).or_else(|refused| {
        let elsewhere = connect(Ipv6Addr::LOCALHOST.into()).or_else(|_| connect(address.into()));
        elsewhere.map_err(|_| refused)
    })?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    tokio::net::TcpStream::from_std(stream)
}
