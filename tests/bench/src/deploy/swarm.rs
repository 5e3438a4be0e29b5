//! Docker Swarm driver, with default settings and all three hosts as managers.
//!
//! The kernel may lack IPVS, which Swarm's virtual service IPs require. Services therefore use DNS
//! round robin (`dnsrr`) on an overlay network, where each replica has its own address.
//!
//! A Swarm is formed for each run and dissolved afterwards.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{application::COMMAND, engine::DockerClient, events::EventStream};

/// The overlay network of all services. Its subnet overlaps neither the host network nor the pod
/// network.
const NETWORK: &str = "bench";
const SUBNET: &str = "10.50.0.0/22";

/// A global service that keeps the network present on every host, so that no measured replica waits
/// for its creation.
const ANCHOR_SERVICE: &str = "keeper";

/// Time allowed for the nodes to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Swarm.
pub(crate) struct Swarm {
    /// ID of the image that all replicas run. Using the ID avoids registry requests.
    image: String,
}

/// A Swarm node.
struct Member {
    id: String,
    version: u64,
    host: &'static str,
    is_leader: bool,
    ready: bool,
}

impl Swarm {
    /// Forms the Swarm: `docker swarm init` on the first host, and `docker swarm join` as a manager
    /// on the others.
    pub(crate) async fn form() -> Result<Self, BoxError> {
        let [first, others @ ..] = HOSTS;
        let listen = |host: &str| json!({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": address(host)});
        DockerClient::for_host(first).post("/swarm/init", &listen(first)).await?;
        let token = DockerClient::for_host(first).get("/swarm").await?["JoinTokens"]["Manager"].take();
        for host in others {
            let mut join = listen(host);
            join["RemoteAddrs"] = json!([format!("{}:2377", address(first))]);
            join["JoinToken"].clone_from(&token);
            DockerClient::for_host(host).post("/swarm/join", &join).await?;
        }
        let image = DockerClient::for_host(first).get("/images/shop/hello:1/json").await?;
        let swarm = Self { image: image["Id"].as_str().ok_or("the image was not loaded")?.to_owned() };
        let started = Instant::now();
        while swarm.members().await?.iter().filter(|member| member.ready).count() < HOSTS.len() {
            if started.elapsed() > READY_TIMEOUT {
                return Err(format!("not all Swarm nodes are ready after {} s", READY_TIMEOUT.as_secs()).into());
            }
            sleep(Duration::from_millis(100)).await;
        }
        let network = json!({"Name": NETWORK, "Driver": "overlay", "IPAM": {"Config": [{"Subnet": SUBNET}]}});
        DockerClient::for_host(first).post("/networks/create", &network).await?;
        let mut events = EventStream::subscribe(&HOSTS).await?;
        swarm.create(ANCHOR_SERVICE, &json!({"Global": {}})).await?;
        events.wait_until_running(ANCHOR_SERVICE, HOSTS.len()).await?;
        Ok(swarm)
    }

    /// Runs `docker service create --replicas N`. Returns once the service is committed.
    pub(crate) async fn deploy(&self, name: &str, replicas: usize) -> Result<(), BoxError> {
        self.create(name, &json!({"Replicated": {"Replicas": replicas}})).await
    }

    async fn create(&self, name: &str, mode: &Value) -> Result<(), BoxError> {
        let service = json!({
            "Name": name,
            "TaskTemplate": {
                "ContainerSpec": {"Image": self.image, "Command": COMMAND, "StopGracePeriod": 1_000_000_000},
                "Networks": [{"Target": NETWORK}],
            },
            "Mode": mode,
            "EndpointSpec": {"Mode": "dnsrr"},
        });
        DockerClient::for_host(HOSTS[0]).post("/services/create", &service).await.map(drop)
    }

    /// Returns the host whose engine is the leader.
    pub(crate) async fn leader(&self) -> Result<&'static str, BoxError> {
        let leader = self.members().await?.into_iter().find(|member| member.is_leader);
        Ok(leader.ok_or("the Swarm has no leader")?.host)
    }

    /// Restricts new replicas to `hosts`. Running replicas are unaffected.
    pub(crate) async fn schedule_only_on(&self, hosts: &[&str]) -> Result<(), BoxError> {
        for Member { id, version, host, .. } in self.members().await? {
            let availability = if hosts.contains(&host) { "active" } else { "pause" };
            let spec = json!({"Role": "manager", "Availability": availability});
            DockerClient::for_host(HOSTS[0]).post(&format!("/nodes/{id}/update?version={version}"), &spec).await?;
        }
        Ok(())
    }

    async fn members(&self) -> Result<Vec<Member>, BoxError> {
        let nodes = DockerClient::for_host(HOSTS[0]).get("/nodes").await?;
        let member = |node: &Value| {
            let host = HOSTS.into_iter().find(|host| node["Description"]["Hostname"] == **host)?;
            Some(Member {
                id: node["ID"].as_str()?.to_owned(),
                version: node["Version"]["Index"].as_u64()?,
                host,
                is_leader: node["ManagerStatus"]["Leader"] == true,
                ready: node["Status"]["State"] == "ready",
            })
        };
        Ok(nodes.as_array().into_iter().flatten().filter_map(member).collect())
    }

    /// Runs `docker swarm leave --force` on every host. That does not remove the containers that
    /// died with their host, so those are pruned.
    pub(crate) async fn tear_down(self) -> Result<(), BoxError> {
        let leaving = HOSTS.map(async |host| {
            DockerClient::for_host(host).post("/swarm/leave?force=1", &Value::Null).await?;
            DockerClient::for_host(host).post("/containers/prune", &Value::Null).await
        });
        try_join_all(leaving).await.map(drop)
    }
}

/// Returns a host's address, such as `10.99.0.2` for `n2`.
fn address(host: &str) -> String {
    format!("10.99.0.{}", host.trim_start_matches('n'))
}
