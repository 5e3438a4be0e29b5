//! Validation of container options.
//!
//! The Compose converter checks single values with the same functions, so that it can name their lines.
//!
//! Invariant: a valid sysctl name is a path below `/proc/sys` that belongs to one of the pod's own
//! namespaces.

use std::net::IpAddr;

use serde_json::Value;
use thiserror::Error;

use super::{ContainerOptions, Device, LogLimits, PodOptions, UNLIMITED, Ulimit};
use crate::quoting::{one_line, sanitize};

/// Maximum number of DNS servers of a pod, as in Docker.
pub const MAX_DNS_SERVERS: usize = 3;

/// Maximum size of the annotation in bytes.
const MAX_ANNOTATION_BYTES: usize = 64 << 10;

/// Maximum length of the JSON parser's message, which can quote the input.
const MAX_MESSAGE_CHARS: usize = 300;

/// Maximum length of a host name in bytes (`HOST_NAME_MAX` minus the terminator).
const MAX_HOST_NAME_BYTES: usize = 63;

/// Maximum length of any other name, and of a sysctl's value, in bytes.
const MAX_TEXT_BYTES: usize = 255;

/// The sysctls of the IPC namespace, apart from those below `fs.mqueue`.
pub const IPC_SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

/// The limits that Docker can set.
pub const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

/// An invalid container option. Each text is shortened and safe to print.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum OptionsError {
    /// The annotation is too large.
    #[error("the options exceed the limit of {} KiB", MAX_ANNOTATION_BYTES >> 10)]
    TooLarge,
    /// The annotation is not the expected JSON. Holds the parser's message.
    #[error("the options are malformed: {0}")]
    Malformed(String),
    /// A host name or a domain is invalid.
    #[error("`{0}` is not a host name: use at most {MAX_HOST_NAME_BYTES} letters, digits, `-`, `_` and `.`")]
    HostName(String),
    /// A user or a group is invalid.
    #[error("`{0}` is not the name or the ID of a user or a group")]
    AccountName(String),
    /// A sysctl belongs to the whole machine, or its name is malformed.
    #[error("`{0}` is not a sysctl of a pod's network or IPC namespace")]
    SysctlNotNamespaced(String),
    /// The value of the named sysctl is invalid.
    #[error("the sysctl `{0}` needs a value of one line and at most {MAX_TEXT_BYTES} bytes")]
    SysctlValue(String),
    /// An address cannot be that of a server.
    #[error("{0} is not the address of a DNS server")]
    DnsServer(IpAddr),
    /// There are too many DNS servers.
    #[error("a pod can have at most {MAX_DNS_SERVERS} DNS servers")]
    TooManyDnsServers,
    /// A path of a device is invalid.
    #[error("the device path `{0}` is not an absolute path below `/`")]
    DevicePath(String),
    /// The permissions of a device are invalid.
    #[error("the device permissions `{0}` are not a combination of `r`, `w` and `m`")]
    DevicePermissions(String),
    /// A rule of the device cgroup is invalid.
    #[error("`{0}` is not a device rule such as `c 188:* rmw`")]
    DeviceCgroupRule(String),
    /// A limit is unknown.
    #[error("`{0}` is not a ulimit: use one of {known}", known = ULIMITS.join(", "))]
    UnknownUlimit(String),
    /// The values of the named limit are invalid.
    #[error("the ulimit `{0}` needs values of at least -1, and a soft limit within the hard limit")]
    UlimitRange(String),
    /// The limit on processes is zero.
    #[error("`pidsLimit` must be at least 1")]
    ZeroPidsLimit,
    /// The limits of a log are zero or too large.
    #[error("a log can have 1 to {} files, with up to {} GiB in all", LogLimits::MAX_FILES, LogLimits::MAX_BYTES >> 30)]
    LogLimits,
    /// The options name a container that the spec lacks.
    #[error("the pod has no container `{0}`")]
    UnknownContainer(String),
    /// The named container would wait for one that may never start.
    #[error("`startsAfter` of `{0}` can name only containers that precede it in `containers`")]
    StartOrder(String),
    /// An option would have no effect, or would change the node.
    #[error("`{option}` cannot be combined with `{field}`")]
    Conflict {
        /// The option or the sysctl.
        option: String,
        /// The setting of the pod spec.
        field: &'static str,
    },
}

