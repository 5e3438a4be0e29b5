//! Quorate driver for the deployment benchmark.
//!
//! Its pods run the same image as Swarm's replicas and use no feature that those lack.

use quorate_proto::kv::txn::Document;
use quorate_tests::{
    e2e::cluster::HOSTS,
    error::BoxError,
    stores::{quic::Connection, quorate},
};
use serde_json::{Value, json};

use crate::{
    application::COMMAND,
    hosts::{DevHosts, FIRST_ENDPOINT},
};

/// Drives Quorate through a user connection to the first host and through the CLI.
pub(crate) struct QuorateDriver<'h> {
    hosts: &'h DevHosts,
    connection: Connection,
}

impl<'h> QuorateDriver<'h> {
    pub(crate) async fn connect(hosts: &'h DevHosts) -> Result<Self, BoxError> {
        let user = quorate::user(hosts.directory(), "dev")?;
        Ok(Self { hosts, connection: Connection::open(FIRST_ENDPOINT, &user).await? })
    }

    /// Applies a Deployment, like `quorate apply`. Returns once it is committed.
    pub(crate) async fn deploy(&self, name: &str, replicas: usize) -> Result<(), BoxError> {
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
                        "containers": [{"name": "hello", "image": "shop/hello:1", "command": COMMAND}],
                    },
                },
            },
        });
        self.connection.apply(Document(serde_json::to_vec(&deployment)?.into())).await
    }

    /// Returns the host whose daemon is the leader.
    pub(crate) async fn leader(&self) -> Result<&'static str, BoxError> {
        let status: Value = serde_json::from_str(&self.hosts.quorate("status -o json").await?)?;
        let leader = HOSTS.into_iter().find(|host| status["leader"] == **host);
        leader.ok_or_else(|| format!("the cluster has no leader: {status}").into())
    }

    /// Cordons all hosts except `hosts`. Running pods are unaffected.
    pub(crate) async fn schedule_only_on(&self, hosts: &[&str]) -> Result<(), BoxError> {
        for host in HOSTS {
            let verb = if hosts.contains(&host) { "uncordon" } else { "cordon" };
            self.hosts.quorate(&format!("{verb} {host}")).await?;
        }
        Ok(())
    }

    /// Deletes all Deployments.
    pub(crate) async fn tear_down(self) -> Result<(), BoxError> {
        let names = self.hosts.quorate("get deployments -o name").await?;
        let names: Vec<_> = names.lines().filter_map(|line| Some(line.split_once('/')?.1)).collect();
        match names.is_empty() {
            true => Ok(()),
            false => self.hosts.quorate(&format!("delete deployment {}", names.join(" "))).await.map(drop),
        }
    }
}
