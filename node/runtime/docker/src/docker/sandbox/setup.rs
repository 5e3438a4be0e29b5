//! One-time engine setup for pods: the pod network and the sandbox image.
//!
//! A machine that rejoins may get a different pod CIDR, which conflicts with the network left by
//! its previous node identity.
//!
//! Invariant: an existing network with the same name is never modified. It is removed only if
//! Quorate created it and it is unused.

use std::net::Ipv4Addr;

use bollard::{
    body_full,
    models::{Ipam, IpamConfig, NetworkCreateRequest, NetworkInspect},
    query_parameters::CreateImageOptionsBuilder,
};
use bytes::Bytes;
use futures_util::StreamExt as _;
use ipnet::Ipv4Net;
use quorate_runtime::{RuntimeError, archive::scratch};

use crate::docker::{Config, Docker, OPERATION_TIMEOUT, container::convert, diagnose};

/// The pure parts of the sandbox binary are tested here.
#[cfg(test)]
#[path = "../../../pause/netlink.rs"]
mod netlink;

/// The sandbox binary, compiled separately, statically linked and compressed.
const COMPRESSED_SANDBOX_BINARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause.deflate"));
/// Path of the binary in the sandbox image.
pub(crate) const SANDBOX_BINARY_PATH: &str = "/holder";
/// Repository of the sandbox images.
pub(crate) const SANDBOX_REPOSITORY: &str = "quorate/holder";

/// Returns the name of the sandbox image. The tag is a checksum of the binary.
///
/// A release with a different binary uses its image only for new sandboxes. Running sandboxes are
/// identified by their labels, and their image is never compared. Sandbox images have no ownership
/// tag, so image garbage collection does not remove them.
pub(crate) fn sandbox_image() -> String {
    format!("{SANDBOX_REPOSITORY}:{}", sandbox_tag())
}

fn sandbox_tag() -> String {
    format!("{:08x}", crc32fast::hash(COMPRESSED_SANDBOX_BINARY))
}

pub(super) fn sandbox_binary() -> Result<Vec<u8>, RuntimeError> {
    miniz_oxide::inflate::decompress_to_vec(COMPRESSED_SANDBOX_BINARY).map_err(|error| {
        RuntimeError::host("failed to unpack the sandbox binary", std::io::Error::other(error.to_string()))
    })
}

impl Docker {
    pub(crate) async fn prepare_network(&self) -> Result<(), RuntimeError> {
        match self.inspect_pod_network().await {
            Ok(network) => {
                let subnets = subnets(&network);
                if subnets == [self.config.pod_range.to_string()] {
                    return Ok(());
                }
                if !self.remove_unused(&network, &subnets).await? {
                    return Err(self.network_conflict_error(&network, &subnets));
                }
                tracing::info!(subnets = subnets.join(", "), "removed the pod network of a previous node");
                self.create_pod_network().await
            }
            Err(RuntimeError::NotFound(_)) => self.create_pod_network().await,
            Err(error) => Err(error),
        }
    }

    async fn create_pod_network(&self) -> Result<(), RuntimeError> {
        let request = network(&self.config);
        let created = self
            .call("creating the pod network", OPERATION_TIMEOUT, async |client| {
                client.create_network(request.clone()).await.map(drop)
            })
            .await;
        created.map_err(|error| RuntimeError::Host {
            what: format!(
                "failed to create pod network `{}` with subnet {}",
                self.config.network, self.config.pod_range
            ),
            because: error.to_string(),
        })
    }

