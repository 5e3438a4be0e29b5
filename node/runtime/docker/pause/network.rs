//! Pod network setup: a new network namespace, connected to the pod bridge by a veth pair.
//!
//! The pause process starts in the host network and creates the namespace itself, because doing so
//! through the engine takes longer than the rest of a pod's start. The kernel removes the namespace
//! and the veth pair when the last process in it exits, so no cleanup is needed.
//!
//! Invariant: after setup, the process has no open descriptor into the host network and no
//! capabilities.

use std::{
    ffi::{CStr, c_char, c_int, c_ulong, c_void},
    fmt,
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    ptr::null,
};

use crate::netlink::{self, VethPair};

const CLONE_NEWNET: c_int = 0x4000_0000;
const AF_NETLINK: c_int = 16;
const SOCK_RAW_CLOEXEC: c_int = 0o2_000_003;
const NETLINK_ROUTE: c_int = 0;
const MS_RDONLY: c_ulong = 0x1;
const MS_NOSUID_NODEV_NOEXEC: c_ulong = 0xe;
const MS_REMOUNT_BIND: c_ulong = 0x1020;
const PR_CAPBSET_DROP: c_int = 24;
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
const EINVAL: i32 = 22;

/// Name of the pod's interface, and the index of loopback, which is 1 in every namespace.
const INTERFACE: &CStr = c"eth0";
const LOOPBACK: u32 = 1;
/// Name pattern of the bridge end. The kernel numbers it, which avoids collisions with interfaces
/// that are still being removed. The prefix differs from `quorate-`, which `quorate dev` uses to
/// find its own interfaces.
const HOST_VETH_NAME: &str = "quorate_%d";

/// The sysctls that Docker sets in its networks. A kernel may lack some of them.
const DEFAULT_SYSCTLS: [(&str, &str); 4] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    // In a system container, the kernel refuses the second range, whose end is not mapped.
    ("net.ipv4.ping_group_range", "0 65535"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
    ("net.ipv6.conf.all.disable_ipv6", "1"),
];

unsafe extern "C" {
    fn unshare(flags: c_int) -> c_int;
    fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn send(socket: c_int, message: *const c_void, length: usize, flags: c_int) -> isize;
    fn recv(socket: c_int, message: *mut c_void, length: usize, flags: c_int) -> isize;
    fn if_nametoindex(name: *const c_char) -> u32;
    fn mount(
        source: *const c_char,
        target: *const c_char,
        kind: *const c_char,
        flags: c_ulong,
        data: *const c_void,
    ) -> c_int;
    fn prctl(option: c_int, argument: c_ulong, ...) -> c_int;
    fn capset(header: *const u32, data: *const u32) -> c_int;
}

/// The network configuration that the agent chose for a pod.
pub(crate) struct NetworkConfig {
    /// Name of the pod bridge.
    bridge: String,
    /// MTU of the pod's interface.
    mtu: u32,
    /// The pod's address.
    address: Ipv4Addr,
    /// Prefix length of the node's pod CIDR.
    prefix: u8,
    /// The default gateway.
    gateway: Ipv4Addr,
    /// Sysctls of the namespace, as names and values.
    sysctls: Vec<(String, String)>,
}

impl NetworkConfig {
    /// Parses arguments such as `quorate0 1410 10.214.1.5/24 10.214.1.1 net.ipv4.tcp_syncookies=1`.
    pub(crate) fn parse(arguments: &[String]) -> Option<Self> {
        let [bridge, mtu, address, gateway, sysctls @ ..] = arguments else { return None };
        let (address, prefix) = address.split_once('/')?;
        let sysctls = sysctls.iter().map(|sysctl| sysctl.split_once('='));
        Some(Self {
            bridge: bridge.clone(),
            mtu: mtu.parse().ok()?,
            address: address.parse().ok()?,
            prefix: prefix.parse().ok()?,
            gateway: gateway.parse().ok()?,
            sysctls: sysctls
                .map(|pair| pair.map(|(name, value)| (name.into(), value.into())))
                .collect::<Option<_>>()?,
        })
    }
}

/// A step of the network setup that failed.
pub(crate) struct SetUpError {
    step: String,
    source: io::Error,
}

impl fmt::Display for SetUpError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.step, self.source)
    }
}

