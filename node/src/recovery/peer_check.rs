//! Asks the other members whether the quorum is lost at all, before a survivor goes on without them.
//!
//! Invariant: nothing follows from silence: who does not answer may live where this machine does not reach it.

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_mesh::{Client, Identity};
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{Reason, Refusal},
    rpc::{Answer, ClusterStatus, Request, handshake::Epoch},
};
use tokio::time::timeout;

use super::quorum_loss::NOT_RECOVERED;

/// How long a member may take to answer that was connected to.
const ANSWER: Duration = Duration::from_secs(3);

/// How many addresses are tried at once.
const AT_ONCE: usize = 64;

/// Why nobody is to go on alone, if one of the members at these addresses knows of a reason.
pub(super) async fn objection(
    identity: &Identity,
    epoch: Epoch,
    addresses: Vec<SocketAddr>,
    clock: &Arc<dyn Clock>,
) -> Option<Refusal> {
    let asked = stream::iter(addresses).map(|address| ask(identity, epoch, address, clock));
    let mut objections = pin!(asked.buffer_unordered(AT_ONCE).filter_map(std::future::ready));
    objections.next().await
}

async fn ask(identity: &Identity, own: Epoch, address: SocketAddr, clock: &Arc<dyn Clock>) -> Option<Refusal> {
    let client = Client::connect_as_node(&[address.to_string()], identity, Arc::clone(clock)).await.ok()?;
    let status = timeout(ANSWER, status(&client)).await.ok().flatten();
    let epoch = client.other_epoch().filter(|epoch| *epoch > own.number);
    client.close().await;
    if let Some(epoch) = epoch {
        let because = format!("that was done on another node: who answers at {address} is in epoch {epoch}");
        return Some(Refusal::new(Reason::Conflict, NOT_RECOVERED, because).hint(
            "have this machine join as a new node: `quorate join TOKEN --fresh`; if this one is to go on instead, stop the other first",
        ));
    }
    let status = status?;
    // Who was led by this node may not have noticed yet that it was stopped.
    status.leader.filter(|leader| *leader != identity.node)?;
    let because = format!("the quorum is not lost: {} answers, and hears a leader", status.node_name);
    Some(Refusal::new(Reason::Conflict, NOT_RECOVERED, because).hint(
        "start this node again with `quorate up`: it catches up by itself; if the leader was lost just now, try again in a minute",
    ))
}

async fn status(client: &Client) -> Option<ClusterStatus> {
    let mut stream = client.open().await.ok()?;
    stream.write_frame(&Request::Status, cap::API).await.ok()?;
    stream.finish().ok()?;
    match stream.read_frame::<Answer>(cap::API).await.ok()?? {
        Answer::Status(status) => Some(status),
        _ => None,
    }
}
