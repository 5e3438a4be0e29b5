//! The original values of the kernel settings that a node has changed, and their restoration.
//!
//! Invariant: a value is on disk before its setting changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists};
use quorate_objects::dual_stack::Family;
use serde::{Deserialize, Serialize};

use super::check::{IPV4_FORWARDING, IPV6_FORWARDING, forwarding_setting};
use crate::{
    kernel::{
        netlink::{Link, Netlink},
        sysctl,
    },
    topology::{LOOPBACK, TUN_DEVICE},
};

/// The directories whose `.conf` files `sysctl --system` reads. An earlier one hides a later one's file.
const SYSCTL_DIRECTORIES: [&str; 4] =
    ["/etc/sysctl.d", "/run/sysctl.d", "/usr/local/lib/sysctl.d", "/usr/lib/sysctl.d"];
/// The file that it reads last.
const SYSCTL_FILE: &str = "/etc/sysctl.conf";

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Name prefixes of the bridges of Docker, Podman, libvirt, LXC, LXD and Incus, which need forwarding.
const GUEST_BRIDGES: [&str; 8] = ["docker", "br-", "podman", "cni-podman", "virbr", "lxcbr", "lxdbr", "incusbr"];

/// The change of each setting, by its path below `/proc/sys/net`. Stored as JSON.
type Record = BTreeMap<String, Change>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    original: String,
    applied: String,
    /// The boot in which the change was made. In a later one, the same value is another program's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot_id: Option<String>,
}

/// Creates the record in `file`, unless it exists. Call it before the TUN device is opened, because an
/// existing device shows that an earlier release has changed settings without recording them.
///
/// # Errors
/// Fails if the links cannot be listed, or the file cannot be written.
pub async fn start_recording(file: &Path) -> io::Result<()> {
    if read(file)?.is_some() {
        return Ok(());
    }
    let links = Netlink::connect()?.links().await?;
    write(file, &unrecorded_changes(&links, sysctl::read))
}

/// Records the current value of a setting, and then changes it.
pub(super) fn change(file: &Path, setting: &str, value: &str) -> io::Result<()> {
    // The interface may have vanished.
    let Some(original) = sysctl::read(setting).filter(|original| original != value) else { return Ok(()) };
    let mut record = read(file)?.unwrap_or_default();
    let change = Change { original, applied: value.to_owned(), boot_id: Some(read_boot_id()?) };
    if record.get(setting) != Some(&change) {
        record.insert(setting.to_owned(), change);
        write(file, &record)?;
    }
    sysctl::write(setting, value)
}

/// Returns the families in which the node has turned forwarding on since the machine booted.
pub(super) fn forwarding_enabled_by_node(file: &Path) -> io::Result<BTreeSet<Family>> {
    let record = read(file)?.unwrap_or_default();
    Ok(Family::ALL.into_iter().filter(|family| record.contains_key(forwarding_setting(*family))).collect())
}

/// Returns the families in which the machine's sysctl files turn forwarding on.
pub(super) fn configured_forwarding() -> BTreeSet<Family> {
    let configuration = read_configuration();
    let is_configured = |family: &Family| configured_value(&configuration, forwarding_setting(*family)) == Some("1");
    Family::ALL.into_iter().filter(is_configured).collect()
}

/// Restores the settings that nothing else needs, and forgets all but those that the node `still_needs`.
/// Idempotent.
pub(super) async fn restore(file: &Path, still_needs: &[&str]) -> io::Result<()> {
    let links = Netlink::connect()?.links().await?;
    let all = read(file)?.unwrap_or_else(|| unrecorded_changes(&links, sysctl::read));
    let (kept, record): (Record, Record) =
        all.into_iter().partition(|(setting, _)| still_needs.contains(&setting.as_str()));
    for (setting, change) in select_restorable(&record, &links, &read_configuration()) {
        // Any other value is someone else's.
        if sysctl::read(setting).as_ref() == Some(&change.applied) {
            sysctl::write(setting, &change.original)?;
        }
    }
    if !kept.is_empty() {
        return write(file, &kept);
    }
    if file.exists() { fs::remove_file(file) } else { Ok(()) }
}

