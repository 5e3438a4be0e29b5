//! Blocking requests to netfilter over netlink.

use std::io;

use netlink_packet_core::{NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use nix::libc::NETLINK_NETFILTER;
use rtnetlink::sys::Socket;

pub(super) fn connect() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    Ok(socket)
}

/// Sends a request, and passes each entry of the response to `on_entry`. Returns the number of
/// entries, including those that cannot be parsed.
pub(super) fn request(
    socket: &Socket,
    family: NetfilterProtoFamily,
    message: impl Into<NetfilterMessageInner>,
    flags: u16,
    mut on_entry: impl FnMut(NetfilterMessageInner),
) -> io::Result<usize> {
    let header = NetfilterHeader::new(family, 0, 0);
    let mut message = NetlinkMessage::from(NetfilterMessage::new(header, message));
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let mut count = 0;
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let length = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?.length() as usize;
            match NetlinkMessage::<NetfilterMessage>::deserialize(rest).map(|message| message.payload) {
                Ok(NetlinkPayload::Done(_)) => return Ok(count),
                Ok(NetlinkPayload::Error(error)) => return error.code.map_or(Ok(count), |_| Err(error.to_io())),
                Ok(NetlinkPayload::InnerMessage(message)) => on_entry(message.inner),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "skipped a netfilter entry that cannot be parsed"),
            }
            count += 1;
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
