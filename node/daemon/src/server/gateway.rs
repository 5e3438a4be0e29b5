//! Passes the clients of a worker or witness through to a member.
//!
//! The client's TLS session ends at the member: over TCP as it is, and over QUIC as a connection
//! inside a stream. The member sees the gateway's address as the client's. That includes the clients of its
//! kubelet API, so a gateway never sees the token of a scraper.
//!
//! Invariant: a gateway has no certificate that a client accepts as an API server's, so it can
//! neither read nor forge requests.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use async_trait::async_trait;
use ipnet::Ipv4Net;
use quorate_membership::registration;
use quorate_mesh::{Handler, Stream, WeakMesh};
use quorate_objects::{live_nodes::live_members, snapshot::Snapshot};
use quorate_peer::{self as peer, ConnectionClass, PeerTransport, Reader, StreamHeader, Upstream, Writer};
use quorate_proto::{error::chain, ids::NodeId, limits::connection_pool::ConnectionPool};
use quorate_routing::network_settings::NetworkSettings;
use quorate_state::snapshots::Snapshots;
use quorate_task::Runner;
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional, join},
    net::TcpListener,
    sync::SetOnce,
};
use tokio_util::sync::CancellationToken;

use super::{
    UNKNOWN_ADDRESS,
    https::{self, HttpsServer},
    worker_certificates::WorkerCertificates,
};

/// Maximum number of connections that are passed through.
const MAX_CONNECTIONS: usize = 4096;

/// The clients whose connections count together. A gateway cannot see their credentials.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The pods of a namespace, which can have any number of addresses.
    Namespace(String),
    /// The subject of the certificate of a QUIC client.
    Subject(String),
    /// Any other client.
    Address(IpAddr),
}

impl Source {
    /// Returns the source of the connections from an address. Reads only the pods of one node.
    fn from_address(address: IpAddr, snapshot: &Snapshot) -> Self {
        let address = address.to_canonical();
        if let IpAddr::V4(pod_address) = address
            && let Some(node) = snapshot.node_by_pod_address(pod_address)
        {
            for stored in snapshot.pods_on_node(node.key.name()) {
                let pod = stored.object.as_pod();
                // A finished pod keeps its address in its status, although another pod may have it now.
                if pod.ip() == Some(pod_address) && !pod.is_finished() {
                    return Self::Namespace(stored.key.namespace().unwrap_or_default().to_owned());
                }
            }
        }
        Self::Address(address)
    }
}

/// The side of a worker or witness. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gateway {
    own: NodeId,
    links: Arc<dyn PeerTransport>,
    snapshots: Snapshots,
    upstream: Upstream,
    connections: ConnectionPool<Source>,
    /// The header of the streams that carry TCP connections.
    tcp_header: StreamHeader,
}

impl Gateway {
    pub(crate) fn new(own: NodeId, links: Arc<dyn PeerTransport>, snapshots: Snapshots, upstream: Upstream) -> Self {
        let connections = ConnectionPool::new(MAX_CONNECTIONS);
        Self { own, links, snapshots, upstream, connections, tcp_header: StreamHeader::HttpsClient }
    }

    /// Leads TCP connections to this node's kubelet API instead of the cluster's API.
    pub(crate) fn for_kubelet(self) -> Self {
        Self { tcp_header: StreamHeader::KubeletClient, ..self }
    }

    /// Starts the task that passes TCP connections through.
    pub(crate) fn spawn(self, name: &'static str, listener: TcpListener, services: Ipv4Net, runner: &Runner) {
        let Runner { tracker, shutdown, .. } = runner.clone();
        let admit = move |stream, from: SocketAddr| {
            let snapshot = Arc::clone(&self.snapshots.borrow());
            let source = Source::from_address(from.ip(), &snapshot);
            let gateway = self.clone();
            tracker.spawn(shutdown.clone().run_until_cancelled_owned(async move {
                gateway.serve_client(source, gateway.tcp_header, stream).await;
            }));
        };
        runner.spawn(name, https::Acceptor { listener, services, admit: Box::new(admit) });
    }

    /// Passes a client through until either side disconnects, or the connection is evicted.
    async fn serve_client(&self, source: Source, header: StreamHeader, client: impl AsyncRead + AsyncWrite + Unpin) {
        let evicted = CancellationToken::new();
        let eviction = evicted.clone();
        let _slot = self.connections.admit(source, move || eviction.cancel());
        tokio::select! {
            () = self.pass_through(header, client) => {}
            () = evicted.cancelled() => tracing::debug!("evicted a connection of the client that has the most"),
        }
    }