/// Returns the changes of release 0.2, which set `route_localnet` on the interfaces to other nodes.
fn unrecorded_changes(links: &[Link], read_setting: impl Fn(&str) -> Option<String>) -> Record {
    let mut record = Record::new();
    let has_run = links.iter().any(|link| link.name == TUN_DEVICE);
    // With this default, the interfaces have had the setting from the start.
    let is_default = read_setting("ipv4/conf/default/route_localnet").as_deref() == Some("1");
    if !has_run || is_default {
        return record;
    }
    for link in links.iter().filter(|link| link.index != LOOPBACK && !is_docker_bridge(link)) {
        let setting = format!("ipv4/conf/{}/route_localnet", link.name);
        if read_setting(&setting).as_deref() == Some("1") {
            record.insert(setting, Change { original: "0".to_owned(), applied: "1".to_owned(), boot_id: None });
        }
    }
    record
}

fn is_docker_bridge(link: &Link) -> bool {
    link.name.starts_with("docker") || link.name.starts_with("br-")
}

/// Selects the changes that neither another program nor the machine's sysctl `configuration` needs. The order
/// restores IPv6 forwarding before `accept_ra`, so that no router advertisement is ignored meanwhile.
fn select_restorable<'a>(record: &'a Record, links: &[Link], configuration: &str) -> Vec<(&'a String, &'a Change)> {
    let is_configured =
        |setting: &str, change: &Change| configured_value(configuration, setting) == Some(change.applied.as_str());
    let has_ipv6_subnet = |link: &Link| {
        link.addresses.iter().any(|subnet| matches!(subnet.addr(), IpAddr::V6(ip) if !ip.is_unicast_link_local()))
    };
    let docker_has_ipv6 = links.iter().any(|link| is_docker_bridge(link) && has_ipv6_subnet(link));
    let keeps_forwarding =
        record.get(IPV6_FORWARDING).is_some_and(|change| docker_has_ipv6 || is_configured(IPV6_FORWARDING, change));
    let has_guests = links.iter().any(|link| GUEST_BRIDGES.iter().any(|prefix| link.name.starts_with(prefix)));
    let mut selected = Vec::new();
    for (setting, change) in record {
        let is_for_forwarding = setting == IPV6_FORWARDING || setting.ends_with("/accept_ra");
        let is_shared = (keeps_forwarding && is_for_forwarding) || (has_guests && setting == IPV4_FORWARDING);
        let is_kept = is_shared || is_configured(setting, change);
        if !is_kept {
            selected.push((setting, change));
        }
    }
    selected.sort_by_key(|(setting, _)| setting.as_str() != IPV6_FORWARDING);
    selected
}

/// Returns the last value that the text of sysctl files assigns to a setting.
fn configured_value<'a>(configuration: &'a str, setting: &str) -> Option<&'a str> {
    let dotted = sysctl::dotted_name(setting);
    let path = format!("net/{setting}");
    let matches = |pattern: &str, name: &str| match pattern.split_once('*') {
        Some((prefix, suffix)) => name.starts_with(prefix) && name.ends_with(suffix),
        None => pattern == name,
    };
    for line in configuration.lines().rev() {
        let Some((key, value)) = line.split_once('=') else { continue };
        // A leading dash tells `sysctl` to ignore errors. A comment matches no name.
        let key = key.trim().trim_start_matches(['\u{feff}', '-', '/']);
        if matches(key, &dotted) || matches(key, &path) {
            return Some(value.trim());
        }
    }
    None
}

/// Concatenates the sysctl files in the order in which they apply. Like `sysctl`, it skips unreadable ones.
fn read_configuration() -> String {
    let mut files: BTreeMap<_, PathBuf> = BTreeMap::new();
    for entries in SYSCTL_DIRECTORIES.into_iter().filter_map(|directory| fs::read_dir(directory).ok()) {
        for entry in entries.flatten() {
            if entry.path().extension().is_some_and(|extension| extension == "conf") {
                files.entry(entry.file_name()).or_insert_with(|| entry.path());
            }
        }
    }
    let mut text = String::new();
    for file in files.into_values().chain([PathBuf::from(SYSCTL_FILE)]) {
        text.push_str(&String::from_utf8_lossy(&fs::read(file).unwrap_or_default()));
        text.push('\n');
    }
    text
}

fn read_boot_id() -> io::Result<String> {
    Ok(fs::read_to_string(BOOT_ID_FILE)?.trim().to_owned())
}

