//! What every pod needs of the engine: the pods' network, and the image of the holder.
//!
//! A machine that joins anew may get other addresses for its pods than it had as another node: what that one left is then in the way.
//!
//! Invariant: a network of the same name is used as it is or not at all. It is removed only if Quorate made it and nobody is in it.

use std::net::Ipv4Addr;

use bollard::{
    body_full,
    models::{Ipam, IpamConfig, NetworkCreateRequest, NetworkInspect},
    query_parameters::CreateImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use ipnet::Ipv4Net;

use crate::runtime::{
    RuntimeError,
    docker::{Config, Docker, LOOK_UP, MAKE, container::convert, lock},
};

/// What is pure in the holder is tested here.
#[cfg(test)]
#[path = "../../../../pause/netlink.rs"]
mod netlink;

/// The holder: compiled apart, static, embedded.
const HOLDER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/holder"));
/// Where it is in its image.
pub(crate) const HOLDER_PATH: &str = "/holder";
const HOLDER_REPOSITORY: &str = "quorate/holder";

/// The holder's image: its tag changes when the program does.
pub(crate) fn holder_image() -> String {
    format!("{HOLDER_REPOSITORY}:{}", holder_tag())
}

fn holder_tag() -> String {
    format!("{:08x}", crc32fast::hash(HOLDER))
}

impl Docker {
    pub(crate) async fn prepare_network(&self) -> Result<(), RuntimeError> {
        let name = &self.config.network;
        let look_up = self.call("looking for the pods' network", LOOK_UP, async |client| {
            client.inspect_network(name, None::<bollard::query_parameters::InspectNetworkOptions>).await
        });
        match look_up.await {
            Ok(network) => {
                let subnets = subnets(&network);
                if subnets == [self.config.pod_range.to_string()] {
                    return Ok(());
                }
                if !self.remove_unused(&network, &subnets).await? {
                    return Err(self.in_the_way(&network, &subnets));
                }
                tracing::info!(subnets = subnets.join(", "), "the pods' network of an earlier node was removed");
                self.make_network().await
            }
            Err(RuntimeError::NotFound(_)) => self.make_network().await,
            Err(error) => Err(error),
        }
    }

    async fn make_network(&self) -> Result<(), RuntimeError> {
        let request = network(&self.config);
        let made = self
            .call("making the pods' network", MAKE, async |client| {
                client.create_network(request.clone()).await.map(drop)
            })
            .await;
        made.map_err(|error| RuntimeError::Machine {
            what: format!("the pods' network `{}` with {} was not made", self.config.network, self.config.pod_range),
            because: error.to_string(),
        })
    }

    /// Removes a network that is left of an earlier node on this machine; whether it was one, and nobody is in it any more.
    async fn remove_unused(&self, network: &NetworkInspect, subnets: &[&str]) -> Result<bool, RuntimeError> {
        let is_ours = network.labels.as_ref().is_some_and(|labels| labels.contains_key(convert::CLUSTER));
        let ranges: Vec<Ipv4Net> = subnets.iter().filter_map(|subnet| subnet.parse().ok()).collect();
        // The engine does not see the pods that made their networks themselves.
        if !is_ours || self.any_runs_in(&ranges).await? {
            return Ok(false);
        }
        self.remove_anchor().await?;
        let removed = self
            .call("removing the pods' network", MAKE, async |client| client.remove_network(&self.config.network).await);
        match removed.await {
            Ok(()) | Err(RuntimeError::NotFound(_)) => Ok(true),
            // Somebody else's container is in it.
            Err(RuntimeError::Refused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn in_the_way(&self, network: &NetworkInspect, subnets: &[&str]) -> RuntimeError {
        let name = &self.config.network;
        // The engine does not know which pods are in a network that they made themselves, but whose they are.
        let cluster = network.labels.as_ref().and_then(|labels| labels.get(convert::CLUSTER));
        let users = match cluster {
            Some(cluster) => format!("label={}={cluster}", convert::CLUSTER),
            None => format!("network={name}"),
        };
        RuntimeError::Machine {
            what: "pods cannot get addresses".to_owned(),
            because: format!(
                "the Docker network `{name}` has {}, this node's pods need {}; stop the containers that use it (`docker ps -q \
                 --filter {users}`), and remove it with `docker network rm {name}`",
                subnets.join(", "),
                self.config.pod_range
            ),
        }
    }

    pub(crate) async fn prepare_holder(&self) -> Result<(), RuntimeError> {
        let mut found = self.find_image(&holder_image()).await?;
        if found.is_none() {
            self.import_holder().await?;
            found = self.find_image(&holder_image()).await?;
        }
        *lock(&self.holders.image) = found.map(|image| image.id);
        Ok(())
    }

    async fn import_holder(&self) -> Result<(), RuntimeError> {
        let image = scratch(&[(HOLDER_PATH, HOLDER)]).map_err(|error| RuntimeError::Machine {
            what: "packing the holder".to_owned(),
            because: error.to_string(),
        })?;
        self.import_files(HOLDER_REPOSITORY, &holder_tag(), image).await
    }

    /// Imports files as an image.
    pub(crate) async fn import_files(&self, repository: &str, tag: &str, files: Bytes) -> Result<(), RuntimeError> {
        let options = CreateImageOptionsBuilder::new().from_src("-").repo(repository).tag(tag).build();
        self.call("importing an image", MAKE, async |client| {
            let mut progress = client.create_image(Some(options.clone()), Some(body_full(files.clone())), None).boxed();
            while let Some(step) = progress.next().await {
                step?;
            }
            Ok(())
        })
        .await
    }
}

fn subnets(network: &NetworkInspect) -> Vec<&str> {
    let configs = network.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten());
    configs.filter_map(|config| config.subnet.as_deref()).collect()
}

/// The address of the pods' bridge: the first one.
pub(crate) fn gateway(config: &Config) -> Option<Ipv4Addr> {
    config.pod_range.hosts().next()
}

fn network(config: &Config) -> NetworkCreateRequest {
    let gateway = gateway(config).map(|address| address.to_string());
    let subnet = IpamConfig { subnet: Some(config.pod_range.to_string()), gateway, ..IpamConfig::default() };
    let options = [("com.docker.network.bridge.name", config.bridge.as_str())];
    let labels = [(convert::CLUSTER, config.cluster.to_string())];
    NetworkCreateRequest {
        name: config.network.clone(),
        driver: Some("bridge".to_owned()),
        ipam: Some(Ipam { config: Some(vec![subnet]), ..Ipam::default() }),
        options: Some(options.into_iter().map(|(option, value)| (option.to_owned(), value.to_owned())).collect()),
        labels: Some(labels.into_iter().map(|(label, value)| (label.to_owned(), value)).collect()),
        ..NetworkCreateRequest::default()
    }
}

/// Programs as the files of an image that holds nothing else.
pub(crate) fn scratch(programs: &[(&str, &[u8])]) -> std::io::Result<Bytes> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, program) in programs {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(program.len()).unwrap_or(u64::MAX));
        header.set_mode(0o755);
        archive.append_data(&mut header, path.trim_start_matches('/'), *program)?;
    }
    Ok(Bytes::from(archive.into_inner()?))
}
