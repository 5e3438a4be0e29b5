//! Quorate on the hosts.
//!
//! Invariant: its pods are those of the same image, without anything that Swarm's replicas do not have, too.

use quorate_proto::kv::txn::Document;
use quorate_tests::{
    e2e::cluster::HOSTS,
    stores::{Failure, quic::Connection, quorate},
};
use serde_json::{Value, json};

use crate::hosts::Hosts;

/// A connection to the first host, as a user has it, and the command line.
pub(crate) struct Ours<'h> {
    hosts: &'h Hosts,
    connection: Connection,
}

impl<'h> Ours<'h> {
    pub(crate) async fn connect(hosts: &'h Hosts) -> Result<Self, Failure> {
        let user = quorate::user(hosts.directory(), "dev")?;
        Ok(Self { hosts, connection: Connection::open("10.99.0.1:7443", &user).await? })
    }

    /// `quorate apply` of a deployment; done when it is agreed on.
    pub(crate) async fn run(&self, name: &str, replicas: usize) -> Result<(), Failure> {
        let labels = json!({"app": name});
        let deployment = json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name, "namespace": "default"},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {
                        "terminationGracePeriodSeconds": 1,
                        "containers": [{"name": "hello", "image": "shop/hello:1"}],
                    },
                },
            },
        });
        self.connection.apply(Document(serde_json::to_vec(&deployment)?.into())).await
    }

    /// The host whose daemon leads.
    pub(crate) async fn leader(&self) -> Result<&'static str, Failure> {
        let status: Value = serde_json::from_str(&self.hosts.quorate("status -o json").await?)?;
        let leader = HOSTS.into_iter().find(|host| status["leader"] == **host);
        leader.ok_or_else(|| format!("nobody leads: {status}").into())
    }

    /// Lets new pods on these hosts only; those that run stay.
    pub(crate) async fn admit(&self, hosts: &[&str]) -> Result<(), Failure> {
        for host in HOSTS {
            let verb = if hosts.contains(&host) { "uncordon" } else { "cordon" };
            self.hosts.quorate(&format!("{verb} {host}")).await?;
        }
        Ok(())
    }

    /// Deletes all deployments.
    pub(crate) async fn leave(self) -> Result<(), Failure> {
        let names = self.hosts.quorate("get deployments -o name").await?;
        let names: Vec<_> = names.lines().filter_map(|line| Some(line.split_once('/')?.1)).collect();
        match names.is_empty() {
            true => Ok(()),
            false => self.hosts.quorate(&format!("delete deployment {}", names.join(" "))).await.map(drop),
        }
    }
}
