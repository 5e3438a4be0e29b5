//! Messages to the kernel about interfaces, addresses and routes: rtnetlink(7), as bytes (pure).
//!
//! Invariant: every length that stands in a message is that of what follows it.

use std::net::Ipv4Addr;

const NLM_F_REQUEST: u16 = 0x001;
const NLM_F_ACK: u16 = 0x004;
const NLM_F_EXCL: u16 = 0x200;
const NLM_F_CREATE: u16 = 0x400;

const RTM_NEWLINK: u16 = 16;
const RTM_NEWADDR: u16 = 20;
const RTM_NEWROUTE: u16 = 24;

const AF_INET: u8 = 2;
const IFF_UP: u32 = 1;

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const VETH_INFO_PEER: u16 = 1;

const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_BROADCAST: u16 = 4;

const RTA_GATEWAY: u16 = 5;
const RT_TABLE_MAIN: u8 = 254;
const RTPROT_BOOT: u8 = 3;
const RT_SCOPE_UNIVERSE: u8 = 0;
const RTN_UNICAST: u8 = 1;

/// The length of a message's header, and of an attribute's.
const HEADER: usize = 16;
const ATTRIBUTE: usize = 4;

/// A cable from a bridge to another network namespace.
pub(crate) struct Cable<'a> {
    /// The name of the end in the bridge; the kernel puts the first free number for `%d`.
    pub(crate) name: &'a str,
    /// The index of the bridge.
    pub(crate) bridge: u32,
    /// The largest packet, of both ends.
    pub(crate) mtu: u32,
    /// The name of the other end.
    pub(crate) peer: &'a str,
    /// The other end's hardware address.
    pub(crate) hardware: [u8; 6],
    /// An open file of the other end's namespace.
    pub(crate) namespace: i32,
}

/// Lays a cable; its end in the bridge is up.
pub(crate) fn cable(cable: &Cable<'_>) -> Vec<u8> {
    let mtu = attribute(IFLA_MTU, &cable.mtu.to_ne_bytes());
    let peer = [
        link(0, 0),
        attribute(IFLA_IFNAME, &text(cable.peer)),
        attribute(IFLA_ADDRESS, &cable.hardware),
        mtu.clone(),
        attribute(IFLA_NET_NS_FD, &cable.namespace.to_ne_bytes()),
    ];
    let data = attribute(VETH_INFO_PEER, &peer.concat());
    let kind = [attribute(IFLA_INFO_KIND, b"veth"), attribute(IFLA_INFO_DATA, &data)];
    let body = [
        link(0, IFF_UP),
        attribute(IFLA_IFNAME, &text(cable.name)),
        mtu,
        attribute(IFLA_MASTER, &cable.bridge.to_ne_bytes()),
        attribute(IFLA_LINKINFO, &kind.concat()),
    ];
    message(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, &body.concat())
}

/// Brings an interface up.
pub(crate) fn up(interface: u32) -> Vec<u8> {
    message(RTM_NEWLINK, 0, &link(interface, IFF_UP))
}

/// Gives an interface an address in a network.
pub(crate) fn address(interface: u32, address: Ipv4Addr, prefix: u8) -> Vec<u8> {
    let hosts = u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
    let broadcast = Ipv4Addr::from_bits(address.to_bits() | hosts);
    let body = [
        [&[AF_INET, prefix, 0, RT_SCOPE_UNIVERSE], &interface.to_ne_bytes()[..]].concat(),
        attribute(IFA_LOCAL, &address.octets()),
        attribute(IFA_ADDRESS, &address.octets()),
        attribute(IFA_BROADCAST, &broadcast.octets()),
    ];
    message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, &body.concat())
}

/// Sends everything that has no other way to a gateway.
pub(crate) fn default_route(gateway: Ipv4Addr) -> Vec<u8> {
    let route = [AF_INET, 0, 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, RT_SCOPE_UNIVERSE, RTN_UNICAST, 0, 0, 0, 0];
    let body = [route.to_vec(), attribute(RTA_GATEWAY, &gateway.octets())];
    message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, &body.concat())
}

