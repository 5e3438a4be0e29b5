//! What users and other nodes ask about images.
//!
//! An archive comes in through any node, whose runtime takes it in; the cluster then agrees on what its names mean, and the other nodes get
//! the images from each other, by id. No registry and no second copy of the archive is needed for that.
//!
//! Invariant: a request is passed on at most once; whoever waits for something long hears of it every second.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use quorate_agent::{Agent, Peers, RuntimeError, runtime::Archive};
use quorate_apiserver::Desired as _;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{Reason, Refusal, chain},
    ids::{NodeId, RequestId},
    kv::{
        query::Read,
        txn::{Outcome, Revision, Txn},
    },
    random::Random,
    rpc::{
        Answer, Request,
        image::{ImageAnswer, ImageRequest, LoadedImage},
    },
};
use tokio::{
    io::AsyncWriteExt as _,
    sync::{OnceCell, Semaphore},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    backend::objects::Agreed,
    local::endpoint_drain,
    membership::registration,
    peer::{self, Lane, LinkError, Links, Reader, Writer},
    reconcile_loop::Snapshots,
};

mod catalog;
mod peers;
mod upload;

/// How often whoever waits is told that it goes on.
const TELL: Duration = Duration::from_secs(1);
/// How long a node may take to say which images it has.
const LOOK: Duration = Duration::from_secs(5);
/// Nodes that are given an image at the same time: more only share the same line.
const GIVEN: usize = 4;
/// How often a change is decided anew because the state had changed meanwhile.
const TRIES: u128 = 16;

/// The answers to one request.
type Answers = BoxStream<'static, Result<ImageAnswer, Refusal>>;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Images(Arc<Shared>);

/// What it is made of.
pub(crate) struct Parts {
    pub(crate) own: NodeId,
    pub(crate) name: String,
    pub(crate) agreed: Agreed,
    pub(crate) snapshots: Snapshots,
    pub(crate) links: Arc<dyn Links>,
    /// This node's agent, once it is there.
    pub(crate) agent: Arc<OnceCell<Agent>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
}

struct Shared {
    parts: Parts,
    uploads: upload::Uploads,
    given: Semaphore,
}

impl Images {
    pub(crate) fn new(parts: Parts, tasks: &TaskTracker, shutdown: &CancellationToken) -> Self {
        let uploads = upload::Uploads::new(tasks.clone(), shutdown.clone());
        Self(Arc::new(Shared { parts, uploads, given: Semaphore::new(GIVEN) }))
    }

    /// Answers a request; a `forwarded` one is about this node only.
    ///
    /// # Errors
    /// If it is refused at once.
    pub(crate) async fn answer(&self, request: ImageRequest, forwarded: bool) -> Result<Answers, Refusal> {
        let shared = Arc::clone(&self.0);
        let one = |answer| stream::once(std::future::ready(Ok(answer))).boxed();
        match request {
            ImageRequest::Upload { upload, offset, part } => {
                // Told at once that it is heard, nobody asks another node, which would not know the archive.
                let take = async move {
                    let images = shared.agent()?.images();
                    shared.uploads.take(upload, offset, part, images).await.map(ImageAnswer::Received)
                };
                Ok(working(Box::pin(take), Arc::default()))
            }
            ImageRequest::Load { request, upload, size } => {
                let load = async move { shared.load(request, upload, size).await.map(ImageAnswer::Loaded) };
                Ok(working(Box::pin(load), Arc::default()))
            }
            ImageRequest::Fetch { node, id } if node == shared.parts.name => {
                let arrived = Arc::new(AtomicU64::new(0));
                let count = Arc::clone(&arrived);
                let fetch = async move { shared.fetch(&id, &count).await.map(|()| ImageAnswer::Done) };
                Ok(working(Box::pin(fetch), arrived))
            }
            ImageRequest::Fetch { node, id } => {
                let what = format!("node {node} did not get the image {id}");
                let known = registration::id_of(&shared.parts.snapshots.borrow(), &node);
                let Some(to) = known.filter(|_| !forwarded) else {
                    return Err(Refusal::new(Reason::NotFound, what, "there is no such node")
                        .hint("`quorate get nodes` shows what there is"));
                };
                shared.pass_on(to, ImageRequest::Fetch { node, id }, what).await
            }
            ImageRequest::List if forwarded => {
                let mut images = catalog::list(&shared.parts.snapshots.borrow());
                shared.mark_own(&mut images).await?;
                Ok(one(ImageAnswer::Images(images)))
            }
            ImageRequest::List => Ok(one(ImageAnswer::Images(shared.list().await?))),
            ImageRequest::Remove { request, name } => {
                shared.change(request, |snapshot| Ok((catalog::remove(&name, snapshot)?, ()))).await?;
                Ok(one(ImageAnswer::Done))
            }
        }
    }

