//! The two nftables requests that the `nft` program cannot make for the daemon.

use std::io;

use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST},
    sys::Socket,
};

use super::nfnetlink;

/// The table that keeps the hooks registered. The kernel rejects any file that names a table of another
/// process, and operators save the output of `nft list ruleset` to load it later. The trailing space is
/// lost in that output, so such a file names another table, which vanishes when `nft` exits.
const HOOK_TABLE: &[u8] = b"Quorate_nat_hooks \0";
const HOOK_CHAIN: &[u8] = b"keep\0";

const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;
const NFNL_SUBSYS_NFTABLES: u8 = 10;
const NFT_MSG_NEWTABLE: u16 = 0x0a00;
const NFT_MSG_NEWCHAIN: u16 = 0x0a03;
const NFT_MSG_NEWRULE: u16 = 0x0a06;
const NFT_MSG_GETGEN: u16 = 0x0a10;
const NFT_MSG_NEWGEN: u16 = 0x0a0f;
const NFPROTO_INET: u8 = 1;
const NFPROTO_IPV4: u8 = 2;
const NFT_TABLE_F_OWNER: u32 = 2;
const NLA_F_NESTED: u16 = 0x8000;

/// The offsets in a response of its type, of an error's code, and of a generation's number.
const TYPE_OFFSET: usize = 4;
const ERROR_OFFSET: usize = 16;
const GENERATION_OFFSET: usize = 24;

/// Keeps connection tracking and NAT active until it is dropped.
///
/// The kernel unregisters their hooks with the last chain that uses them. After `nft flush ruleset`, the
/// next packet of a connection to a Service would reach the host untranslated, and reset the connection.
/// A flush skips a table that a socket owns.
pub(crate) struct NatHooks {
    _owner: Socket,
}

impl NatHooks {
    /// Creates the table, whose only rule has no effect. Requires Linux 5.12.
    pub(crate) fn hold(with_ipv6: bool) -> io::Result<Self> {
        let family = if with_ipv6 { NFPROTO_INET } else { NFPROTO_IPV4 };
        let create = NLM_F_REQUEST | NLM_F_CREATE;
        // The attribute numbers are those of `linux/netfilter/nf_tables.h`.
        let table = [attribute(1, HOOK_TABLE), number(2, NFT_TABLE_F_OWNER)];
        let prerouting = nested(4, &[number(1, 0), number(2, 0)]);
        let chain = [attribute(1, HOOK_TABLE), attribute(3, HOOK_CHAIN), prerouting, attribute(7, b"nat\0")];
        // The rule is `ct state != 0`, which makes the table a user of connection tracking.
        let load_state = expression(b"ct\0", &[number(1, 1), number(2, 0)]);
        let compare = expression(b"cmp\0", &[number(1, 1), number(2, 1), nested(3, &[number(1, 0)])]);
        let rule = [attribute(1, HOOK_TABLE), attribute(2, HOOK_CHAIN), nested(4, &[load_state, compare])];
        let batch = [
            message(NFNL_MSG_BATCH_BEGIN, NLM_F_REQUEST, 0, &[]),
            message(NFT_MSG_NEWTABLE, create, family, &table),
            message(NFT_MSG_NEWCHAIN, create, family, &chain),
            message(NFT_MSG_NEWRULE, create | NLM_F_ACK, family, &rule),
            message(NFNL_MSG_BATCH_END, NLM_F_REQUEST, 0, &[]),
        ];
        let socket = nfnetlink::connect()?;
        // The first response is the first error, or else the acknowledgement of the rule.
        let response = exchange(&socket, &batch.concat())?;
        match i32::from_ne_bytes(field(&response, ERROR_OFFSET)?) {
            0 => Ok(Self { _owner: socket }),
            code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        }
    }
}

/// Returns the generation of the ruleset, which each transaction of any program increments.
pub(crate) fn generation() -> io::Result<u32> {
    let response = exchange(&nfnetlink::connect()?, &message(NFT_MSG_GETGEN, NLM_F_REQUEST, 0, &[]))?;
    if u16::from_ne_bytes(field(&response, TYPE_OFFSET)?) != NFT_MSG_NEWGEN {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(u32::from_be_bytes(field(&response, GENERATION_OFFSET)?))
}

fn exchange(socket: &Socket, request: &[u8]) -> io::Result<Vec<u8>> {
    // The kernel responds before `send` returns, so there is never a reason to wait.
    socket.set_nonblocking(true)?;
    socket.send(request, 0)?;
    let (response, _) = socket.recv_from_full()?;
    Ok(response)
}

fn field<const LENGTH: usize>(response: &[u8], offset: usize) -> io::Result<[u8; LENGTH]> {
    let bytes = response.get(offset..).and_then(|rest| rest.first_chunk::<LENGTH>());
    bytes.copied().ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
}

fn message(kind: u16, flags: u16, family: u8, attributes: &[Vec<u8>]) -> Vec<u8> {
    let body = attributes.concat();
    let mut bytes = u32::try_from(20 + body.len()).unwrap_or(u32::MAX).to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    // The sequence number and the port.
    bytes.extend([0_u8; 8]);
    // Only the ends of a batch need the subsystem, and the other messages ignore it.
    bytes.extend([family, 0, 0, NFNL_SUBSYS_NFTABLES]);
    bytes.extend(body);
    bytes
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = u16::try_from(4 + value.len()).unwrap_or(u16::MAX).to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend_from_slice(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &attributes.concat())
}

fn expression(name: &[u8], attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[attribute(1, name), nested(2, attributes)])
}