/// What the kernel answers to a message: 0, or the number of an error; `None` if it is no answer.
pub(crate) fn answer(bytes: &[u8]) -> Option<i32> {
    let code = bytes.get(HEADER..HEADER + 4)?;
    Some(-i32::from_ne_bytes(code.try_into().ok()?))
}

fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + body.len()).unwrap_or(u32::MAX);
    let flags = flags | NLM_F_REQUEST | NLM_F_ACK;
    // The sequence number and the sender stay 0: there is one question at a time.
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(ATTRIBUTE + value.len()).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// An interface by its index, and which flags it is to have.
fn link(interface: u32, flags: u32) -> Vec<u8> {
    [&[0; 4][..], &interface.to_ne_bytes(), &flags.to_ne_bytes(), &flags.to_ne_bytes()].concat()
}

fn text(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The attributes in a piece of a message, by kind: how the kernel reads them.
    fn attributes(mut bytes: &[u8]) -> Vec<(u16, &[u8])> {
        let mut found = Vec::new();
        while !bytes.is_empty() {
            let length = usize::from(u16::from_ne_bytes([bytes[0], bytes[1]]));
            found.push((u16::from_ne_bytes([bytes[2], bytes[3]]), &bytes[ATTRIBUTE..length]));
            bytes = &bytes[length.next_multiple_of(4)..];
        }
        found
    }

    #[test]
    fn a_cable_says_where_both_of_its_ends_are() {
        let hardware = [2, 66, 10, 214, 1, 5];
        let message = cable(&Cable { name: "q-%d", bridge: 7, mtu: 1400, peer: "eth0", hardware, namespace: 4 });
        assert_eq!(message[..4], u32::try_from(message.len()).unwrap().to_ne_bytes());
        let outer = attributes(&message[HEADER + 16..]);
        let mtu = (IFLA_MTU, &1400_u32.to_ne_bytes()[..]);
        assert_eq!(outer[..3], [(IFLA_IFNAME, &b"q-%d\0"[..]), mtu, (IFLA_MASTER, &7_u32.to_ne_bytes())]);
        let kind = attributes(outer[3].1);
        assert_eq!(kind[0], (IFLA_INFO_KIND, &b"veth"[..]));
        let peer = attributes(kind[1].1)[0].1;
        let namespace = (IFLA_NET_NS_FD, &4_i32.to_ne_bytes()[..]);
        assert_eq!(attributes(&peer[16..]), [(IFLA_IFNAME, &b"eth0\0"[..]), (IFLA_ADDRESS, &hardware), mtu, namespace]);
    }

    #[test]
    fn an_address_comes_with_the_broadcast_address_of_its_network() {
        let message = address(2, Ipv4Addr::new(10, 214, 1, 5), 23);
        assert_eq!(message[HEADER..HEADER + 4], [AF_INET, 23, 0, 0]);
        assert_eq!(attributes(&message[HEADER + 8..])[2], (IFA_BROADCAST, &[10, 214, 1, 255][..]));
    }

    #[test]
    fn a_route_leads_to_its_gateway_and_an_interface_comes_up() {
        let message = default_route(Ipv4Addr::new(10, 214, 1, 1));
        assert_eq!(attributes(&message[HEADER + 12..]), [(RTA_GATEWAY, &[10, 214, 1, 1][..])]);
        assert_eq!(up(1)[HEADER + 4..], [1_u32, IFF_UP, IFF_UP].map(u32::to_ne_bytes).concat());
    }

    #[test]
    fn an_answer_is_0_or_the_number_of_an_error() {
        let answered = |code: i32| answer(&[&[0; HEADER][..], &code.to_ne_bytes()].concat());
        assert_eq!((answered(0), answered(-17), answer(&[0; 9])), (Some(0), Some(17), None));
    }
}
