//! Common interface to Quorate and Swarm.
//!
//! Invariant: while one orchestrator is active, the other has no containers. The Swarm exists only
//! while it is measured.

use quorate_tests::error::BoxError;

use crate::{hosts::DevHosts, quorate::QuorateDriver, swarm::Swarm};

/// The orchestrator that currently runs containers on the hosts.
pub(crate) enum Orchestrator<'h> {
    Quorate(QuorateDriver<'h>),
    Swarm(Swarm),
}

impl<'h> Orchestrator<'h> {
    /// Sets up an orchestrator: Quorate for `side` 0, Swarm for 1.
    pub(crate) async fn set_up(side: usize, hosts: &'h DevHosts) -> Result<Self, BoxError> {
        Ok(match side {
            0 => Self::Quorate(QuorateDriver::connect(hosts).await?),
            _ => Self::Swarm(Swarm::form(hosts).await?),
        })
    }

    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Quorate(_) => "ours ",
            Self::Swarm(_) => "Swarm",
        }
    }

    /// Requests `replicas` replicas. Returns once the request is committed, long before they run.
    pub(crate) async fn deploy(&self, name: &str, replicas: usize) -> Result<(), BoxError> {
        match self {
            Self::Quorate(ours) => ours.deploy(name, replicas).await,
            Self::Swarm(swarm) => swarm.deploy(name, replicas).await,
        }
    }

    /// Returns the leader's host.
    pub(crate) async fn leader(&self) -> Result<&'static str, BoxError> {
        match self {
            Self::Quorate(ours) => ours.leader().await,
            Self::Swarm(swarm) => swarm.leader().await,
        }
    }

    /// Restricts new replicas to `hosts`. Running replicas are unaffected.
    pub(crate) async fn schedule_only_on(&self, hosts: &[&str]) -> Result<(), BoxError> {
        match self {
            Self::Quorate(ours) => ours.schedule_only_on(hosts).await,
            Self::Swarm(swarm) => swarm.schedule_only_on(hosts).await,
        }
    }

    /// Removes all workloads and waits until their containers are deleted.
    pub(crate) async fn tear_down(self, hosts: &DevHosts) -> Result<(), BoxError> {
        match self {
            Self::Quorate(ours) => ours.tear_down().await?,
            Self::Swarm(swarm) => swarm.tear_down().await?,
        }
        hosts.wait_until_empty().await
    }
}
