//! The probe pods on a machine that is not a node yet, in the network namespace of its trial.

use std::{io, net::SocketAddrV4};

use quorate_network::{
    Mode, NetworkError,
    trial::{MTU, TrialNetwork},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

use super::{
    echo::{self, Exchange},
    probe_pod::ProbePods,
};

/// Exchanges a full packet between two pods, through a Service.
pub async fn connect_through_service(trial: &TrialNetwork) -> Result<(), NetworkError> {
    trial.prepare_host().await?;
    let pods = ProbePods::create(&trial.network, MTU).await.map_err(NetworkError::kernel("set up a test pod"))?;
    let service = SocketAddrV4::new(trial.network.redirect_address, echo::PORT);
    let endpoint = SocketAddrV4::new(pods.neighbour.address, echo::PORT);
    trial.install_rules(service, endpoint).await?;
    let connected = exchange(trial, &pods, service, endpoint).await;
    connected.map_err(NetworkError::kernel("connect two pods through a Service"))
}

async fn exchange(
    trial: &TrialNetwork,
    pods: &ProbePods,
    service: SocketAddrV4,
    endpoint: SocketAddrV4,
) -> io::Result<()> {
    let outcome = if trial.mode == Mode::Relay {
        let listener = TcpListener::bind(service).await?;
        // This address reaches the Service's listener only if the redirection to the proxy works too.
        tokio::select! {
            biased;
            outcome = pods.client.exchange(trial.remote_pod(), MTU) => outcome?,
            Err(error) = relay(listener, endpoint) => return Err(error),
        }
    } else {
        pods.client.exchange(*service.ip(), MTU).await?
    };
    match outcome {
        Exchange::Complete => Ok(()),
        Exchange::Refused => Err(io::ErrorKind::ConnectionRefused.into()),
        Exchange::Stalled | Exchange::NoConnection => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Stands in for the userspace proxy, which needs nothing from the machine but sockets.
async fn relay(listener: TcpListener, endpoint: SocketAddrV4) -> io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    copy_bidirectional(&mut client, &mut TcpStream::connect(endpoint).await?).await.map(drop)
}
