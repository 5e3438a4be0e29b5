//! The bytes that move an image between nodes, counted on the hosts' links.
//!
//! Two images share a large layer, and differ in a small one. Both are loaded through the first
//! host, from which the others fetch them. The first one moves whole, as every image does between
//! nodes that cannot omit layers.

use std::{fs, path::Path};

use quorate_tests::{
    e2e::{
        cluster::HOSTS,
        registry::{self, Registry},
    },
    error::BoxError,
};
use tokio::process::Command;

use crate::{
    hosts::{DevHosts, FIRST_ENDPOINT},
    results::{Metric, Sample},
};

/// Writes `1.tar` and `2.tar` to the working directory.
const BUILD_SCRIPT: &str = include_str!("images.sh");

#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
pub(crate) async fn measure(hosts: &DevHosts) -> Result<Vec<Sample>, BoxError> {
    let directory = tempfile::tempdir_in(hosts.directory())?;
    let status = Command::new("bash").args(["-c", BUILD_SCRIPT]).current_dir(directory.path()).status().await?;
    if !status.success() {
        return Err(format!("failed to build the images: {status}").into());
    }
    let whole = load(hosts, &directory.path().join("1.tar")).await?;
    let changed = load(hosts, &directory.path().join("2.tar")).await?;
    Ok(vec![
        Metric::WholeImageBytes.sample(whole / 1024.0),
        Metric::ChangedImageBytes.sample(changed / 1024.0),
        Metric::ChangedImageFraction.sample(changed / whole),
        Metric::BadLinkCost.sample(pull_over_bad_link(hosts, directory.path()).await?),
    ])
}

/// Runs an image of 200 MiB on every host, from a registry whose link drops every 20 MiB. Returns the
/// bytes that the registry has sent, as a multiple of the image's size.
async fn pull_over_bad_link(hosts: &DevHosts, directory: &Path) -> Result<f64, BoxError> {
    let registry = Registry::start(&HOSTS, Some(20 << 20));
    let size = registry::push_large_image(&registry, 50 << 20);
    let manifest = directory.join("large.json");
    fs::write(&manifest, registry::large_daemon_set())?;
    hosts.quorate(&format!("apply -f {}", manifest.display())).await?;
    hosts.quorate("rollout status daemonset/large --timeout 10m").await?;
    hosts.quorate("delete daemonset large").await?;
    Ok(registry.sent_bytes() as f64 / size as f64)
}

/// Loads an archive, and returns the mean number of bytes on the link of a host that fetched it.
async fn load(hosts: &DevHosts, archive: &Path) -> Result<f64, BoxError> {
    let [_, receivers @ ..] = HOSTS;
    let before = link_bytes(&receivers)?;
    // The command returns when every node has the image.
    hosts.quorate(&format!("--endpoint {FIRST_ENDPOINT} image load {}", archive.display())).await?;
    Ok((link_bytes(&receivers)? - before) as f64 / receivers.len() as f64)
}

/// Returns the bytes that the hosts have received.
fn link_bytes(hosts: &[&str]) -> Result<u64, BoxError> {
    let mut bytes = 0;
    for host in hosts {
        // This is the bridge's end of the link, which transmits what the host receives.
        let counter = fs::read_to_string(format!("/sys/class/net/qdev-{host}/statistics/tx_bytes"))?;
        bytes += counter.trim().parse::<u64>()?;
    }
    Ok(bytes)
}
