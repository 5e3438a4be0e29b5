//! The kernel's connection tracking table. Everything here blocks.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use netlink_packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
pub(crate) use netlink_packet_netfilter::conntrack::Protocol;
use netlink_packet_netfilter::{
    NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Tuple},
};
use quorate_fs::if_exists;
use rtnetlink::sys::Socket;

use super::nfnetlink::{connect, request};

/// The attributes of a source translation, from `linux/netfilter/nfnetlink_conntrack.h`.
const CTA_NAT_SRC: u16 = 6;
const CTA_NAT_V4_MINIP: u16 = 1;

/// The lifetime of a new entry in seconds, until its first packet sets that of its protocol.
const INITIAL_TIMEOUT: u32 = 30;

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) protocol: Protocol,
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

/// A connection. Its directions mirror each other unless it is translated.
pub(crate) struct Entry {
    pub(crate) original: Flow,
    pub(crate) reply: Flow,
}

/// A netlink socket for the table.
pub(crate) struct Conntrack(Socket);

impl Conntrack {
    pub(crate) fn open() -> io::Result<Self> {
        connect().map(Self)
    }

    /// Returns the connection that has `flow` as either of its directions.
    pub(crate) fn find(&self, flow: Flow) -> io::Result<Option<Entry>> {
        let get = ConntrackMessage::Get(vec![ConntrackAttribute::CtaTupleOrig(flow.to_tuple())]);
        let mut found = None;
        if_exists(request(&self.0, flow.family(), get, NLM_F_ACK, |message| found = Entry::parse(message)))?;
        Ok(found)
    }

    /// Removes a connection, unless it has expired.
    pub(crate) fn remove(&self, flow: Flow) -> io::Result<()> {
        let delete = ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(flow.to_tuple())]);
        if_exists(request(&self.0, flow.family(), delete, NLM_F_ACK, drop)).map(drop)
    }

    /// Adds a connection whose source is translated to `source`. It keeps its port if that is free.
    pub(crate) fn add_translated(&self, flow: Flow, source: Ipv4Addr) -> io::Result<()> {
        let address = DefaultNla::new(CTA_NAT_V4_MINIP, source.octets().to_vec());
        let mut translation = vec![0; address.buffer_len()];
        address.emit(&mut translation);
        let new = ConntrackMessage::New(vec![
            ConntrackAttribute::CtaTupleOrig(flow.to_tuple()),
            ConntrackAttribute::CtaTupleReply(flow.reversed().to_tuple()),
            ConntrackAttribute::CtaTimeout(INITIAL_TIMEOUT),
            ConntrackAttribute::Other(DefaultNla::new(CTA_NAT_SRC | NLA_F_NESTED, translation)),
        ]);
        request(&self.0, flow.family(), new, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL, drop).map(drop)
    }
}

/// Removes the UDP flows for which `is_stale` holds. It receives the address that the client sent
/// to, and the address that the kernel delivers to.
///
/// The kernel translates a flow once, at its first packet. A UDP client that keeps sending would
/// therefore stay pinned to an endpoint that no longer exists.
pub(crate) fn remove_udp_flows(is_stale: impl Fn(SocketAddr, SocketAddr) -> bool) -> io::Result<()> {
    let table = Conntrack::open()?;
    let mut stale = Vec::new();
    request(&table.0, NetfilterProtoFamily::Unspec, ConntrackMessage::Get(Vec::new()), NLM_F_DUMP, |message| {
        if let Some(Entry { original, reply }) = Entry::parse(message)
            && original.protocol == Protocol::Udp
            && is_stale(original.destination, reply.source)
        {
            stale.push(original);
        }
    })?;
    stale.into_iter().try_for_each(|flow| table.remove(flow))
}

impl Entry {
    fn parse(message: NetfilterMessageInner) -> Option<Self> {
        let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = message else { return None };
        let (mut original, mut reply) = (None, None);
        for attribute in attributes {
            match attribute {
                ConntrackAttribute::CtaTupleOrig(tuple) => original = Flow::from_tuple(&tuple),
                ConntrackAttribute::CtaTupleReply(tuple) => reply = Flow::from_tuple(&tuple),
                _ => {}
            }
        }
        Some(Self { original: original?, reply: reply? })
    }
}

impl Flow {
    pub(crate) const fn reversed(self) -> Self {
        Self { protocol: self.protocol, source: self.destination, destination: self.source }
    }

    const fn family(self) -> NetfilterProtoFamily {
        match self.source.ip() {
            IpAddr::V4(_) => NetfilterProtoFamily::IPv4,
            IpAddr::V6(_) => NetfilterProtoFamily::IPv6,
        }
    }

    fn to_tuple(self) -> Vec<Tuple> {
        let Self { protocol, source, destination } = self;
        vec![
            Tuple::Ip(vec![IPTuple::SourceAddress(source.ip()), IPTuple::DestinationAddress(destination.ip())]),
            Tuple::Proto(vec![
                ProtoTuple::Protocol(protocol),
                ProtoTuple::SourcePort(source.port()),
                ProtoTuple::DestinationPort(destination.port()),
            ]),
        ]
    }

    fn from_tuple(tuple: &[Tuple]) -> Option<Self> {
        let [mut source, mut destination] = [SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)); 2];
        let mut protocol = None;
        for part in tuple {
            match part {
                Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                    IPTuple::SourceAddress(address) => source.set_ip(*address),
                    IPTuple::DestinationAddress(address) => destination.set_ip(*address),
                    _ => {}
                }),
                Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                    ProtoTuple::Protocol(number) => protocol = Some(*number),
                    ProtoTuple::SourcePort(port) => source.set_port(*port),
                    ProtoTuple::DestinationPort(port) => destination.set_port(*port),
                    _ => {}
                }),
                _ => {}
            }
        }
        Some(Self { protocol: protocol?, source, destination })
    }
}