    /// Gives another node an image, if it may have it and it is here.
    ///
    /// # Errors
    /// If the stream broke.
    pub(crate) async fn give(&self, to: NodeId, mut writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let (id, revision): (String, Revision) = peer::receive(&mut reader, cap::CONTROL).await?;
        let (permit, found) = match self.0.given.try_acquire() {
            Ok(permit) => (Some(permit), self.0.open(to, &id, revision).await),
            // Whoever asks goes on to another node, or comes again.
            Err(_) => (None, None),
        };
        let offer = peers::Offer::of(found.as_ref());
        peer::send(&mut writer, &offer, cap::CONTROL).await?;
        if let Some(Ok(mut archive)) = found {
            while let Some(piece) = archive.next().await {
                match piece {
                    Ok(piece) => {
                        let sent = timeout(peers::STALL, writer.write_all(&piece)).await;
                        sent.unwrap_or_else(|late| Err(late.into())).map_err(LinkError::Broken)?;
                    }
                    // The stream is dropped before its end, so that nobody takes a part for the whole.
                    Err(error) => return Err(LinkError::Broken(std::io::Error::other(error))),
                }
            }
        }
        drop(permit);
        writer.shutdown().await.map_err(LinkError::Broken)
    }
}

/// For this node's agent.
#[async_trait]
impl Peers for Images {
    async fn image(&self, id: &str, except: &BTreeSet<String>) -> Result<(String, Archive), RuntimeError> {
        let Parts { own, links, snapshots, .. } = &self.0.parts;
        let snapshot = Arc::clone(&snapshots.borrow());
        peers::find(&**links, &snapshot, *own, id, except).await
    }

    async fn before_us(&self, id: &str) -> bool {
        let own = self.0.parts.own;
        let snapshot = Arc::clone(&self.0.parts.snapshots.borrow());
        let before = endpoint_drain::others(&snapshot, own).into_iter().filter(|node| *node < own);
        let held = join_all(before.map(|node| self.0.held(node))).await;
        held.iter().flatten().any(|image| image.id == id && !image.nodes.is_empty())
    }
}

impl Shared {
    fn agent(&self) -> Result<&Agent, Refusal> {
        let starting = || {
            Refusal::new(Reason::Unavailable, "the node's images were not reached", "it is still starting")
                .hint("try again")
        };
        self.parts.agent.get().ok_or_else(starting)
    }

    /// An image for another node, or why it is not given; `None` if that node may not have it, or none can be given.
    async fn open(&self, to: NodeId, id: &str, revision: Revision) -> Option<Result<Archive, RuntimeError>> {
        let snapshot = self.parts.agreed.snapshot(Read::AtLeast(revision)).await.ok()?;
        let name = registration::name_of(&snapshot, to)?;
        if !peers::may_have(&snapshot, &name, id) {
            tracing::debug!(node = %name, %id, "a node asks for an image that it has no pod for");
            return None;
        }
        Some(self.agent().ok()?.images().hand_out(id, peers::architecture(&snapshot, &name)).await)
    }

    async fn load(&self, request: RequestId, upload: RequestId, size: u64) -> Result<Vec<LoadedImage>, Refusal> {
        let packed = self.uploads.taken(upload, size).await?;
        let Parts { random, clock, name, .. } = &self.parts;
        let decide = |snapshot: &Snapshot| catalog::load(&packed, snapshot, &**random, clock.wall());
        let mut loaded = self.change(request, decide).await?;
        for image in &mut loaded {
            image.nodes.push(name.clone());
        }
        Ok(loaded)
    }

    async fn fetch(&self, id: &str, arrived: &Arc<AtomicU64>) -> Result<(), Refusal> {
        let what = || format!("node {} did not get the image {id}", self.parts.name);
        let got = self.agent()?.images().from_peers(id, arrived).await;
        got.map(drop).map_err(|error| {
            let hint = match error {
                RuntimeError::Unfit { .. } => "`--selector` names the nodes that get it",
                _ => "a pod that needs it makes the node try again",
            };
            error.refusal(what()).hint(hint)
        })
    }

