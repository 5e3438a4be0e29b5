//! Merges consecutive transmits to one peer into a single system call.
//!
//! quinn passes the kernel at most ten datagrams at once, though UDP segmentation offload takes 64 KiB.
//! Each call crosses the network stack and wakes the receiver, which dominates a bulk transfer.

use std::io;

use quinn::udp::Transmit;

/// The number of datagrams in a transmit that quinn has cut short, and that more is likely to follow.
const QUINN_SEGMENTS: usize = 10;

/// Maximum payload and number of segments of one UDP send.
const MAX_BYTES: usize = 65_507;
const MAX_SEGMENTS: usize = 64;

/// Datagrams of equal size that wait for more.
#[derive(Debug, Default)]
pub(super) struct SendBatch {
    /// The parameters of the held datagrams, without their contents.
    header: Option<Transmit<'static>>,
    contents: Vec<u8>,
}

impl SendBatch {
    /// Sends a transmit after the held datagrams, or holds it too.
    pub(super) fn push(
        &mut self,
        transmit: &Transmit<'_>,
        send: impl Fn(&Transmit<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_cut_short = transmit.segment_size.is_some_and(|size| transmit.contents.len() == QUINN_SEGMENTS * size);
        if !self.continues_with(transmit) {
            self.flush(&send)?;
            if !is_cut_short {
                return send(transmit);
            }
            let Transmit { destination, ecn, segment_size, src_ip, .. } = *transmit;
            self.header = Some(Transmit { destination, ecn, contents: &[], segment_size, src_ip });
        }
        self.contents.extend_from_slice(transmit.contents);
        if is_cut_short { Ok(()) } else { self.flush(send) }
    }

    /// Sends the held datagrams. If that fails they are lost, as on the network.
    pub(super) fn flush(&mut self, send: impl Fn(&Transmit<'_>) -> io::Result<()>) -> io::Result<()> {
        let sent = self.header.take().map_or(Ok(()), |header| send(&Transmit { contents: &self.contents, ..header }));
        self.contents.clear();
        sent
    }

    /// Returns whether no datagram is held.
    pub(super) const fn is_empty(&self) -> bool {
        self.header.is_none()
    }

    fn continues_with(&self, next: &Transmit<'_>) -> bool {
        let Some(held @ Transmit { segment_size: Some(size), .. }) = &self.header else { return false };
        (held.destination, held.ecn, held.src_ip) == (next.destination, next.ecn, next.src_ip)
            && next.segment_size.map_or(next.contents.len() <= *size, |next| next == *size)
            && self.contents.len() + next.contents.len() <= MAX_BYTES.min(MAX_SEGMENTS * size)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn merging_keeps_the_datagrams_and_their_order() {
        // The port, segment size and length of each transmit.
        let bulk = (1, Some(1400), 14_000);
        let transmits = [bulk, bulk, (1, None, 300), bulk, (2, Some(1400), 14_000), (2, Some(1200), 2000)];
        let transmits = transmits.into_iter().chain([bulk; 6]).chain([(1, None, 1401), bulk]);
        let datagrams = |transmit: &Transmit<'_>| {
            let chunks = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
            chunks.map(|chunk| (transmit.destination, chunk.to_vec())).collect::<Vec<_>>()
        };
        let (mut batch, mut expected, calls) = (SendBatch::default(), Vec::new(), RefCell::new(Vec::new()));
        let send = |transmit: &Transmit<'_>| {
            calls.borrow_mut().push(datagrams(transmit));
            Ok(())
        };
        for ((port, segment_size, length), byte) in transmits.zip(0..) {
            let (destination, contents) = (([127, 0, 0, 1], port).into(), &vec![byte; length]);
            let transmit = Transmit { destination, ecn: None, contents, segment_size, src_ip: None };
            expected.extend(datagrams(&transmit));
            batch.push(&transmit, send).unwrap();
        }
        batch.flush(send).unwrap();
        assert!(calls.borrow().concat() == expected);
        assert!(calls.borrow().iter().map(Vec::len).eq([21, 10, 10, 2, 40, 20, 1, 10]));
    }
}
