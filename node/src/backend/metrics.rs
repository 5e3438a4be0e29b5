//! Reads what containers use: those of this node, or of every node by asking each once.
//!
//! Invariant: nothing is read unless somebody asks, and a node that does not answer in time is named, not waited for.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_agent::Agent;
use quorate_objects::kinds::NODES;
use quorate_proto::{
    codec::cap,
    error::chain,
    ids::NodeId,
    rpc::{Answer, Request, metrics::Reading},
};
use tokio::sync::OnceCell;

use crate::{
    membership::registration,
    node::Own,
    peer::{self, LinkError, Links, Opening},
    reconcile_loop::Snapshots,
};

/// How long a node may take to answer.
const REMOTE: Duration = Duration::from_secs(2);

/// Reads what containers use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gauge {
    /// This node.
    pub own: Own,
    /// This node's agent, once it is there.
    pub agent: Arc<OnceCell<Agent>>,
    /// Who else there is.
    pub snapshots: Snapshots,
    /// The way to them.
    pub links: Arc<dyn Links>,
}

impl Gauge {
    /// What the containers of this node have used.
    pub(crate) async fn own(&self) -> Reading {
        let read = match self.agent.get() {
            Some(agent) => agent.usage().await.map_err(|error| error.to_string()),
            None => Err("it is still starting".to_owned()),
        };
        let (node, incarnation) = (self.own.name.clone(), self.own.incarnation);
        match read {
            Ok(containers) => Reading { node, incarnation, containers, problem: None },
            Err(problem) => Reading { node, incarnation, containers: Vec::new(), problem: Some(problem) },
        }
    }

    /// What the containers of every node have used, by the names of the nodes.
    pub(crate) async fn all(&self) -> Vec<Reading> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let reads = snapshot.list(&NODES).map(async |stored| {
            let node = stored.object.name().to_owned();
            let read = match registration::node_id(&stored.object) {
                Some(id) if id == self.own.node => return self.own().await,
                Some(id) => self.ask(id).await,
                None => Err("it is no member".to_owned()),
            };
            read.unwrap_or_else(|problem| Reading { node, problem: Some(problem), ..Reading::default() })
        });
        join_all(reads).await
    }

    async fn ask(&self, node: NodeId) -> Result<Reading, String> {
        let question = Request::Usage { forwarded: true };
        let exchange = peer::ask(&*self.links, node, Opening::Ask, &question, cap::API);
        let answer = tokio::time::timeout(REMOTE, exchange).await;
        let answer = answer.map_err(|_| format!("it did not answer within {} s", REMOTE.as_secs()))?;
        match answer.map_err(|error: LinkError| chain(&error))? {
            Answer::Usage(document) => serde_json::from_slice(&document.0).map_err(|error| error.to_string()),
            Answer::Refused(refusal) => Err(refusal.because),
            _ => Err("it answered something else".to_owned()),
        }
    }
}