/// Moves the process from the host network into a new namespace and configures it.
pub(crate) fn set_up(network: &NetworkConfig) -> Result<(), SetUpError> {
    let NetworkConfig { bridge, mtu, address, prefix, gateway, .. } = network;
    let host_netlink = NetlinkSocket::open().map_err(context("failed to open a netlink socket in the host network"))?;
    let index = fs::read_to_string(format!("/sys/class/net/{bridge}/ifindex"));
    let index = index.map_err(context(&format!("bridge {bridge} not found")))?;
    let index = index
        .trim()
        .parse::<u32>()
        .map_err(io::Error::other)
        .map_err(context(&format!("failed to parse the index of bridge {bridge}")))?;

    // SAFETY: `unshare` takes only an integer, and the process is single-threaded.
    check_errno(unsafe { unshare(CLONE_NEWNET) }).map_err(context("failed to create the network namespace"))?;
    let namespace = File::open("/proc/self/ns/net").map_err(context("failed to open the network namespace"))?;
    set_sysctls(&network.sysctls).map_err(context("failed to set sysctls"))?;
    let [a, b, c, d] = address.octets();
    let veth = VethPair {
        name: HOST_VETH_NAME,
        bridge: index,
        mtu: *mtu,
        peer: &INTERFACE.to_string_lossy(),
        // Derive the MAC from the IP address, as Docker does. ARP entries for an earlier pod with
        // this address then stay valid.
        peer_mac: [2, 66, a, b, c, d],
        namespace: namespace.as_raw_fd(),
    };
    host_netlink
        .request(&netlink::create_veth(&veth))
        .map_err(context(&format!("failed to create a veth pair on bridge {bridge}")))?;

    let pod_netlink = NetlinkSocket::open().map_err(context("failed to open a netlink socket in the pod network"))?;
    // SAFETY: the name is NUL-terminated.
    let interface = unsafe { if_nametoindex(INTERFACE.as_ptr()) };
    let requests = [
        netlink::set_link_up(LOOPBACK),
        netlink::add_address(interface, *address, *prefix),
        netlink::set_link_up(interface),
        netlink::add_default_route(*gateway),
    ];
    for request in requests {
        pod_netlink
            .request(&request)
            .map_err(context(&format!("failed to configure {address}/{prefix} on the pod interface")))?;
    }
    drop_capabilities().map_err(context("failed to drop capabilities"))
}

/// Sets sysctls in the current namespace. The engine mounts `/proc/sys` read-only, so it is
/// remounted for the duration.
fn set_sysctls(sysctls: &[(String, String)]) -> io::Result<()> {
    let path = |name: &str| format!("/proc/sys/{}", name.replace('.', "/"));
    remount(c"/proc/sys", 0)?;
    for (name, value) in DEFAULT_SYSCTLS {
        match fs::write(path(name), value) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {}
            written => written?,
        }
    }
    for (name, value) in sysctls {
        fs::write(path(name), value)
            .map_err(|error| io::Error::new(error.kind(), format!("{name}={value}: {error}")))?;
    }
    remount(c"/proc/sys", MS_RDONLY)
}

fn remount(path: &CStr, flags: c_ulong) -> io::Result<()> {
    let flags = MS_REMOUNT_BIND | MS_NOSUID_NODEV_NOEXEC | flags;
    // SAFETY: the path is NUL-terminated, and a remount that only changes flags reads no other
    // pointer.
    check_errno(unsafe { mount(null(), path.as_ptr(), null(), flags, null()) })
}

/// Drops all capabilities, including the bounding set.
fn drop_capabilities() -> io::Result<()> {
    for capability in 0.. {
        // SAFETY: this `prctl` option takes only integers.
        match check_errno(unsafe { prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) }) {
            // Past the last capability that the kernel supports.
            Err(error) if error.raw_os_error() == Some(EINVAL) => break,
            dropped => dropped?,
        }
    }
    // SAFETY: the header selects version 3 and this process, and version 3 data consists of six
    // `u32` values.
    check_errno(unsafe { capset([CAPABILITY_VERSION_3, 0].as_ptr(), [0; 6].as_ptr()) })
}

/// An rtnetlink(7) socket, tied to the network namespace in which it was opened.
struct NetlinkSocket(OwnedFd);

impl NetlinkSocket {
    fn open() -> io::Result<Self> {
        // SAFETY: `socket` takes only integers.
        let socket = unsafe { socket(AF_NETLINK, SOCK_RAW_CLOEXEC, NETLINK_ROUTE) };
        check_errno(socket)?;
        // SAFETY: the descriptor was just opened and has no other owner.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(socket) }))
    }

    /// Sends a request and waits for the kernel's acknowledgement.
    fn request(&self, message: &[u8]) -> io::Result<()> {
        let (socket, mut response) = (self.0.as_raw_fd(), [0; 4096]);
        // SAFETY: each length matches its buffer.
        let length = unsafe {
            if send(socket, message.as_ptr().cast(), message.len(), 0) < 0 {
                return Err(io::Error::last_os_error());
            }
            recv(socket, response.as_mut_ptr().cast(), response.len(), 0)
        };
        let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;
        match netlink::parse_ack(&response[..length]) {
            Some(0) => Ok(()),
            Some(number) => Err(io::Error::from_raw_os_error(number)),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Converts a libc return value to a `Result`.
fn check_errno(result: c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns a function that adds the failed step to an error.
fn context(step: &str) -> impl Fn(io::Error) -> SetUpError {
    move |source| SetUpError { step: step.to_owned(), source }
}
