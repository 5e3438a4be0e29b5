//! Bytes on their way between what waits for the cluster and what reads or writes files, which would hold everything up.
//!
//! Invariant: no more than a few pieces are on their way: whoever is faster waits.

use std::io;

use bytes::Bytes;
use quorate_proto::rpc::streaming::MAX_DATA;
use tokio::sync::mpsc;

/// How many pieces may be on their way.
const AHEAD: usize = 4;

/// A way for pieces.
pub(crate) fn way() -> (mpsc::Sender<Bytes>, mpsc::Receiver<Bytes>) {
    mpsc::channel(AHEAD)
}

/// The bytes that arrive, for whoever reads them on a thread of its own.
pub(crate) struct Arriving {
    receiver: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Arriving {
    pub(crate) const fn new(receiver: mpsc::Receiver<Bytes>) -> Self {
        Self { receiver, piece: Bytes::new() }
    }
}

impl io::Read for Arriving {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            self.piece = self.receiver.blocking_recv().unwrap_or_default();
        }
        let count = buffer.len().min(self.piece.len());
        buffer[..count].copy_from_slice(&self.piece.split_to(count));
        Ok(count)
    }
}

/// Sends what is written on a thread of its own.
pub(crate) struct Leaving(pub(crate) mpsc::Sender<Bytes>);

impl io::Write for Leaving {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(MAX_DATA);
        let sent = self.0.blocking_send(Bytes::copy_from_slice(&bytes[..count]));
        sent.map(|()| count).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