    /// Removes a network left by a previous node on this machine. Returns `false` if Quorate did
    /// not create it or it is still in use.
    async fn remove_unused(&self, network: &NetworkInspect, subnets: &[&str]) -> Result<bool, RuntimeError> {
        let is_ours = network.labels.as_ref().is_some_and(|labels| labels.contains_key(convert::CLUSTER));
        let ranges: Vec<Ipv4Net> = subnets.iter().filter_map(|subnet| subnet.parse().ok()).collect();
        // The engine does not count pods that set up their own network.
        if !is_ours || self.any_runs_in(&ranges).await? {
            return Ok(false);
        }
        self.remove_anchor().await?;
        let removed = self.call("removing the pod network", OPERATION_TIMEOUT, async |client| {
            client.remove_network(&self.config.network).await
        });
        match removed.await {
            Ok(()) | Err(RuntimeError::NotFound(_)) => Ok(true),
            // An unmanaged container is attached to it.
            Err(RuntimeError::Rejected(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn network_conflict_error(&self, network: &NetworkInspect, subnets: &[&str]) -> RuntimeError {
        let name = &self.config.network;
        // The engine cannot filter by network for pods that set up their own, so filter by cluster
        // label.
        let cluster = network.labels.as_ref().and_then(|labels| labels.get(convert::CLUSTER));
        let users = match cluster {
            Some(cluster) => format!("label={}={cluster}", convert::CLUSTER),
            None => format!("network={name}"),
        };
        RuntimeError::Host {
            what: "cannot allocate pod IPs".to_owned(),
            because: format!(
                "Docker network `{name}` has subnet {}, but this node's pods need {}; stop the containers that use \
                 it (`docker ps -q --filter {users}`) and remove it with `docker network rm {name}`",
                subnets.join(", "),
                self.config.pod_range
            ),
        }
    }

    /// Imports the sandbox image if it is missing or damaged.
    pub(crate) async fn prepare_sandbox_image(&self) -> Result<(), RuntimeError> {
        let id = match self.find_listed_image(&sandbox_image()).await? {
            Some(image) => image.id,
            // This can reuse a damaged layer that has outlived its image, so it is verified too.
            None => self.replace_sandbox_image(None).await?,
        };
        if let Some(damage) = self.find_damage(&id).await? {
            tracing::warn!(%damage, "the sandbox image is damaged; importing it again");
            self.replace_sandbox_image(Some(&id)).await?;
        } else {
            *self.sandboxes.image.lock() = Some(id);
        }
        // No damage is proven, so a full disk must not stop the node here. A sandbox that fails repeats this.
        if let Err(error) = Box::pin(self.confirm_sandbox_image()).await {
            tracing::warn!(%error, "failed to check the sandbox image");
        }
        Ok(())
    }

    /// Imports the sandbox image durably, uses it for new sandboxes, and returns its ID.
    ///
    /// Existing sandboxes keep the layer of the `previous` image in use, and the engine would reuse
    /// it. A file with the previous ID gives the new layer another digest.
    pub(super) async fn replace_sandbox_image(&self, previous: Option<&str>) -> Result<String, RuntimeError> {
        let binary = sandbox_binary()?;
        let mut files = vec![(SANDBOX_BINARY_PATH, binary.as_slice())];
        files.extend(previous.map(|id| ("/replaces", id.as_bytes())));
        let files = scratch(&files).map_err(|error| RuntimeError::host("failed to build the sandbox image", error))?;
        self.import_files(SANDBOX_REPOSITORY, &sandbox_tag(), files).await.map_err(diagnose::image_store_error)?;
        self.sync_image_store().await?;
        let missing = || RuntimeError::NotFound("the sandbox image is missing after its import".to_owned());
        let id = self.find_listed_image(&sandbox_image()).await?.ok_or_else(missing)?.id;
        *self.sandboxes.image.lock() = Some(id.clone());
        // Without an earlier ID in it, the layer may be one that the engine already had.
        if previous.is_some()
            && let Err(error) = self.record_durable(&id).await
        {
            tracing::warn!(%error, "failed to record the sandbox image as durable");
        }
        if let Some(previous) = previous
            && let Err(error) = self.remove_image_by_id(previous).await
        {
            tracing::debug!(%error, "the previous sandbox image is still in use");
        }
        Ok(id)
    }

    /// Imports files as an image.
    pub(crate) async fn import_files(&self, repository: &str, tag: &str, files: Bytes) -> Result<(), RuntimeError> {
        let options = CreateImageOptionsBuilder::new().from_src("-").repo(repository).tag(tag).build();
        self.call("importing an image", OPERATION_TIMEOUT, async |client| {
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

/// Returns the bridge address, which is the first in the pod CIDR.
pub(crate) fn gateway(config: &Config) -> Option<Ipv4Addr> {
    config.pod_range.hosts().next()
}

fn network(config: &Config) -> NetworkCreateRequest {
    let gateway = gateway(config).map(|address| address.to_string());
    let subnet = IpamConfig { subnet: Some(config.pod_range.to_string()), gateway, ..IpamConfig::default() };
    let mtu = config.mtu.to_string();
    let options = [("com.docker.network.bridge.name", config.bridge.as_str()), ("com.docker.network.driver.mtu", &mtu)];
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