    /// Decides and proposes, anew as long as the state has changed meanwhile.
    async fn change<T>(
        &self,
        request: RequestId,
        decide: impl Fn(&Snapshot) -> Result<(Txn, T), Refusal>,
    ) -> Result<T, Refusal> {
        for attempt in 0..TRIES {
            let snapshot = self.parts.agreed.snapshot(Read::Linearizable).await?;
            let (txn, done) = decide(&snapshot)?;
            if txn.writes.is_empty() {
                return Ok(done);
            }
            let id = RequestId(request.0.wrapping_add(attempt));
            if let Outcome::Applied(revision) = self.parts.agreed.propose(id, txn).await? {
                // Whoever asks this node for the image next is answered from its snapshot.
                self.parts.agreed.snapshot(Read::AtLeast(revision)).await?;
                return Ok(done);
            }
        }
        let because = format!("others changed the same images {TRIES} times meanwhile");
        Err(Refusal::new(Reason::Conflict, "nothing was changed", because).hint("try again"))
    }

    /// The images that were loaded, each with the nodes that say that they have it.
    async fn list(&self) -> Result<Vec<LoadedImage>, Refusal> {
        let snapshot = self.parts.agreed.snapshot(Read::Stale).await?;
        let mut images = catalog::list(&snapshot);
        self.mark_own(&mut images).await?;
        let others = endpoint_drain::others(&snapshot, self.parts.own);
        let held = join_all(others.into_iter().map(|node| self.held(node))).await;
        for image in held.into_iter().flatten() {
            if let Some(known) = images.iter_mut().find(|known| known.name == image.name && known.id == image.id) {
                known.nodes.extend(image.nodes);
            }
        }
        images.iter_mut().for_each(|image| image.nodes.sort());
        Ok(images)
    }

    /// The loaded images as another node sees them, with that node where it has them; none if it cannot be asked.
    async fn held(&self, node: NodeId) -> Vec<LoadedImage> {
        let what = "a node does not say which images it has".to_owned();
        let asked = async { self.pass_on(node, ImageRequest::List, what).await?.try_next().await };
        match timeout(LOOK, asked).await {
            Ok(Ok(Some(ImageAnswer::Images(images)))) => images,
            _ => Vec::new(),
        }
    }

    /// Says of each image whether it is here.
    async fn mark_own(&self, images: &mut [LoadedImage]) -> Result<(), Refusal> {
        let held = self.agent()?.images();
        for image in images {
            let has = held.has(&image.id).await.map_err(|error| error.refusal("the node's images were not listed"))?;
            image.nodes.extend(has.then(|| self.parts.name.clone()));
        }
        Ok(())
    }

    /// Asks the node that a request is about.
    async fn pass_on(&self, to: NodeId, request: ImageRequest, what: String) -> Result<Answers, Refusal> {
        let request = Request::Image(request);
        let ask = peer::begin(&*self.parts.links, to, Lane::Peer, &request);
        let refuse = |because: String| Refusal::new(Reason::Unavailable, what.clone(), because);
        let streams = match timeout(LOOK, ask).await {
            Ok(asked) => asked.map_err(|error| refuse(chain(&error)))?,
            Err(_) => return Err(refuse(format!("it does not answer within {} s", LOOK.as_secs()))),
        };
        let answers = stream::try_unfold((streams, what), |((writer, mut reader), what)| async move {
            match peer::receive::<Answer>(&mut reader, cap::API).await {
                Ok(Answer::Image(answer)) => Ok(Some((answer, ((writer, reader), what)))),
                Ok(Answer::Refused(refusal)) => Err(refusal),
                Ok(_) => Err(Refusal::new(Reason::Internal, what, "it answers what was not asked")
                    .hint("nodes may be of different versions")),
                Err(LinkError::Ended) => Ok(None),
                Err(error) => Err(Refusal::new(Reason::Unavailable, what, chain(&error))),
            }
        });
        Ok(answers.boxed())
    }
}

/// Tells that work goes on until it is done, and then what came of it.
fn working(work: BoxFuture<'static, Result<ImageAnswer, Refusal>>, arrived: Arc<AtomicU64>) -> Answers {
    let begun = stream::once(std::future::ready(Ok(ImageAnswer::Working(0))));
    let goes_on = stream::unfold(Some(work), move |work| {
        let arrived = Arc::clone(&arrived);
        async move {
            let mut work = work?;
            match timeout(TELL, &mut work).await {
                Ok(done) => Some((done, None)),
                Err(_) => Some((Ok(ImageAnswer::Working(arrived.load(Ordering::Relaxed))), Some(work))),
            }
        }
    });
    begun.chain(goes_on).boxed()
}
