//! Splits one UDP port between two sockets: one for QUIC, and one for the sealed datagrams of pods.
//!
//! The kernel steers by the first two bytes, so a flood of pod traffic neither wakes Raft's thread nor
//! fills its socket buffer. Generic receive offload (GRO) may merge datagrams of both types before
//! that, and each socket therefore passes on those that belong to the other.

use std::{
    io,
    net::UdpSocket,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use tokio::sync::mpsc;

/// The start of a sealed datagram. To QUIC, it is a long header with an unassigned version.
pub(crate) const SEALED_MARK: [u8; 2] = [0xd1, 0x71];

/// Maximum number of datagrams on their way to the other socket.
const MAX_QUEUED: usize = 256;

/// Binds a second socket to the address of `quic`, and steers sealed datagrams to it.
#[cfg(target_os = "linux")]
pub(crate) fn bind_sealed_socket(quic: &UdpSocket) -> io::Result<UdpSocket> {
    use nix::{
        libc::{BPF_ABS, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, sock_filter, sock_fprog},
        sys::socket::{setsockopt, sockopt::AttachReusePortCbpf},
    };
    use socket2::SockRef;

    use super::bind;

    // The first socket was bound without this option, so a second daemon still finds the port in use.
    SockRef::from(quic).set_reuse_port(true)?;
    let sealed = bind::bind_with(quic.local_addr()?, |socket| socket.set_reuse_port(true))?;
    let instruction = |code: u32, jf, k| sock_filter { code: code as u16, jt: 0, jf, k };
    // The program returns the index of a socket, in the order in which they were bound.
    let mut program = [
        instruction(BPF_LD | BPF_H | BPF_ABS, 0, 0),
        instruction(BPF_JMP | BPF_JEQ, 1, u16::from_be_bytes(SEALED_MARK).into()),
        instruction(BPF_RET, 0, 1),
        instruction(BPF_RET, 0, 0),
    ];
    setsockopt(&sealed, AttachReusePortCbpf, &sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() })?;
    Ok(sealed)
}

/// Fails, because only Linux steers datagrams. Only a node calls this.
#[cfg(not(target_os = "linux"))]
pub(crate) fn bind_sealed_socket(_: &UdpSocket) -> io::Result<UdpSocket> {
    Err(io::ErrorKind::Unsupported.into())
}

/// One socket's end of the exchange of misdirected datagrams.
#[derive(Debug)]
pub(crate) struct Handoff {
    keeps_sealed: bool,
    outgoing: mpsc::Sender<(RecvMeta, Vec<u8>)>,
    incoming: Mutex<mpsc::Receiver<(RecvMeta, Vec<u8>)>>,
}

impl Handoff {
    /// Returns the ends for the QUIC socket and for the sealed socket.
    pub(crate) fn pair() -> (Self, Self) {
        let [(to_quic, quic), (to_sealed, sealed)] = [MAX_QUEUED; 2].map(mpsc::channel);
        (
            Self { keeps_sealed: false, outgoing: to_sealed, incoming: quic.into() },
            Self { keeps_sealed: true, outgoing: to_quic, incoming: sealed.into() },
        )
    }

    /// Moves the other socket's datagrams out of a received batch.
    pub(super) fn pass_on(&self, buffer: &mut [u8], meta: &mut RecvMeta) {
        let mut kept = 0;
        for start in (0..meta.len).step_by(meta.stride.max(1)) {
            let range = start..meta.len.min(start + meta.stride);
            let length = range.len();
            if buffer[range.clone()].starts_with(&SEALED_MARK) == self.keeps_sealed {
                if kept < start {
                    buffer.copy_within(range, kept);
                }
                kept += length;
            } else if let Err(error) = self.outgoing.try_send((*meta, buffer[range].to_vec())) {
                tracing::debug!(%error, "dropped a datagram for the port's other socket");
            }
        }
        meta.len = kept;
    }

    /// Receives a datagram from the other socket, or registers for the next one.
    pub(super) fn try_take(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Option<RecvMeta> {
        let received = self.incoming.lock().poll_recv(context);
        let Poll::Ready(Some((mut meta, datagram))) = received else { return None };
        let length = datagram.len().min(buffer.len());
        buffer[..length].copy_from_slice(&datagram[..length]);
        (meta.len, meta.stride) = (length, length);
        Some(meta)
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, io::IoSliceMut};

    use quinn::{AsyncUdpSocket as _, udp::Transmit};
    use tokio::runtime::Handle;

    use super::*;
    use crate::{
        error::PortError,
        quic::{bind, udp_socket::QuicUdpSocket},
        testing::with_timeout,
    };

    fn loopback() -> UdpSocket {
        bind::bind(([127, 0, 0, 1], 0).into()).unwrap()
    }

    #[test]
    fn kernel_steers_by_mark_and_port_stays_exclusive() {
        let quic = loopback();
        let (sealed, address) = (bind_sealed_socket(&quic).unwrap(), quic.local_addr().unwrap());
        for (socket, datagram) in [(&quic, &b"quic"[..]), (&sealed, &SEALED_MARK), (&quic, b"q")].repeat(10) {
            socket.set_read_timeout(Some(std::time::Duration::from_secs(30))).unwrap();
            loopback().send_to(datagram, address).unwrap();
            assert_eq!(socket.recv(&mut [0; 9]).unwrap(), datagram.len());
        }
        assert!(matches!(bind::bind(address), Err(PortError::InUse { .. })));
    }

    #[tokio::test]
    async fn merged_datagrams_reach_their_own_sockets() {
        let (quic, sealed) = QuicUdpSocket::with_sealed_socket(loopback(), &Handle::current()).unwrap();
        let (sender, destination) = (QuicUdpSocket::new(loopback()).unwrap(), quic.local_addr().unwrap());
        let [a, b] = SEALED_MARK;
        for contents in [&[a, b, 1, 0, 0, 2, a, b, 3, 0, 4][..], &[0, 0, 5, a, b, 6]] {
            sender
                .try_send(&Transmit { destination, ecn: None, contents, segment_size: Some(3), src_ip: None })
                .unwrap();
        }
        let receive = async |socket: &QuicUdpSocket| {
            let (mut buffer, mut meta, mut numbers) = ([0; 99], [RecvMeta::default()], Vec::new());
            while numbers.len() < 3 {
                let next = poll_fn(|context| socket.poll_recv(context, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
                with_timeout(next).await.unwrap();
                numbers.extend(buffer[..meta[0].len].chunks(meta[0].stride).filter_map(|bytes| bytes.last().copied()));
            }
            numbers.sort_unstable();
            numbers
        };
        assert_eq!(tokio::join!(receive(&quic), receive(sealed.as_ref().unwrap())), (vec![2, 4, 5], vec![1, 3, 6]));
    }
}