/// Parses the annotation, and checks each option by itself.
pub(super) fn parse(annotation: &str) -> Result<PodOptions, OptionsError> {
    if annotation.len() > MAX_ANNOTATION_BYTES {
        return Err(OptionsError::TooLarge);
    }
    let options: PodOptions = serde_json::from_str(annotation)
        .map_err(|error| OptionsError::Malformed(one_line(&error.to_string(), MAX_MESSAGE_CHARS)))?;
    for name in options.hostname.iter().chain(&options.domainname) {
        check_host_name(name)?;
    }
    for (name, value) in &options.sysctls {
        check_sysctl(name, value)?;
    }
    if options.dns_servers.len() > MAX_DNS_SERVERS {
        return Err(OptionsError::TooManyDnsServers);
    }
    for server in &options.dns_servers {
        check_dns_server(*server)?;
    }
    for container in options.containers.values() {
        check_container(container)?;
    }
    Ok(options)
}

fn check_container(options: &ContainerOptions) -> Result<(), OptionsError> {
    if let Some(user) = &options.user {
        check_user(user)?;
    }
    for group in &options.groups {
        check_account_name(group)?;
    }
    for device in &options.devices {
        device.check()?;
    }
    for rule in &options.device_cgroup_rules {
        check_device_cgroup_rule(rule)?;
    }
    for (name, limit) in &options.ulimits {
        limit.check(name)?;
    }
    if options.pids_limit == Some(0) {
        return Err(OptionsError::ZeroPidsLimit);
    }
    options.logs.map_or(Ok(()), LogLimits::check)
}

impl LogLimits {
    /// Checks that a node can keep such a log.
    ///
    /// # Errors
    /// Fails if a limit is zero or too large.
    pub fn check(self) -> Result<(), OptionsError> {
        let total = self.max_size.saturating_mul(self.max_files.into());
        let is_valid = self.max_files <= Self::MAX_FILES && (1..=Self::MAX_BYTES).contains(&total);
        if is_valid { Ok(()) } else { Err(OptionsError::LogLimits) }
    }
}

/// Checks that the options can take effect in a pod with this spec.
pub(super) fn check_against_spec(options: &PodOptions, spec: &Value) -> Result<(), OptionsError> {
    let lists = [&spec["containers"], &spec["initContainers"]];
    for name in options.containers.keys() {
        let mut containers = lists.into_iter().filter_map(Value::as_array).flatten();
        if !containers.any(|container| container["name"] == name.as_str()) {
            return Err(OptionsError::UnknownContainer(sanitize(name)));
        }
    }

    check_start_order(options, spec)?;

    let conflict = |option: &str, field: &'static str| Err(OptionsError::Conflict { option: sanitize(option), field });
    let uses_host_network = spec["hostNetwork"] == true;
    let network_options = [
        ("hostname", options.hostname.is_some()),
        ("domainname", options.domainname.is_some()),
        ("dnsServers", !options.dns_servers.is_empty()),
    ];
    for (option, is_set) in network_options {
        if is_set && uses_host_network {
            return conflict(option, "hostNetwork");
        }
    }
    for name in options.sysctls.keys() {
        let field = if name.starts_with("net.") { "hostNetwork" } else { "hostIPC" };
        if spec[field] == true {
            return conflict(name.as_str(), field);
        }
    }
    let bypasses_cluster_dns = matches!(spec["dnsPolicy"].as_str(), Some("None" | "Default"));
    if bypasses_cluster_dns && !options.dns_servers.is_empty() {
        return conflict("dnsServers", "dnsPolicy");
    }
    Ok(())
}

