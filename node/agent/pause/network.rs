//! Makes the pod's network: a namespace of its own, and a cable from there to the pods' bridge.
//!
//! The holder is started in the network of the host, since making a namespace through the engine takes longer than all else that is
//! done for a pod. The kernel removes the namespace and the cable when the last process in it ends: there is nothing to clear up.
//!
//! Invariant: when this returns, nothing that is open leads back to the host's network, and no capability is left.

use std::{
    ffi::{CStr, c_char, c_int, c_ulong, c_void},
    fs::{self, File},
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    ptr::null,
};

use crate::netlink::{self, Cable};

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

/// The pod's interface, and the loopback's index: the first in every namespace.
const INTERFACE: &CStr = c"eth0";
const LOOPBACK: u32 = 1;
/// The cable's end in the bridge. The kernel numbers it, so that none that is being removed is ever in the way. What `quorate dev` makes
/// begins with `quorate-`, and is looked for by that.
const BRIDGE_END: &str = "quorate_%d";

/// As Docker sets them in the networks that it makes; a kernel may lack them.
const SETTINGS: [(&str, &str); 3] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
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

/// What the agent decided about a pod's network.
pub(crate) struct Network {
    /// The pods' bridge.
    bridge: String,
    /// The pod's address.
    address: Ipv4Addr,
    /// How many bits of it all pods of this node share.
    prefix: u8,
    /// Where everything else is reached.
    gateway: Ipv4Addr,
    /// Kernel settings of the namespace: `net.…=value`.
    settings: Vec<(String, String)>,
}

impl Network {
    /// From arguments: `quorate0 10.214.1.5/24 10.214.1.1 net.ipv4.tcp_syncookies=1 …`.
    pub(crate) fn parse(arguments: &[String]) -> Option<Self> {
        let [bridge, address, gateway, settings @ ..] = arguments else { return None };
        let (address, prefix) = address.split_once('/')?;
        let settings = settings.iter().map(|setting| setting.split_once('='));
        Some(Self {
            bridge: bridge.clone(),
            address: address.parse().ok()?,
            prefix: prefix.parse().ok()?,
            gateway: gateway.parse().ok()?,
            settings: settings
                .map(|pair| pair.map(|(name, value)| (name.into(), value.into())))
                .collect::<Option<_>>()?,
        })
    }
}

/// Leaves the host's network for a new one, as it is told to.
pub(crate) fn make(network: &Network) -> Result<(), String> {
    let Network { bridge, address, prefix, gateway, .. } = network;
    let outside = Netlink::open().map_err(because("no netlink socket in the host's network"))?;
    let of_bridge = |file: &str| {
        let text = fs::read_to_string(format!("/sys/class/net/{bridge}/{file}"));
        text.map_err(because(&format!("the bridge {bridge} is missing")))?
            .trim()
            .parse::<u32>()
            .map_err(|error| format!("the bridge {bridge} tells no {file}: {error}"))
    };
    let (index, mtu) = (of_bridge("ifindex")?, of_bridge("mtu")?);

    // SAFETY: it takes nothing but a number, and this is the only thread.
    done(unsafe { unshare(CLONE_NEWNET) }).map_err(because("no network namespace was made"))?;
    let namespace = File::open("/proc/self/ns/net").map_err(because("the network namespace was not opened"))?;
    set(&network.settings).map_err(because("the kernel settings were not made"))?;
    let [a, b, c, d] = address.octets();
    let cable = Cable {
        name: BRIDGE_END,
        bridge: index,
        mtu,
        peer: &INTERFACE.to_string_lossy(),
        // By its address, as Docker does: neighbours that knew an earlier pod with this address reach the new one at once.
        hardware: [2, 66, a, b, c, d],
        namespace: namespace.as_raw_fd(),
    };
    outside.ask(&netlink::cable(&cable)).map_err(because(&format!("no cable was laid to the bridge {bridge}")))?;

    let inside = Netlink::open().map_err(because("no netlink socket in the pod's network"))?;
    // SAFETY: the name ends with a zero.
    let interface = unsafe { if_nametoindex(INTERFACE.as_ptr()) };
    let steps = [
        netlink::up(LOOPBACK),
        netlink::address(interface, *address, *prefix),
        netlink::up(interface),
        netlink::default_route(*gateway),
    ];
    for step in steps {
        inside.ask(&step).map_err(because(&format!("the pod's interface did not get {address}/{prefix}")))?;
    }
    give_up_capabilities().map_err(because("the capabilities were not given up"))
}

/// Makes kernel settings. They are those of the namespace that this process is in, but the engine lets containers only read them.
fn set(settings: &[(String, String)]) -> io::Result<()> {
    let path = |name: &str| format!("/proc/sys/{}", name.replace('.', "/"));
    remount(c"/proc/sys", 0)?;
    for (name, value) in SETTINGS {
        match fs::write(path(name), value) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    for (name, value) in settings {
        fs::write(path(name), value)
            .map_err(|error| io::Error::new(error.kind(), format!("{name}={value}: {error}")))?;
    }
    remount(c"/proc/sys", MS_RDONLY)
}

fn remount(path: &CStr, flags: c_ulong) -> io::Result<()> {
    let flags = MS_REMOUNT_BIND | MS_NOSUID_NODEV_NOEXEC | flags;
    // SAFETY: the path ends with a zero; a mount that only changes its flags reads nothing else.
    done(unsafe { mount(null(), path.as_ptr(), null(), flags, null()) })
}

/// Gives up all capabilities, also those that a program it would start could have.
fn give_up_capabilities() -> io::Result<()> {
    for capability in 0.. {
        // SAFETY: it takes nothing but numbers.
        match done(unsafe { prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) }) {
            // The kernel knows no more.
            Err(error) if error.raw_os_error() == Some(EINVAL) => break,
            dropped => dropped?,
        }
    }
    // SAFETY: the version, whose data are six numbers, and this process.
    done(unsafe { capset([CAPABILITY_VERSION_3, 0].as_ptr(), [0; 6].as_ptr()) })
}

/// A socket that speaks rtnetlink(7), in the network namespace in which it was opened.
struct Netlink(OwnedFd);

impl Netlink {
    fn open() -> io::Result<Self> {
        // SAFETY: it takes nothing but numbers.
        let socket = unsafe { socket(AF_NETLINK, SOCK_RAW_CLOEXEC, NETLINK_ROUTE) };
        done(socket)?;
        // SAFETY: it was just opened, and nobody else has it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(socket) }))
    }

    /// Sends a message and waits until the kernel has done it.
    fn ask(&self, message: &[u8]) -> io::Result<()> {
        let (socket, mut answer) = (self.0.as_raw_fd(), [0; 4096]);
        // SAFETY: both buffers are as long as it says.
        let length = unsafe {
            if send(socket, message.as_ptr().cast(), message.len(), 0) < 0 {
                return Err(io::Error::last_os_error());
            }
            recv(socket, answer.as_mut_ptr().cast(), answer.len(), 0)
        };
        let length = usize::try_from(length).map_err(|_| io::Error::last_os_error())?;
        match netlink::answer(&answer[..length]) {
            Some(0) => Ok(()),
            Some(number) => Err(io::Error::from_raw_os_error(number)),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// What a call of the C library says.
fn done(answer: c_int) -> io::Result<()> {
    if answer < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn because(what: &str) -> impl Fn(io::Error) -> String {
    move |error| format!("{what}: {error}")
}
