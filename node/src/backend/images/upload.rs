//! Archives on their way in: each goes to the runtime as it comes, in pieces, and is nowhere kept.
//!
//! Invariant: the runtime gets each byte once and in order, however often a piece is sent.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_agent::{Images, Packed, RuntimeError};
use quorate_proto::{
    error::{Reason, Refusal},
    ids::RequestId,
    rpc::image::PIECE,
};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Archives that come in at the same time, at most.
const MOST: usize = 8;
/// Pieces that wait for the runtime: what a node keeps of an archive in memory.
const AHEAD: usize = 4;
/// An upload of which nothing came for so long is given up.
const IDLE: Duration = Duration::from_secs(60);
/// What did not happen.
const WHAT: &str = "the archive was not taken";

/// What became of an archive.
type Taken = Option<Result<Vec<Packed>, RuntimeError>>;

struct Upload {
    state: tokio::sync::Mutex<State>,
    taken: watch::Receiver<Taken>,
}

struct State {
    /// How much has come.
    at: u64,
    /// `None` once the archive has ended.
    pieces: Option<mpsc::Sender<Bytes>>,
}

/// The archives on their way to this node.
pub(super) struct Uploads {
    under_way: Mutex<BTreeMap<RequestId, Arc<Upload>>>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Uploads {
    pub(super) fn new(tasks: TaskTracker, shutdown: CancellationToken) -> Self {
        Self { under_way: Mutex::default(), tasks, shutdown }
    }

    /// Takes the next piece, none being the end, and returns where the one after it begins. One that is not the next changes nothing.
    pub(super) async fn take(&self, id: RequestId, offset: u64, piece: Bytes, images: &Images) -> Result<u64, Refusal> {
        if piece.len() > PIECE {
            let because = format!("a piece has {} bytes, the limit is {PIECE}", piece.len());
            return Err(Refusal::new(Reason::TooLarge, WHAT, because));
        }
        let upload = self.find(id, offset == 0, images)?;
        let mut state = upload.state.lock().await;
        if offset != state.at {
            return Ok(state.at);
        }
        if piece.is_empty() {
            state.pieces = None;
            return Ok(state.at);
        }
        let length = piece.len() as u64;
        let sent = match &state.pieces {
            Some(pieces) => pieces.send(piece).await.is_ok(),
            None => false,
        };
        if sent {
            state.at += length;
            return Ok(state.at);
        }
        // The runtime stopped to listen: it knows why.
        drop(state);
        let packed = finished(&upload).await?;
        Err(Refusal::new(
            Reason::Invalid,
            WHAT,
            format!("it goes on after its end, which held {} images", packed.len()),
        ))
    }

    /// What is in an archive that came whole.
    pub(super) async fn taken(&self, id: RequestId, size: u64) -> Result<Vec<Packed>, Refusal> {
        let upload = self.known().get(&id).map(Arc::clone).ok_or_else(unknown)?;
        let state = upload.state.lock().await;
        if state.at != size || state.pieces.is_some() {
            let because = format!("{} of {size} bytes have arrived", state.at);
            return Err(Refusal::new(Reason::Conflict, WHAT, because).hint("load it again"));
        }
        drop(state);
        finished(&upload).await
    }

    fn find(&self, id: RequestId, begins: bool, images: &Images) -> Result<Arc<Upload>, Refusal> {
        let mut known = self.known();
        if let Some(upload) = known.get(&id) {
            return Ok(Arc::clone(upload));
        }
        if !begins {
            return Err(unknown());
        }
        if known.len() >= MOST {
            known.retain(|_, upload| upload.taken.borrow().is_none());
        }
        if known.len() >= MOST {
            let because = format!("{MOST} others are on their way to this node");
            return Err(Refusal::new(Reason::TooManyRequests, WHAT, because).hint("wait for one, or ask another node"));
        }
        let (pieces, incoming) = mpsc::channel(AHEAD);
        let (told, taken) = watch::channel(None);
        let images = images.clone();
        let archive = stream::unfold(Some(incoming), async |incoming| {
            let mut incoming = incoming?;
            match timeout(IDLE, incoming.recv()).await {
                Ok(piece) => Some((Ok(piece?), Some(incoming))),
                Err(_) => {
                    let late = RuntimeError::Timeout { what: "the next piece".to_owned(), seconds: IDLE.as_secs() };
                    Some((Err(late), None))
                }
            }
        });
        let take = async move { _ = told.send_replace(Some(images.take_in(archive.boxed()).await)) };
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(take));
        let upload = Arc::new(Upload { state: State { at: 0, pieces: Some(pieces) }.into(), taken });
        known.insert(id, Arc::clone(&upload));
        Ok(upload)
    }

    fn known(&self) -> std::sync::MutexGuard<'_, BTreeMap<RequestId, Arc<Upload>>> {
        // Nothing in it is half done.
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn finished(upload: &Upload) -> Result<Vec<Packed>, Refusal> {
    let mut taken = upload.taken.clone();
    let taken = taken.wait_for(Option::is_some).await.ok().and_then(|taken| taken.clone());
    match taken {
        Some(Err(RuntimeError::Refused(because))) => Err(Refusal::new(Reason::Invalid, WHAT, because)),
        Some(taken) => taken.map_err(|error| error.refusal(WHAT)),
        None => Err(Refusal::new(Reason::Unavailable, WHAT, "the node is stopping").hint("load it again")),
    }
}

fn unknown() -> Refusal {
    Refusal::new(Reason::Conflict, WHAT, "this node did not get its beginning, or has given it up")
        .hint("load it again")
}
