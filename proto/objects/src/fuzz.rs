//! Fuzz targets for the readers of versions, container options and iSCSI portals.
//!
//! `make fuzz` runs libFuzzer on these targets. The unit tests run each one on its seeds, on
//! mutations of them and on the regression corpus. A target panics only on a bug.

use quorate_proto::version::Version;

use crate::{disk::Portal, pod::container_options::PodOptions};

/// Reads the release of a version. It must round-trip, whatever build follows it.
pub fn read_version(bytes: &[u8]) {
    let version = String::from_utf8_lossy(bytes);
    let release = Version::parse(&version);
    assert_eq!(Version::parse(&format!("{version}+ab")), release, "a build must not change the release");
    if let Some(release) = release {
        assert_eq!(Version::parse(&release.to_string()), Some(release));
    }
}

/// Returns valid versions for the seed corpus.
#[must_use]
pub fn version_seeds() -> Vec<Vec<u8>> {
    vec!["v0.3.0+8cc39183b0dd".into(), "1.20.4294967295-rc.1".into()]
}

/// Reads container options. Valid ones must round-trip, and name no sysctl outside `/proc/sys`.
pub fn read_container_options(bytes: &[u8]) {
    let Ok(options) = PodOptions::parse(Some(&String::from_utf8_lossy(bytes))) else { return };
    assert!(options.sysctls.keys().all(|name| !name.contains('/') && !name.contains("..")));
    let written = options.to_annotation();
    assert_eq!(PodOptions::parse(written.as_deref()).map(|again| again.to_annotation()), Ok(written));
}

/// Returns valid container options for the seed corpus.
#[must_use]
pub fn container_options_seeds() -> Vec<Vec<u8>> {
    let options = r#"{"hostname": "mail", "domainname": "example.com", "sysctls": {"net.ipv4.ip_forward": "1"},
        "dnsServers": ["192.0.2.1", "::1"], "containers": {"web": {"user": "unit:0", "groups": ["video"],
        "devices": [{"hostPath": "/dev/dri", "containerPath": "/dev/dri", "permissions": "rwm"}],
        "deviceCgroupRules": ["c 188:* rmw"], "ulimits": {"nofile": {"soft": 1, "hard": -1}}, "pidsLimit": 9,
        "staysCompleted": true, "startsAfter": {"vpn": "healthy"}}}}"#;
    vec![options.into()]
}

/// Reads an iSCSI portal. A valid one must round-trip, and be neither an option, a path nor a list.
pub fn read_portal(bytes: &[u8]) {
    let Some(portal) = Portal::parse(&String::from_utf8_lossy(bytes)) else { return };
    let written = portal.to_string();
    assert!(!written.starts_with(['-', '.', ':']), "{written}");
    assert!(written.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte)), "{written}");
    assert_eq!(Portal::parse(&written), Some(portal));
}

/// Returns valid portals for the seed corpus.
#[must_use]
pub fn portal_seeds() -> Vec<Vec<u8>> {
    let portals = ["10.0.0.1", "10.0.0.1:860", "san-1.example.com:3260", "fd00:0::1", "[::ffff:10.0.0.1]:860"];
    portals.into_iter().map(Vec::from).collect()
}

#[cfg(test)]
mod tests;
