//! A member's services for workers: subscriptions, heartbeats and the tokens of their pods.

use std::sync::Arc;

use quorate_apiserver::ObjectStore as _;
use quorate_objects::node_fault::NodeFault;
use quorate_peer::{self as peer, LinkError, Reader, Upstream, Writer};
use quorate_proto::{codec::cap, ids::NodeId, kv::query::ReadConsistency};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task};
use quorate_worker_sync::{
    protocol::{MemberMessage, TokenRequest},
    tokens,
};

use super::{Services, respond};

/// Forwards one batch of heartbeats in each pass.
struct HeartbeatForwarder {
    services: Services,
    own: NodeId,
    leader: Upstream,
}

impl Task for HeartbeatForwarder {
    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.services.workers.wait_for_heartbeats().await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (services, leader) = (&self.services, *self.leader.borrow());
        let record = |heard: &[NodeId]| services.record_worker_heartbeats(heard);
        services.workers.forward_heartbeats(self.own, &*services.links, leader, record).await;
        Ok(Next::OnWork)
    }
}

impl Services {
    /// Starts the tasks that derive the views of subscribed workers, and that forward their heartbeats.
    pub(crate) fn spawn_worker_hub(&self, own: NodeId, leader: Upstream, runner: &Runner) {
        runner.spawn("workers", self.workers.view_task(self.snapshots.clone(), Arc::clone(&self.clock)));
        runner.spawn("worker_heartbeats", HeartbeatForwarder { services: self.clone(), own, leader });
    }

    pub(super) fn record_worker_heartbeats(&self, workers: &[NodeId]) {
        let (snapshot, now) = (self.objects.latest(), self.clock.now());
        for worker in workers {
            self.heartbeats.record_by_id(&snapshot, *worker, now);
        }
    }

    /// Serves a subscription for as long as this member is part of the quorum's side, and keeps up with it.
    pub(super) async fn serve_subscription(
        &self,
        worker: NodeId,
        writer: Writer,
        reader: Reader,
    ) -> Result<(), LinkError> {
        // A witness has no Secrets to put in a view.
        if self.route_progress.workers.is_none() {
            return Ok(());
        }
        if let Err(error) = self.objects.snapshot(ReadConsistency::Linearizable).await {
            return respond(writer, &MemberMessage::Refused(error)).await;
        }
        let mut faults = self.faults.subscribe();
        tokio::select! {
            ended = self.workers.serve(worker, writer, reader) => ended,
            () = self.store.wait_until_partitioned() => Ok(()),
            _ = faults.wait_for(|faults| faults.contains_key(&NodeFault::StateOutdated)) => Ok(()),
        }
    }

    pub(super) async fn serve_pod_token(
        &self,
        worker: NodeId,
        writer: Writer,
        mut reader: Reader,
    ) -> Result<(), LinkError> {
        let request: TokenRequest = peer::receive(&mut reader, cap::CONTROL).await?;
        let issued = match tokens::authorize(&self.objects.latest(), worker, &request) {
            Ok(claims) => self.tokens.issue(claims, request.expiration_seconds).await.map(|token| token.text),
            Err(error) => Err(error),
        };
        respond(writer, &issued).await
    }
}