    async fn pass_through(&self, header: StreamHeader, mut client: impl AsyncRead + AsyncWrite + Unpin) {
        let (preferred, mut members) = (*self.upstream.borrow(), live_members(&self.snapshots.borrow(), self.own));
        members.sort_by_key(|member| Some(*member) != preferred);
        for member in members {
            match peer::open(&*self.links, member, ConnectionClass::Data, header).await {
                Ok((writer, reader)) => {
                    if let Err(error) = copy_bidirectional(&mut client, &mut join(reader, writer)).await {
                        tracing::debug!(%error, "a client's connection to a member ended");
                    }
                    return;
                }
                Err(error) => tracing::debug!(error = %chain(&error), "failed to pass a client through"),
            }
        }
    }
}

/// Passes the streams of QUIC clients through, once the gateway is set.
pub(crate) struct GatewayHandler(pub Arc<SetOnce<Gateway>>);

#[async_trait]
impl Handler for GatewayHandler {
    async fn stream(&self, caller: quorate_mesh::Caller, stream: Stream) {
        let source = match &caller.subject {
            Some(subject) => Source::Subject(subject.to_string()),
            None => Source::Address(caller.address.ip()),
        };
        let (send, receive) = stream.into_split();
        self.0.wait().await.serve_client(source, StreamHeader::QuicClient, join(receive, send)).await;
    }
}

/// The side of a member.
pub(crate) struct TunnelServer {
    pub mesh: WeakMesh,
    pub https: HttpsServer,
    pub certificates: WorkerCertificates,
    pub shutdown: CancellationToken,
}

impl TunnelServer {
    /// Serves a client that the node at `via` passes through.
    pub(super) async fn serve(&self, header: StreamHeader, via: SocketAddr, writer: Writer, reader: Reader) {
        if header == StreamHeader::HttpsClient {
            return self.https.clone().serve_connection(join(reader, writer), via, None, self.shutdown.clone()).await;
        }
        if let Some(mesh) = self.mesh.upgrade()
            && let Err(error) = mesh.serve_tunnelled_client((writer, reader), via).await
        {
            tracing::debug!(%via, %error, "a tunnelled client's connection ended");
        }
    }

    /// Serves the kubelet API of a worker or witness to a client that it passes through.
    pub(super) async fn serve_kubelet(&self, gateway: NodeId, snapshots: &Snapshots, writer: Writer, reader: Reader) {
        let snapshot = Arc::clone(&snapshots.borrow());
        let is_enabled = NetworkSettings::read(&snapshot).kubelet_port.is_some();
        let Some(node) = snapshot.node_by_id(gateway).filter(|_| is_enabled) else { return };
        let name = node.object.name();
        let server = match self.certificates.acceptor(&node.object, &snapshot) {
            Ok(acceptor) => self.https.clone().with_acceptor(acceptor).for_kubelet(name),
            Err(error) => {
                tracing::warn!(node = name, error = %chain(&error), "failed to serve the kubelet API of a node");
                return;
            }
        };
        let via = registration::addresses(&node.object).first().copied().unwrap_or(UNKNOWN_ADDRESS);
        // The connection may stay open for days.
        drop(snapshot);
        server.serve_connection(join(reader, writer), via, None, self.shutdown.clone()).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    fn pod(namespace: &str, name: &str, phase: &str, address: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": namespace, "name": name, "uid": name},
            "spec": {"nodeName": "w1"}, "status": {"phase": phase, "podIP": address},
        })
    }

    #[test]
    fn pods_of_a_namespace_are_one_source() {
        let spec = json!({"podCIDR": "10.214.1.0/24"});
        let mut snapshot = Snapshot::default();
        for value in [
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "w1", "uid": "1"}, "spec": spec}),
            pod("bank", "job", "Succeeded", "10.214.1.2"),
            pod("shop", "web", "Running", "10.214.1.2"),
            pod("shop", "db", "Running", "10.214.1.3"),
        ] {
            let object = Object::from_value(value).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        let source = |address: &str| Source::from_address(address.parse().unwrap(), &snapshot);
        for address in ["10.214.1.2", "10.214.1.3", "::ffff:10.214.1.3"] {
            assert_eq!(source(address), Source::Namespace("shop".to_owned()), "{address}");
        }
        for address in ["10.214.1.4", "192.0.2.1"] {
            assert_eq!(source(address), Source::Address(address.parse().unwrap()));
        }
    }
}