/// Reads the changes of this boot. A corrupt record counts as missing, because it must stop neither a start
/// nor a reset.
fn read(file: &Path) -> io::Result<Option<Record>> {
    let Some(bytes) = if_exists(fs::read(file))? else { return Ok(None) };
    let parsed = serde_json::from_slice::<Record>(&bytes);
    if let Err(error) = &parsed {
        tracing::warn!(file = %file.display(), %error, "the record of the original kernel settings is corrupt");
    }
    let Ok(mut record) = parsed else { return Ok(None) };
    let current = read_boot_id()?;
    record.retain(|_, change| change.boot_id.as_ref().is_none_or(|boot_id| *boot_id == current));
    Ok(Some(record))
}

/// Replaces the record atomically and durably.
fn write(file: &Path, record: &Record) -> io::Result<()> {
    atomic_file::write_public(file, &serde_json::to_vec(record)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCALNET: &str = "ipv4/conf/eth0.7/route_localnet";
    const ACCEPT_RA: &str = "ipv6/conf/a0/accept_ra";

    fn link(name: &str, address: &str) -> Link {
        Link { index: 2, name: name.to_owned(), addresses: vec![address.parse().unwrap()], ..Link::default() }
    }

    #[test]
    fn setting_that_docker_or_the_operator_needs_is_kept() {
        let change = Change { original: "0".to_owned(), applied: "1".to_owned(), boot_id: None };
        let record: Record =
            [LOCALNET, ACCEPT_RA, IPV6_FORWARDING].into_iter().map(|name| (name.to_owned(), change.clone())).collect();
        let all = format!("{IPV6_FORWARDING} {LOCALNET} {ACCEPT_RA}");
        let ipv6 = format!("{IPV6_FORWARDING} {ACCEPT_RA}");
        for (docker_address, configuration, expected) in [
            ("fe80::1/64", "#net.ipv6.conf.all.forwarding=1\n", all.as_str()),
            ("fe80::1/64", "net.ipv6.conf.all.forwarding=1\nnet.ipv6.conf.all.forwarding=0\n", all.as_str()),
            ("fe80::1/64", " -net.ipv6.conf.all.forwarding = 1\r\n", LOCALNET),
            ("fd00::1/64", "", LOCALNET),
            ("fe80::1/64", "net.ipv4.conf.eth0/7.route_localnet=1", ipv6.as_str()),
            ("fe80::1/64", "net/ipv4/conf/*/route_localnet=1", ipv6.as_str()),
        ] {
            let selected = select_restorable(&record, &[link("docker0", docker_address)], configuration);
            let names: Vec<&str> = selected.into_iter().map(|(setting, _)| setting.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{docker_address} {configuration:?}");
        }
    }

    #[test]
    fn forwarding_belongs_to_the_node_only_until_the_next_boot() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("sysctls.json");
        let change = |boot_id| Change { original: "0".to_owned(), applied: "1".to_owned(), boot_id: Some(boot_id) };
        let record = Record::from([
            (IPV4_FORWARDING.to_owned(), change(read_boot_id().unwrap())),
            (IPV6_FORWARDING.to_owned(), change("earlier".to_owned())),
        ]);
        write(&file, &record).unwrap();
        assert_eq!(forwarding_enabled_by_node(&file).unwrap(), BTreeSet::from([Family::Ipv4]));

        let record = read(&file).unwrap().unwrap();
        assert_eq!(select_restorable(&record, &[link("eth0", "192.0.2.1/24")], "").len(), 1);
        assert!(select_restorable(&record, &[link("virbr0", "192.0.2.1/24")], "").is_empty());
    }

    #[test]
    fn route_localnet_is_attributed_to_an_earlier_release_only_if_one_has_run() {
        let read_setting = |setting: &str| Some(if setting.contains("default") { "0" } else { "1" }.to_owned());
        let mut links = vec![link("eth0.7", "192.0.2.1/24"), link("docker0", "172.17.0.1/16")];
        assert!(unrecorded_changes(&links, read_setting).is_empty());
        links.push(link(TUN_DEVICE, "10.214.1.1/32"));
        let record = unrecorded_changes(&links, read_setting);
        assert!(record.contains_key(LOCALNET) && !record.contains_key("ipv4/conf/docker0/route_localnet"));
    }
}
