//! Common interface to Quorate and Swarm.
//!
//! Invariant: while one orchestrator is active, the other has no containers. The Swarm exists only
//! while it is measured.

use quorate_tests::error::BoxError;

use crate::{application::Deployer, hosts::DevHosts, plan::Subject, quorate::QuorateDriver, swarm::Swarm};

/// The orchestrator that currently runs containers on the hosts.
pub(crate) enum Orchestrator<'h> {
    Quorate(QuorateDriver<'h>),
    Swarm(Swarm),
}

impl<'h> Orchestrator<'h> {
    /// Sets up the orchestrator of the hosts' subject.
    pub(crate) async fn set_up(hosts: &'h DevHosts) -> Result<Self, BoxError> {
        Ok(match hosts.subject {
            Subject::Swarm => Self::Swarm(Swarm::form().await?),
            _ => Self::Quorate(QuorateDriver::connect(hosts).await?),
        })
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

impl Deployer for Orchestrator<'_> {
    async fn deploy(&self, name: &str, replicas: usize) -> Result<(), BoxError> {
        match self {
            Self::Quorate(ours) => ours.deploy(name, replicas).await,
            Self::Swarm(swarm) => swarm.deploy(name, replicas).await,
        }
    }
}