/// Checks that containers wait only for earlier ones, which rules out a cycle.
fn check_start_order(options: &PodOptions, spec: &Value) -> Result<(), OptionsError> {
    let names = || spec["containers"].as_array().into_iter().flatten().map(|container| container["name"].as_str());
    let position = |name: &str| names().position(|other| other == Some(name));
    for name in options.containers.keys() {
        for (dependency, _) in options.starts_after(name) {
            if position(dependency).zip(position(name)).is_none_or(|(first, second)| first >= second) {
                return Err(OptionsError::StartOrder(sanitize(name)));
            }
        }
    }
    Ok(())
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

/// Returns whether a name consists of non-empty parts between dots.
fn is_dotted_name(name: &str) -> bool {
    name.split('.').all(|part| !part.is_empty() && part.bytes().all(is_name_byte))
}

/// Checks a host name or a domain.
///
/// # Errors
/// Fails if the kernel or `/etc/hosts` cannot hold it.
pub fn check_host_name(name: &str) -> Result<(), OptionsError> {
    if name.len() <= MAX_HOST_NAME_BYTES && is_dotted_name(name) {
        return Ok(());
    }
    Err(OptionsError::HostName(sanitize(name)))
}

/// Checks `USER` or `USER:GROUP`.
///
/// # Errors
/// Fails if either part is invalid.
pub fn check_user(user: &str) -> Result<(), OptionsError> {
    user.splitn(2, ':').try_for_each(check_account_name)
}

/// Checks the name or the ID of a user or a group.
///
/// # Errors
/// Fails for characters that such names do not have, and for an ID out of range.
pub fn check_account_name(name: &str) -> Result<(), OptionsError> {
    // The runtime reads `-0` as the ID of root, so no name may start with a sign.
    let is_name = !name.starts_with('-') && name.bytes().all(|byte| is_name_byte(byte) || b".@$".contains(&byte));
    let is_invalid_id = name.bytes().all(|byte| byte.is_ascii_digit()) && name.parse::<i32>().is_err();
    if is_name && !is_invalid_id && name.len() <= MAX_TEXT_BYTES {
        return Ok(());
    }
    Err(OptionsError::AccountName(sanitize(name)))
}

/// Checks a sysctl.
///
/// # Errors
/// Fails if setting it would affect more than the pod, or its value is invalid.
pub fn check_sysctl(name: &str, value: &str) -> Result<(), OptionsError> {
    let is_namespaced = name.starts_with("net.") || name.starts_with("fs.mqueue.") || IPC_SYSCTLS.contains(&name);
    if !is_namespaced || !is_dotted_name(name) || name.len() > MAX_TEXT_BYTES {
        return Err(OptionsError::SysctlNotNamespaced(sanitize(name)));
    }
    let is_one_line = value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ' || byte == b'\t');
    if value.is_empty() || value.len() > MAX_TEXT_BYTES || !is_one_line {
        return Err(OptionsError::SysctlValue(sanitize(name)));
    }
    Ok(())
}

/// Checks the address of a DNS server.
///
/// # Errors
/// Fails for an unspecified or a multicast address.
pub fn check_dns_server(server: IpAddr) -> Result<(), OptionsError> {
    let address = server.to_canonical();
    if address.is_unspecified() || address.is_multicast() {
        return Err(OptionsError::DnsServer(server));
    }
    Ok(())
}

/// Checks a rule of the device cgroup, which is `TYPE MAJOR:MINOR PERMISSIONS`.
///
/// # Errors
/// Fails if Docker would reject it.
pub fn check_device_cgroup_rule(rule: &str) -> Result<(), OptionsError> {
    let is_number =
        |text: &str| text == "*" || (text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u32>().is_ok());
    let words: Vec<&str> = rule.split(' ').collect();
    if let ["a" | "b" | "c", numbers, permissions] = words.as_slice()
        && let Some((major, minor)) = numbers.split_once(':')
        && is_number(major)
        && is_number(minor)
        && is_device_permissions(permissions)
    {
        return Ok(());
    }
    Err(OptionsError::DeviceCgroupRule(sanitize(rule)))
}

fn is_device_permissions(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.bytes().all(|byte| b"rwm".contains(&byte))
}

impl Device {
    /// Checks the paths and the permissions.
    ///
    /// # Errors
    /// Returns the first that is invalid.
    pub fn check(&self) -> Result<(), OptionsError> {
        for path in [&self.host_path, &self.container_path] {
            let is_below_root = path.starts_with('/') && !path.trim_matches('/').is_empty();
            if !is_below_root || path.contains(char::is_control) {
                return Err(OptionsError::DevicePath(sanitize(path)));
            }
        }
        if !is_device_permissions(&self.permissions) {
            return Err(OptionsError::DevicePermissions(sanitize(&self.permissions)));
        }
        Ok(())
    }
}

impl Ulimit {
    /// Checks the limit with this name.
    ///
    /// # Errors
    /// Fails if the name is unknown or the kernel would reject the values.
    pub fn check(self, name: &str) -> Result<(), OptionsError> {
        if !ULIMITS.contains(&name) {
            return Err(OptionsError::UnknownUlimit(sanitize(name)));
        }
        let is_valid =
            if self.hard == UNLIMITED { self.soft >= UNLIMITED } else { (0..=self.hard).contains(&self.soft) };
        if !is_valid {
            return Err(OptionsError::UlimitRange(sanitize(name)));
        }
        Ok(())
    }
}
