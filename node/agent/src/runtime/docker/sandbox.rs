//! Starts holders: gives each an address, and waits until the pod's network is there.
//!
//! A holder makes its network itself (`node/agent/holder/network.rs`): the engine would take longer for that than for all else that a
//! pod needs. Where an engine does not let it, the engine makes the network. Since the engine does not see who uses the pods' bridge, one more
//! container, the anchor, uses it for all.
//!
//! Which addresses are taken is read from the engine, and again whenever somebody else may have taken one since. Those that we gave are known.
//!
//! Invariant: no container joins a holder that has not said that its network is ready: until then it would be in the node's.

mod etc_hosts;
mod resolv_conf;
pub(crate) mod setup;

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    net::Ipv4Addr,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use bollard::{
    models::{
        ContainerCreateBody, ContainerInspectResponse, ContainerSummary, ContainerSummaryStateEnum, NetworkInspect,
    },
    query_parameters::{InspectNetworkOptions, ListContainersOptionsBuilder},
};
use futures_util::StreamExt as _;
use ipnet::Ipv4Net;
use procfs::process::{Process, all_processes};
use tokio::time::Instant;

use super::{
    Docker, LOOK_UP, MAKE, blocking,
    container::{
        cache::Moment,
        convert::{self, Network},
        stats,
    },
    lock, timeout, volume,
};
use crate::runtime::{HolderSpec, LogLines, Runtime as _, RuntimeError, ipam, name};

/// What a holder says when its network is there; anything else is why it is not.
const READY: &str = "ready";

/// What is remembered of holders while this process runs.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// Whoever chooses an address, or looks whether any is in use, holds the lock.
    given: tokio::sync::Mutex<Given>,
    /// Addresses of holders that are being made: the engine may not show these yet.
    making: Mutex<BTreeSet<Ipv4Addr>>,
    /// The engine lets no holder make its network.
    refused: AtomicBool,
    /// The id of the holder's image.
    pub(super) image: Mutex<Option<String>>,
    anchoring: tokio::sync::Mutex<()>,
}

/// Which addresses were given.
#[derive(Debug, Default)]
struct Given {
    last: Option<Ipv4Addr>,
    /// When the engine was asked which are taken.
    asked: Option<Moment>,
    /// Those that were, and all that were given since: some of them may be free again.
    taken: BTreeSet<Ipv4Addr>,
}

/// An address that nobody else is given while this is kept.
struct Reserved<'a> {
    address: Ipv4Addr,
    making: &'a Mutex<BTreeSet<Ipv4Addr>>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        lock(self.making).remove(&self.address);
    }
}

