//! The server behind the port of the kubelet API: a member's own, or another node's gateway to a member.

use std::net::SocketAddr;

use quorate_state::data_dir::NodeRecord;
use quorate_task::Runner;

use super::Clients;
use crate::{
    daemon::shutdown::ShutdownHandles,
    local::kubelet_port::Listen,
    server::{
        gateway::Gateway,
        https::{self, HttpsServer},
        limited_api::LimitedApi,
    },
};

/// Each has a connection pool of its own, so that clients of this port evict none of the API's.
enum KubeletServer {
    Member(Box<HttpsServer>),
    Gateway(Box<Gateway>),
}

/// Returns the function that starts to serve the kubelet API on an address.
pub(super) fn listen(clients: &Clients, record: &NodeRecord, handles: &ShutdownHandles) -> Box<Listen> {
    let server = match clients {
        Clients::Api(_, https_server) => KubeletServer::Member(Box::new(https_server().for_kubelet(&record.name))),
        Clients::Gateway(api) => {
            let LimitedApi { local, links, snapshots, upstream, .. } = LimitedApi::clone(api);
            KubeletServer::Gateway(Box::new(Gateway::new(local.node, links, snapshots, upstream).for_kubelet()))
        }
    };
    let (node_runner, services) = (handles.runner.clone(), record.cluster.service_range);
    Box::new(move |address: SocketAddr| {
        let listener = https::open(address)?;
        let runner = Runner { shutdown: node_runner.shutdown.child_token(), ..node_runner.clone() };
        match &server {
            KubeletServer::Member(server) => HttpsServer::clone(server).spawn("kubelet_server", listener, &runner),
            KubeletServer::Gateway(gateway) => {
                Gateway::clone(gateway).spawn("kubelet_gateway", listener, services, &runner);
            }
        }
        Ok(runner.shutdown.drop_guard())
    })
}
