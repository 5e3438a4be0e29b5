//! Carries what a client and pods say to each other, whatever protocol the client speaks.
//!
//! Neither side waits for the other: what a client is slow to take holds up the pods, not what it says itself. But what it says goes in the order in
//! which it comes, so a pod that takes nothing holds up what the same client has to say to others.
//!
//! Invariant: what waits in memory is bounded: what came with one read, a frame on the way to each pod, and what fills a buffer for the client.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::BytesMut;
use futures_util::{
    Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered, SelectAll},
};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer,
        streaming::{Connect, Input, MAX_DATA, Purpose},
    },
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink, split},
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Heard, Pod, Protocol};
use crate::rest::server::Backend;

/// How many connections with pods a client may have at a time over one of its own.
const MAX_CONNECTIONS: usize = 128;

/// How much is read at once, and how much room there is for it at least.
const READ: usize = MAX_DATA;
const ROOM: usize = 4 << 10;

/// When this much waits for the client, nothing more is taken from pods.
const FULL: usize = MAX_DATA;
/// When this much does, nothing more is read from it either: it asks for more than it takes.
const FLOOD: usize = 4 * FULL;

/// How long nothing may be heard before the client is asked whether it is still there. It would not be noticed otherwise while a pod does not take
/// what it said last.
const QUIET: Duration = Duration::from_secs(30);

/// How long a client may take to go when all is said, and pods to take what it said before it went.
const GOODBYE: Duration = Duration::from_secs(10);

/// The connections with pods that a client has.
pub(crate) struct Connections {
    user: Arc<str>,
    backend: Arc<dyn Backend>,
    pod: Pod,
    /// Where what the client says goes, by the numbers that it gave the connections.
    speaking: BTreeMap<u32, mpsc::Sender<Input>>,
    answers: SelectAll<BoxStream<'static, (u32, Answer)>>,
    carried: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Connections {
    pub(crate) fn new(user: Arc<str>, backend: Arc<dyn Backend>, pod: Pod) -> Self {
        let (answers, carried) = (SelectAll::new(), FuturesUnordered::new());
        Self { user, backend, pod, speaking: BTreeMap::new(), answers, carried }
    }

    fn connect(&mut self, number: u32, purpose: Purpose) -> Result<(), Refusal> {
        let Pod { namespace, name, container } = self.pod.clone();
        let connect = Connect { namespace, pod: name, container, purpose, asked_by: None };
        if self.carried.len() >= MAX_CONNECTIONS {
            let because = format!("this client has {MAX_CONNECTIONS} connections with pods, which is the limit");
            return Err(Refusal::new(Reason::TooManyRequests, connect.undone(), because).hint("end one of them"));
        }
        let ((speaker, said), (output, answers)) = (mpsc::channel(1), mpsc::channel(1));
        self.speaking.retain(|_, speaker| !speaker.is_closed());
        self.speaking.insert(number, speaker);
        self.answers.push(received(answers).map(move |answer| (number, answer)).boxed());
        self.carried.push(self.backend.connect(&self.user, connect, received(said).map(Ok).boxed(), output));
        Ok(())
    }

    /// Carries to its end what the client said before it went. What is answered to it is not told any more.
    async fn finish(&mut self) {
        self.speaking.clear();
        loop {
            tokio::select! {
                Some(_) = self.answers.next() => {}
                Some(()) = self.carried.next() => {}
                else => return,
            }
        }
    }
}

/// Carries until the client has gone or nothing follows. `early` came with the request for this.
pub(crate) async fn carry(
    client: impl AsyncRead + AsyncWrite,
    early: &[u8],
    protocol: &mut dyn Protocol,
    mut pods: Connections,
    shutdown: &CancellationToken,
) {
    let (mut reader, mut writer) = split(client);
    let (mut from, mut to) = (BytesMut::with_capacity(READ), BytesMut::new());
    from.extend_from_slice(early);
    let (mut waiting, mut flushed) = (None, true);
    let listens = 'speaking: loop {
        while waiting.is_none() && !protocol.is_over() {
            match protocol.hear(&mut from, &mut to) {
                Ok(Some(Heard::Connect(number, purpose))) => {
                    if let Err(refusal) = pods.connect(number, purpose) {
                        protocol.tell(number, Answer::Refused(refusal), &mut to);
                    }
                }
                Ok(Some(Heard::Said(number, input))) => waiting = Some((number, input)),
                Ok(Some(Heard::Left(number))) => drop(pods.speaking.remove(&number)),
                Ok(Some(Heard::Bye)) => break 'speaking false,
                Ok(None) => break,
                Err(refusal) => {
                    tracing::debug!(user = %pods.user, because = refusal.because, "a connection with pods was ended");
                    protocol.end(refusal, &mut to);
                }
            }
        }
        if protocol.is_over() {
            break true;
        }
        from.reserve(ROOM);
        tokio::select! {
            read = reader.read_buf(&mut from), if waiting.is_none() && to.len() < FLOOD => {
                if !read.is_ok_and(|size| size > 0) {
                    break false;
                }
            }
            written = write(&mut writer, &mut to, &mut flushed), if !flushed || !to.is_empty() => {
                if written.is_err() {
                    break false;
                }
            }
            () = deliver(&pods.speaking, &mut waiting), if waiting.is_some() => {}
            Some((number, answer)) = pods.answers.next(), if to.len() < FULL => protocol.tell(number, answer, &mut to),
            Some(()) = pods.carried.next() => {}
            () = sleep(QUIET), if to.is_empty() => protocol.ping(&mut to),
            () = shutdown.cancelled() => {
                let because = "the node that carried it stops";
                let refusal = Refusal::new(Reason::Unavailable, "the connection was ended", because);
                protocol.end(refusal.hint("ask another node"), &mut to);
            }
        }
    };
    let told = async {
        writer.write_all_buf(&mut to).await?;
        writer.flush().await?;
        // Whoever closes first with something unread may take from the other what is on its way.
        drop(timeout(GOODBYE, copy(&mut reader, &mut sink())).await);
        writer.shutdown().await
    };
    // Who still listens may take its time.
    let patience = if listens { Duration::MAX } else { GOODBYE };
    drop(tokio::join!(timeout(patience, told), timeout(GOODBYE, pods.finish())));
}

fn received<T: Send + 'static>(receiver: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send + 'static {
    stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) })
}

/// Writes some of what waits, or sees to it that it leaves. Nothing is lost if this is dropped.
async fn write(writer: &mut (impl AsyncWrite + Unpin), to: &mut BytesMut, flushed: &mut bool) -> io::Result<()> {
    if to.is_empty() {
        writer.flush().await?;
        *flushed = true;
        return Ok(());
    }
    *flushed = false;
    match writer.write_buf(to).await? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        _ => Ok(()),
    }
}

/// Hands on what the client said when that connection has taken what came before. Nothing is lost if this is dropped.
async fn deliver(speaking: &BTreeMap<u32, mpsc::Sender<Input>>, waiting: &mut Option<(u32, Input)>) {
    let speaker = waiting.as_ref().and_then(|(number, _)| speaking.get(number));
    let room = match speaker {
        Some(speaker) => speaker.reserve().await.ok(),
        None => None,
    };
    // Who has ended hears nothing more.
    if let (Some((_, input)), Some(room)) = (waiting.take(), room) {
        room.send(input);
    }
}