impl Docker {
    /// Starts a holder; when this returns, the pod's containers may join it.
    pub(super) async fn hold(&self, holder: &HolderSpec) -> Result<(), RuntimeError> {
        let mut holder = holder.clone();
        if let Some(dns) = holder.dns.as_mut().filter(|dns| dns.as_node) {
            resolv_conf::add_nodes(dns, &of_node(resolv_conf::FILE).await?, holder.host_network);
        }
        if let Some(dns) = holder.dns.as_mut().filter(|dns| dns.searches_of_node) {
            resolv_conf::add_searches(dns, &of_node(resolv_conf::FILE).await?);
        }
        if holder.host_network && !holder.hosts.is_empty() {
            // The engine gives the node's names only to pods that have none of their own.
            let node = of_node(etc_hosts::FILE).await?;
            holder.hosts.splice(..0, etc_hosts::entries(&node));
        }
        let holder = &holder;
        if holder.host_network {
            return self.hold_in(holder, Network::Host).await;
        }
        let reserved = self.reserve().await?;
        let address = reserved.address;
        // The node's own name servers may be on its loopback, where only the engine's resolver reaches them.
        let as_node = holder.dns.as_ref().is_none_or(|dns| dns.servers.is_empty());
        if as_node || self.holders.refused.load(Ordering::Relaxed) {
            return self.hold_in(holder, Network::Engine(address)).await;
        }
        match self.hold_in(holder, Network::Own(address)).await {
            Err(RuntimeError::Refused(because)) => {
                if self.hold_in(holder, Network::Engine(address)).await.is_err() {
                    return Err(RuntimeError::Refused(because));
                }
                if !self.holders.refused.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%because, "pods start more slowly: the Docker Engine has to make their networks");
                }
                Ok(())
            }
            started => started,
        }
    }

    async fn hold_in(&self, holder: &HolderSpec, network: Network) -> Result<(), RuntimeError> {
        let body = self.of_holder(convert::holder(holder, network, &self.config, self.oom_floor));
        let id = self.make(&name("POD", &holder.pod, holder.attempt), body).await?;
        let started = async {
            self.run_container(&id).await?;
            match network {
                Network::Own(_) => self.wait_until_ready(&id).await,
                Network::Host | Network::Engine(_) => Ok(()),
            }
        };
        let started = started.await;
        if matches!((&started, network), (Err(RuntimeError::Refused(_)), Network::Own(_))) {
            // Another one may be made in its place.
            self.remove_container(&id).await?;
        }
        started
    }

    /// A container of the holder's image. By its id: the engine reads an image that was named from its disk whenever it lists the container.
    fn of_holder(&self, body: ContainerCreateBody) -> ContainerCreateBody {
        let image = lock(&self.holders.image).clone().unwrap_or_else(setup::holder_image);
        ContainerCreateBody { image: Some(image), ..body }
    }

    async fn wait_until_ready(&self, id: &str) -> Result<(), RuntimeError> {
        match self.said(id, true).await?.as_str() {
            READY => Ok(()),
            "" => Err(RuntimeError::Refused("the holder ended without a word".to_owned())),
            why => Err(RuntimeError::Refused(format!("the pod's network was not made: {why}"))),
        }
    }

    /// Whether a pod's containers may join: a holder that makes its network is in the node's until that is there.
    pub(super) async fn may_be_joined(&self, inspected: &ContainerInspectResponse) -> Result<bool, RuntimeError> {
        if !convert::makes_network(inspected) || has_given_up(inspected) {
            return Ok(true);
        }
        match self.said(inspected.id.as_deref().unwrap_or_default(), false).await {
            Ok(said) => Ok(said == READY),
            // It was removed since.
            Err(RuntimeError::NotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The first line that a holder wrote; `wait`: that it will write.
    async fn said(&self, id: &str, wait: bool) -> Result<String, RuntimeError> {
        let read = async {
            let mut parts = self.logs(id, &LogLines { follow: wait, ..LogLines::default() }).await?;
            let first = parts.next().await.transpose()?.unwrap_or_default();
            Ok(String::from_utf8_lossy(&first).trim().to_owned())
        };
        let late = |_| timeout("making a pod's network", LOOK_UP);
        tokio::time::timeout(LOOK_UP, read).await.map_err(late)?
    }

    /// Chooses an address that nobody has, and that nobody else is given until the engine shows whose it is.
    async fn reserve(&self) -> Result<Reserved<'_>, RuntimeError> {
        let mut given = self.holders.given.lock().await;
        // Before the engine is asked: what is made meanwhile is in one of both.
        let mut taken = lock(&self.holders.making).clone();
        taken.extend(by_engine(&self.pods_network().await?));
        let asked = given.asked.filter(|asked| lock(&self.view).was_told_since(*asked, Instant::now()));
        let next = || ipam::next(self.config.pod_range, given.last, &(&given.taken | &taken));
        let chosen = match asked.and_then(|_| next().ok()) {
            Some(chosen) => chosen,
            None => self.ask_for_free(&mut given, taken).await?,
        };
        given.last = Some(chosen);
        given.taken.insert(chosen);
        lock(&self.holders.making).insert(chosen);
        Ok(Reserved { address: chosen, making: &self.holders.making })
    }

    /// Asks the engine which addresses are taken, beside those that are known to be, and chooses another one.
    async fn ask_for_free(&self, given: &mut Given, mut taken: BTreeSet<Ipv4Addr>) -> Result<Ipv4Addr, RuntimeError> {
        let asked = lock(&self.view).moment(Instant::now());
        let holders = self.addressed().await?;
        taken.extend(holders.iter().filter(|holder| !has_ended(holder)).filter_map(address_of));
        // A process that begins goes on where the last one ended.
        let newest = || holders.first().and_then(address_of);
        let chosen = ipam::next(self.config.pod_range, given.last.or_else(newest), &taken)?;
        (given.asked, given.taken) = (Some(asked), taken);
        Ok(chosen)
    }

    async fn pods_network(&self) -> Result<NetworkInspect, RuntimeError> {
        let name = &self.config.network;
        self.call("looking who uses the pods' network", LOOK_UP, async |client| {
            client.inspect_network(name, None::<InspectNetworkOptions>).await
        })
        .await
    }

    /// All holders that were given an address here, the newest first; also those of other clusters, which may use the same network.
    async fn addressed(&self) -> Result<Vec<ContainerSummary>, RuntimeError> {
        self.addressed_in(&[self.config.pod_range]).await
    }

    /// Whether a pod still has an address of one of these ranges, whichever cluster's it is.
    pub(super) async fn any_runs_in(&self, ranges: &[Ipv4Net]) -> Result<bool, RuntimeError> {
        Ok(!self.addressed_in(ranges).await?.iter().all(has_ended))
    }

    async fn addressed_in(&self, ranges: &[Ipv4Net]) -> Result<Vec<ContainerSummary>, RuntimeError> {
        let filters = HashMap::from([("label", vec![convert::ADDRESS.to_owned()])]);
        let options = || ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let look_up = self.call("looking which addresses are taken", LOOK_UP, async |client| {
            client.list_containers(Some(options())).await
        });
        let mut holders = look_up.await?;
        let is_in = |address: Ipv4Addr| ranges.iter().any(|range| range.contains(&address));
        holders.retain(|holder| address_of(holder).is_some_and(is_in));
        Ok(holders)
    }

    fn anchor_name(&self) -> String {
        format!("{}_anchor", self.config.network)
    }

    /// Sees to it that the engine knows the pods' network is in use: `docker network prune` would take away the bridge beneath all pods. Whether
    /// that was done.
    ///
    /// It takes the engine as long as a whole pod, since it makes the network: so it is done when no pod waits for the engine.
    pub(super) async fn anchor(&self) -> bool {
        if self.holders.refused.load(Ordering::Relaxed) {
            return true;
        }
        let made = self.make_anchor().await;
        if let Err(error) = &made {
            tracing::warn!(%error, "`docker network prune` would cut off the pods of this node");
        }
        made.is_ok()
    }

    async fn make_anchor(&self) -> Result<(), RuntimeError> {
        let _alone = self.holders.anchoring.lock().await;
        if self.addressed().await?.iter().all(has_ended) {
            // None does, or not yet.
            return Ok(());
        }
        let name = self.anchor_name();
        match self.inspect(&name).await {
            Ok(present) if present.state.as_ref().and_then(|state| state.running) == Some(true) => return Ok(()),
            // Another cluster may have left it.
            Ok(present) if convert::is_anchor(&present) => self.remove_container(&name).await?,
            Ok(_) | Err(RuntimeError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let reserved = self.reserve().await?;
        let body = self.of_holder(convert::anchor(&self.config, reserved.address, self.oom_floor));
        let id = self.make(&name, body).await?;
        self.run_container(&id).await?;
        drop(reserved);
        // The pods that it was made for may have ended meanwhile.
        self.release().await
    }

    /// Lets go of the pods' network after the last pod.
    pub(super) async fn release(&self) -> Result<(), RuntimeError> {
        let _given = self.holders.given.lock().await;
        let is_used = !lock(&self.holders.making).is_empty() || lock(&self.view).has_address();
        if is_used || !self.addressed().await?.iter().all(has_ended) {
            return Ok(());
        }
        self.remove_anchor().await
    }

    /// Has nobody use the pods' network for pods that there are no more.
    pub(super) async fn remove_anchor(&self) -> Result<(), RuntimeError> {
        self.remove_container(&self.anchor_name()).await
    }

    pub(super) async fn run_container(&self, id: &str) -> Result<(), RuntimeError> {
        // Whoever has it started looks at it then, and need not be told.
        lock(&self.starting).insert(id.to_owned());
        let started =
            self.call("starting a container", MAKE, async |client| client.start_container(id, None).await).await;
        if started.is_err() {
            lock(&self.starting).remove(id);
        }
        lock(&self.view).change(id);
        // The list of the engine goes on to show it as one that nobody has started.
        if matches!(started, Err(RuntimeError::Refused(_)))
            && let Ok(inspected) = self.inspect(id).await
            && convert::never_ran(&inspected)
        {
            lock(&self.view).learn(id, self.known(&inspected));
        }
        started
    }

    /// Whether a container is a holder that has just been started here, and has not said that its network is ready.
    pub(super) fn is_beginning(&self, listed: &ContainerSummary) -> bool {
        let begins = |address: Ipv4Addr| lock(&self.holders.making).contains(&address);
        listed.state == Some(ContainerSummaryStateEnum::RUNNING) && address_of(listed).is_some_and(begins)
    }
}

/// What the node says in a file about how it resolves names; empty if there is none.
async fn of_node(file: &'static str) -> Result<String, RuntimeError> {
    blocking(move || {
        text(Path::new(file))
            .map_err(|error| RuntimeError::Machine { what: format!("{file} was not read"), because: error.to_string() })
    })
    .await
}

/// What is in a file that people write by hand, maybe in another encoding: no pod is to wait until somebody corrects a comment.
fn text(file: &Path) -> io::Result<String> {
    let written = volume::present(fs::read(file))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&written).into_owned())
}

/// Whether a holder has given up its capabilities, which is the last thing it does before it says `ready`. What it said may be gone:
/// people empty logs to make room.
fn has_given_up(holder: &ContainerInspectResponse) -> bool {
    let pid = holder.state.as_ref().and_then(|state| i32::try_from(state.pid?).ok());
    let process = pid.and_then(|pid| Process::new(pid).ok());
    // Its number may be another's by now.
    process.zip(holder.id.as_ref()).is_some_and(|(process, id)| {
        stats::is_of(&process, id).unwrap_or(false) && process.status().is_ok_and(|status| status.capprm == 0)
    })
}

/// Whether a holder has not given up its capabilities, by its processes: nothing else tells of one that the engine does not inspect. Blocks while it
/// reads `/proc`.
pub(super) fn has_capabilities(id: &str) -> bool {
    let can = |process: &Process| process.status().is_ok_and(|status| status.capprm != 0);
    let mut processes = all_processes().into_iter().flatten().flatten();
    processes.any(|process| stats::is_of(&process, id).unwrap_or(false) && can(&process))
}

/// The addresses that the engine itself gave to containers in a network.
fn by_engine(network: &NetworkInspect) -> impl Iterator<Item = Ipv4Addr> {
    let containers = network.containers.iter().flatten();
    containers.filter_map(|(_, container)| container.ipv4_address.as_ref()?.split('/').next()?.parse().ok())
}

fn address_of(holder: &ContainerSummary) -> Option<Ipv4Addr> {
    holder.labels.as_ref()?.get(convert::ADDRESS)?.parse().ok()
}

/// Whether it holds no network any more.
fn has_ended(holder: &ContainerSummary) -> bool {
    matches!(holder.state, Some(ContainerSummaryStateEnum::EXITED | ContainerSummaryStateEnum::DEAD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_names_are_known_also_where_a_comment_is_not_in_utf_8() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"127.0.1.1 n1 # caf\xe9\n").unwrap();
        let node = text(file.path()).unwrap();
        assert_eq!(etc_hosts::entries(&node).collect::<Vec<_>>(), [("n1".to_owned(), "127.0.1.1".to_owned())]);
    }
}
