//! Archives that are written while the engine is sent them: a thread writes, and a request sends.
//!
//! Invariant: an archive is never held whole. Whoever writes waits for the engine, and learns when that no longer listens.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::sync::mpsc;

/// Bytes that are passed to the engine at a time.
const PIECE: usize = 256 << 10;
/// Pieces that wait for the engine.
const AHEAD: usize = 4;

/// Where an archive is written to, and what the engine is sent of it.
pub(crate) fn pipe() -> (BufWriter<Outgoing>, BoxStream<'static, io::Result<Bytes>>) {
    let (sender, receiver) = mpsc::channel(AHEAD);
    let writer = BufWriter::with_capacity(PIECE, Outgoing(sender));
    let sent = stream::unfold(receiver, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    (writer, sent.boxed())
}

/// What the engine is sent.
pub(crate) struct Outgoing(mpsc::Sender<io::Result<Bytes>>);

impl Outgoing {
    /// Breaks the request off, so that what was written does not look whole.
    pub(crate) fn break_off(&self, error: io::Error) {
        // It may be the engine that no longer listens.
        let _ = self.0.blocking_send(Err(error));
    }
}

impl Write for Outgoing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
