//! Docker Swarm on the engines of the hosts, as shipped: all three are managers.
//!
//! This kernel may have no IPVS, without which Swarm's service addresses do not work. So services go by names (`dnsrr`) on an overlay network,
//! where each replica has an address of its own.
//!
//! Invariant: a Swarm is made for a leg and left after it.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_tests::{e2e::cluster::HOSTS, stores::Failure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{engine::Engine, events::Events, hosts::Hosts};

/// The network of all services. It keeps clear of the hosts', and of our pods'.
const NETWORK: &str = "bench";
const SUBNET: &str = "10.50.0.0/22";

/// A service with a replica on each host, which keeps the network there: no measured replica has to wait for it to be made.
const KEEPER: &str = "keeper";

/// How long nodes may take to be ready.
const READY: Duration = Duration::from_secs(60);

/// A Swarm.
pub(crate) struct Swarm {
    image: String,
}

/// An engine as a member.
struct Member {
    id: String,
    version: u64,
    host: &'static str,
    leads: bool,
    ready: bool,
}

impl Swarm {
    /// Makes it: `docker swarm init` on the first host, `docker swarm join` as a manager on the others.
    pub(crate) async fn form(hosts: &Hosts) -> Result<Self, Failure> {
        let [first, others @ ..] = HOSTS;
        let listen = |host: &str| json!({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": address(host)});
        Engine::of(first).post("/swarm/init", &listen(first)).await?;
        let token = Engine::of(first).get("/swarm").await?["JoinTokens"]["Manager"].take();
        for host in others {
            let mut join = listen(host);
            join["RemoteAddrs"] = json!([format!("{}:2377", address(first))]);
            join["JoinToken"].clone_from(&token);
            Engine::of(host).post("/swarm/join", &join).await?;
        }
        let swarm = Self { image: hosts.image.clone() };
        let begun = Instant::now();
        while swarm.members().await?.iter().filter(|member| member.ready).count() < HOSTS.len() {
            if begun.elapsed() > READY {
                return Err(format!("not all nodes of the Swarm are ready after {} s", READY.as_secs()).into());
            }
            sleep(Duration::from_millis(100)).await;
        }
        let network = json!({"Name": NETWORK, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": SUBNET}]}});
        Engine::of(first).post("/networks/create", &network).await?;
        let mut events = Events::of(&HOSTS).await?;
        swarm.create(KEEPER, &json!({"Global": {}})).await?;
        events.until_run(KEEPER, HOSTS.len()).await?;
        Ok(swarm)
    }

    /// `docker service create --replicas N`; done when it is agreed on.
    pub(crate) async fn run(&self, name: &str, replicas: usize) -> Result<(), Failure> {
        self.create(name, &json!({"Replicated": {"Replicas": replicas}})).await
    }

    async fn create(&self, name: &str, mode: &Value) -> Result<(), Failure> {
        let service = json!({
            "Name": name,
            "TaskTemplate": {
                "ContainerSpec": {"Image": self.image, "StopGracePeriod": 1_000_000_000},
                "Networks": [{"Target": NETWORK}],
            },
            "Mode": mode,
            "EndpointSpec": {"Mode": "dnsrr"},
        });
        Engine::of(HOSTS[0]).post("/services/create", &service).await.map(drop)
    }

    /// The host whose engine leads.
    pub(crate) async fn leader(&self) -> Result<&'static str, Failure> {
        let leader = self.members().await?.into_iter().find(|member| member.leads);
        Ok(leader.ok_or("the Swarm has no leader")?.host)
    }

    /// Lets new replicas on these hosts only; those that run stay.
    pub(crate) async fn admit(&self, hosts: &[&str]) -> Result<(), Failure> {
        for Member { id, version, host, .. } in self.members().await? {
            let availability = if hosts.contains(&host) { "active" } else { "pause" };
            let spec = json!({"Role": "manager", "Availability": availability});
            Engine::of(HOSTS[0]).post(&format!("/nodes/{id}/update?version={version}"), &spec).await?;
        }
        Ok(())
    }

    async fn members(&self) -> Result<Vec<Member>, Failure> {
        let nodes = Engine::of(HOSTS[0]).get("/nodes").await?;
        let member = |node: &Value| {
            let host = HOSTS.into_iter().find(|host| node["Description"]["Hostname"] == **host)?;
            Some(Member {
                id: node["ID"].as_str()?.to_owned(),
                version: node["Version"]["Index"].as_u64()?,
                host,
                leads: node["ManagerStatus"]["Leader"] == true,
                ready: node["Status"]["State"] == "ready",
            })
        };
        Ok(nodes.as_array().into_iter().flatten().filter_map(member).collect())
    }

    /// `docker swarm leave --force` on every host. The engines remove its containers, but not those that ended with their host.
    pub(crate) async fn leave(self) -> Result<(), Failure> {
        let leaving = HOSTS.map(async |host| {
            Engine::of(host).post("/swarm/leave?force=1", &Value::Null).await?;
            Engine::of(host).post("/containers/prune", &Value::Null).await
        });
        try_join_all(leaving).await.map(drop)
    }
}

/// `10.99.0.2` for `n2`.
fn address(host: &str) -> String {
    format!("10.99.0.{}", host.trim_start_matches('n'))
}
