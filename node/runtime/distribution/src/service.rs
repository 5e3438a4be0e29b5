//! The requests for images, and their transfers between nodes.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use quorate_agent::{Agent, ImageOffer, ImagePeers};
use quorate_apiserver::ObjectStore;
use quorate_membership::registration;
use quorate_objects::{
    image::{can_run, find_record, is_loaded},
    kinds::IMAGES,
    live_nodes::{live_hosts, live_members},
    snapshot::Snapshot,
};
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, Reader, Writer};
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::{NodeId, RequestId},
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Revision, Txn},
    },
    limits::fair_share::FairShareLimiter,
    random::Random,
    rpc::{
        Request, Response,
        image::{ImageAction, ImageName, ImageQuery, ImageRequest, ImageResponse, LoadedImage},
    },
};
use quorate_runtime::RuntimeError;
use quorate_state::snapshots::Snapshots;
use tokio::{
    sync::{OnceCell, Semaphore},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    catalog, peers,
    protocol::{self, Answer},
    upload,
};

mod resolve;
mod site_backup;

/// Interval between progress responses.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a peer to accept a request or list its images.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum concurrent outgoing transfers. More would only share the same link.
const MAX_TRANSFERS: usize = 4;
/// Timeout for the transfer of a standby copy.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum attempts of a catalog update that conflicts with concurrent writes.
const MAX_ATTEMPTS: u128 = 16;

/// The responses to one request.
type ResponseStream = BoxStream<'static, Result<ImageResponse, ApiError>>;

/// Handle to the image service. Cheap to clone.
#[derive(Clone)]
pub struct ImageService(Arc<Shared>);

/// Dependencies of the image service.
pub struct ImageServiceDeps {
    /// This node's ID.
    pub local_id: NodeId,
    /// This node's name.
    pub name: String,
    /// The store's objects.
    pub objects: Arc<dyn ObjectStore>,
    /// The latest snapshot of the objects.
    pub snapshots: Snapshots,
    /// The streams to other nodes.
    pub links: Arc<dyn PeerTransport>,
    /// The local agent, set once it has started.
    pub agent: Arc<OnceCell<Agent>>,
    /// The source of the time.
    pub clock: Arc<dyn Clock>,
    /// The source of generated names and IDs.
    pub random: Arc<dyn Random>,
}

struct Shared {
    deps: ImageServiceDeps,
    uploads: upload::Uploads,
    transfers: Semaphore,
    /// The running resolutions, by namespace.
    resolutions: FairShareLimiter<String>,
}

impl ImageService {
    /// Creates the service. Its transfers run on `tasks`.
    pub fn new(deps: ImageServiceDeps, tasks: &TaskTracker, shutdown: &CancellationToken) -> Self {
        let uploads = upload::Uploads::new(tasks.clone(), shutdown.clone());
        let resolutions = FairShareLimiter::new(resolve::MAX_RESOLUTIONS);
        Self(Arc::new(Shared { deps, uploads, transfers: Semaphore::new(MAX_TRANSFERS), resolutions }))
    }

    /// Handles a request. A `forwarded` request concerns only this node.
    ///
    /// # Errors
    /// Fails if the request is rejected before the first response.
    pub async fn handle(&self, request: ImageRequest, forwarded: bool) -> Result<ResponseStream, ApiError> {
        let shared = Arc::clone(&self.0);

        match request {
            ImageRequest::Upload { upload, offset, part } => Ok(shared.receive(upload, offset, part)),
            ImageRequest::Load { request, upload, size } => {
                let load = async move { shared.load(request, upload, size, None).await.map(ImageResponse::Loaded) };
                Ok(with_progress(Box::pin(load), Arc::default()))
            }
            ImageRequest::InNamespace { namespace, action } => Box::pin(shared.handle_in(namespace, action)).await,
            ImageRequest::Fetch { node, id } if node == shared.deps.name => {
                let arrived = Arc::new(AtomicU64::new(0));
                let count = Arc::clone(&arrived);
                let fetch = async move { shared.fetch(&id, &count).await.map(|()| ImageResponse::Done) };
                Ok(with_progress(Box::pin(fetch), arrived))
            }
            ImageRequest::Fetch { node, id } => {
                let what = format!("failed to fetch image {id} on node {node}");
                let known = registration::id_of(&shared.deps.snapshots.borrow(), &node);
                let Some(to) = known.filter(|_| !forwarded) else {
                    return Err(ApiError::new(Reason::NotFound, what, "node not found")
                        .hint("`quorate get nodes` lists the nodes"));
                };
                shared.forward(to, ImageRequest::Fetch { node, id }, what).await
            }
            ImageRequest::List if forwarded => {
                let mut images =
                    catalog::list(shared.deps.snapshots.borrow().list(&IMAGES).map(|stored| &stored.object));
                shared.mark_local(&mut images).await?;
                Ok(one(ImageResponse::Images(images)))
            }
            ImageRequest::List => Ok(one(ImageResponse::Images(shared.list(None).await?))),
            ImageRequest::Remove { request, name } => {
                shared.update_catalog(request, |snapshot| Ok((catalog::remove(&name, None, snapshot)?, ()))).await?;
                Ok(one(ImageResponse::Done))
            }
            ImageRequest::Resolve(query) => Ok(shared.stream_resolution(query, forwarded)),
        }
    }

    /// Streams an image to a peer if the peer is authorized and the image is present locally.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub async fn serve_peer(&self, to: NodeId, writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let request = protocol::read_request(&mut reader).await?;
        let Ok(_permit) = self.0.transfers.try_acquire() else {
            // The requester tries another node or retries later.
            return protocol::respond(writer, reader, Answer::Busy).await;
        };
        let answer = match self.0.offer_to_peer(to, &request.id, request.revision).await {
            Some(Ok(offer)) => Answer::Image(offer),
            Some(Err(RuntimeError::ArchitectureMismatch { image, machine })) => Answer::Unfit { image, machine },
            Some(Err(_)) | None => Answer::Nothing,
        };
        protocol::respond(writer, reader, answer).await
    }
}

/// Peer-to-peer image source for the local agent.
#[async_trait]
impl ImagePeers for ImageService {
    async fn image(&self, id: &str, except: &BTreeSet<String>) -> Result<(String, ImageOffer), RuntimeError> {
        let ImageServiceDeps { local_id, links, snapshots, .. } = &self.0.deps;
        let snapshot = Arc::clone(&snapshots.borrow());
        peers::fetch_from_peers(&**links, &snapshot, *local_id, id, except).await
    }

    async fn is_held_by_preceding_node(&self, id: &str) -> bool {
        let own = self.0.deps.local_id;
        let snapshot = Arc::clone(&self.0.deps.snapshots.borrow());
        let before = live_members(&snapshot, own).into_iter().filter(|node| *node < own);
        let held = join_all(before.map(|node| self.0.list_on_peer(node))).await;
        held.iter().flatten().any(|image| image.id == id && !image.nodes.is_empty())
    }
}

impl ImageService {
    /// Makes a node fetch an image from its peers, and waits until it has it.
    pub async fn fetch_on(&self, node: &str, id: &str) -> Result<(), ApiError> {
        let failed = |because: String| {
            ApiError::new(Reason::Timeout, format!("failed to fetch image {id} on node {node}"), because)
        };
        let request = ImageRequest::Fetch { node: node.to_owned(), id: id.to_owned() };
        let mut responses = self.handle(request, false).await?;
        let transfer = async {
            while let Some(response) = responses.try_next().await? {
                if response == ImageResponse::Done {
                    return Ok(());
                }
            }
            Err(failed("the node closed the stream early".to_owned()))
        };
        let finished = timeout(STANDBY_TIMEOUT, transfer).await;
        finished.unwrap_or_else(|_| Err(failed(format!("the transfer took over {} s", STANDBY_TIMEOUT.as_secs()))))
    }
}

impl Shared {
    /// Passes a chunk of an archive to the runtime. It is acknowledged immediately, so that the client does not fail
    /// over to another node, which would not know the upload.
    fn receive(self: Arc<Self>, upload: RequestId, offset: u64, part: Bytes) -> ResponseStream {
        let take = async move {
            let images = self.agent()?.images();
            self.uploads.write_chunk(upload, offset, part, images).await.map(ImageResponse::Received)
        };
        with_progress(Box::pin(take), Arc::default())
    }

    fn stream_resolution(self: Arc<Self>, query: ImageQuery, is_local: bool) -> ResponseStream {
        let arrived = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&arrived);
        let resolve = async move { self.resolve(&query, is_local, &count).await };
        with_progress(Box::pin(resolve), arrived)
    }

    /// Handles a request about the images of a namespace.
    async fn handle_in(self: Arc<Self>, namespace: String, action: ImageAction) -> Result<ResponseStream, ApiError> {
        match action {
            ImageAction::Upload { upload, offset, part } => Ok(self.receive(upload, offset, part)),
            ImageAction::Load { request, upload, size } => {
                let load =
                    async move { self.load(request, upload, size, Some(&namespace)).await.map(ImageResponse::Loaded) };
                Ok(with_progress(Box::pin(load), Arc::default()))
            }
            ImageAction::CountLayers(layers) => {
                let present = self.agent()?.images().count_layers(&layers).await;
                Ok(one(ImageResponse::Received(present as u64)))
            }
            ImageAction::List => Ok(one(ImageResponse::Images(self.list(Some(&namespace)).await?))),
            ImageAction::Find(names) => {
                let snapshot = self.deps.objects.snapshot(ReadConsistency::Linearizable).await?;
                let names: BTreeSet<ImageName> = names.iter().filter_map(|name| name.parse().ok()).collect();
                let records = names.iter().filter_map(|name| find_record(name, &namespace, &snapshot));
                Ok(one(ImageResponse::Images(catalog::list(records))))
            }
            ImageAction::Remove { request, name } => {
                let decide = |snapshot: &Snapshot| Ok((catalog::remove(&name, Some(&namespace), snapshot)?, ()));
                self.update_catalog(request, decide).await?;
                Ok(one(ImageResponse::Done))
            }
            ImageAction::Retain { request, name } => {
                let ImageServiceDeps { random, clock, .. } = &self.deps;
                let decide =
                    |snapshot: &Snapshot| catalog::retain(&name, &namespace, snapshot, &**random, clock.wall());
                Ok(one(ImageResponse::Loaded(self.update_catalog(request, decide).await?)))
            }
            ImageAction::ResolveOn { node, name, pull } if node == self.deps.name => {
                Ok(self.stream_resolution(ImageQuery { namespace, name, pull }, true))
            }
            ImageAction::ResolveOn { node, name, pull } => {
                let what = format!("failed to fetch image {name:.300} on node {node:.64}");
                let known = registration::id_of(&self.deps.snapshots.borrow(), &node);
                let to = known.ok_or_else(|| ApiError::new(Reason::Unavailable, what.clone(), "node not found"))?;
                self.forward(to, ImageRequest::Resolve(ImageQuery { namespace, name, pull }), what).await
            }
        }
    }

    fn agent(&self) -> Result<&Agent, ApiError> {
        let starting = || {
            ApiError::new(Reason::Unavailable, "failed to access the node's images", "the node is still starting")
                .hint("try again")
        };
        self.deps.agent.get().ok_or_else(starting)
    }

    /// Offers an image to a peer. Returns `None` if the peer is not authorized or this node
    /// cannot serve images yet.
    async fn offer_to_peer(
        &self,
        to: NodeId,
        id: &str,
        revision: Revision,
    ) -> Option<Result<ImageOffer, RuntimeError>> {
        let (id, machine) = site_backup::parse_request(id);
        let snapshot = self.deps.objects.snapshot(ReadConsistency::AtLeast(revision)).await.ok()?;
        let name = registration::name_of(&snapshot, to)?;
        if !peers::is_authorized(&snapshot, &name, id) {
            tracing::debug!(node = %name, %id, "denied image request from a node without a matching pod");
            return None;
        }
        let machine = machine.unwrap_or_else(|| peers::architecture(&snapshot, &name));
        Some(self.agent().ok()?.images().offer(id, machine).await)
    }

    async fn load(
        &self,
        request: RequestId,
        upload: RequestId,
        size: u64,
        namespace: Option<&str>,
    ) -> Result<Vec<LoadedImage>, ApiError> {
        let mut packed = self.uploads.finish(upload, size).await?;
        let images = self.agent()?.images();
        for image in &mut packed {
            // Of a multi-platform index, the containerd image store serves this machine's variant,
            // whichever one the archive lists first.
            let stored = images.architecture(&image.id).await;
            if let Some(architecture) = stored.map_err(|error| error.into_api_error(catalog::LOAD_FAILED))? {
                image.architecture = architecture;
            }
        }
        let ImageServiceDeps { random, clock, name, snapshots, .. } = &self.deps;
        let decide = |snapshot: &Snapshot| catalog::load(&packed, namespace, snapshot, &**random, clock.wall());
        let registered = self.update_catalog(request, decide).await;

        let snapshot = Arc::clone(&snapshots.borrow());
        let machines = catalog::machines(&snapshot);
        for image in packed.iter().filter(|image| !catalog::has_machine(&machines, &image.architecture)) {
            // An earlier load registered it for nodes that have left, so this may be its only copy.
            if is_loaded(&image.id, &snapshot) {
                continue;
            }
            if let Err(error) = images.discard(&image.id).await {
                tracing::warn!(id = %image.id, %error, "failed to remove an image that no node can run");
            }
        }
        let mut loaded = registered?;
        let machine = peers::architecture(&snapshot, name);
        for image in &mut loaded {
            if packed.iter().any(|packed| packed.id == image.id && can_run(machine, &packed.architecture)) {
                image.nodes.push(name.clone());
            }
        }
        Ok(loaded)
    }

    /// Fetches an image from a peer. Fails with [`Reason::Invalid`] only if this node cannot run it.
    async fn fetch(&self, id: &str, arrived: &Arc<AtomicU64>) -> Result<(), ApiError> {
        let what = format!("failed to fetch image {id} on node {}", self.deps.name);
        let machine = peers::architecture(&self.deps.snapshots.borrow(), &self.deps.name).to_owned();
        let retry_hint = "the node retries when a pod needs the image";
        // Loading an image again repairs a damaged copy.
        self.agent()?.images().suspect(id);
        let architecture = match self.agent()?.images().fetch_from_peers(id, arrived).await {
            Ok((image, _)) if can_run(&machine, &image.architecture) => return Ok(()),
            // The node that imported the archive has the image even if it cannot run it.
            Ok((image, _)) => image.architecture,
            Err(RuntimeError::ArchitectureMismatch { image, .. }) => image,
            Err(RuntimeError::Rejected(because)) => {
                return Err(ApiError::new(Reason::NotFound, what, because).hint(retry_hint));
            }
            Err(error) => return Err(error.into_api_error(what).hint(retry_hint)),
        };
        let because = format!("the image is for {architecture}, and the node is {machine}");
        Err(ApiError::new(Reason::Invalid, what, because)
            .hint("use `--selector` to choose the nodes that receive the image"))
    }

    /// Builds a transaction from the current state and proposes it, retrying on conflict.
    async fn update_catalog<T>(
        &self,
        request: RequestId,
        decide: impl Fn(&Snapshot) -> Result<(Txn, T), ApiError>,
    ) -> Result<T, ApiError> {
        for attempt in 0..MAX_ATTEMPTS {
            let snapshot = self.deps.objects.snapshot(ReadConsistency::Linearizable).await?;
            let (txn, done) = decide(&snapshot)?;
            if txn.writes.is_empty() {
                return Ok(done);
            }
            let id = RequestId(request.0.wrapping_add(attempt));
            if let Outcome::Applied(revision) = self.deps.objects.propose(id, txn).await? {
                // Wait for the local snapshot, which serves the next request for the image.
                self.deps.objects.snapshot(ReadConsistency::AtLeast(revision)).await?;
                return Ok(done);
            }
        }
        let because = format!("the same images were modified concurrently {MAX_ATTEMPTS} times");
        Err(ApiError::new(Reason::Conflict, "failed to update the image catalog", because).hint("try again"))
    }

    /// Lists the images of a namespace or of the cluster, each with the nodes that report having it.
    async fn list(&self, namespace: Option<&str>) -> Result<Vec<LoadedImage>, ApiError> {
        let snapshot = self.deps.objects.snapshot(ReadConsistency::Stale).await?;
        let mut images = catalog::list(catalog::records(namespace, &snapshot));
        self.mark_local(&mut images).await?;
        let others = live_hosts(&snapshot, self.deps.local_id);
        let held = join_all(others.into_iter().map(|node| self.list_on_peer(node))).await;
        for image in held.into_iter().flatten() {
            if let Some(known) = images.iter_mut().find(|known| known.name == image.name && known.id == image.id) {
                known.nodes.extend(image.nodes);
            }
        }
        for image in &mut images {
            image.nodes.sort();
            // A peer lists a name once for each namespace that has it.
            image.nodes.dedup();
        }
        Ok(images)
    }

    /// Lists the loaded images as `node` sees them, marking those it has. Returns an empty list if
    /// the node is unreachable.
    async fn list_on_peer(&self, node: NodeId) -> Vec<LoadedImage> {
        let what = "failed to list the images of a peer".to_owned();
        let call = async { self.forward(node, ImageRequest::List, what).await?.try_next().await };
        let Ok(Ok(Some(ImageResponse::Images(mut images)))) = timeout(PEER_TIMEOUT, call).await else {
            return Vec::new();
        };
        // A peer speaks only for itself.
        let name = registration::name_of(&self.deps.snapshots.borrow(), node);
        for image in &mut images {
            image.nodes.retain(|holder| Some(holder) == name.as_ref());
            image.nodes.truncate(1);
        }
        images
    }

    /// Adds this node to each image that is present locally.
    async fn mark_local(&self, images: &mut [LoadedImage]) -> Result<(), ApiError> {
        let held = self.agent()?.images();
        for image in images {
            let has =
                held.has(&image.id).await.map_err(|error| error.into_api_error("failed to list the node's images"))?;
            image.nodes.extend(has.then(|| self.deps.name.clone()));
        }
        Ok(())
    }

    /// Forwards a request to the node that it concerns.
    async fn forward(&self, to: NodeId, request: ImageRequest, what: String) -> Result<ResponseStream, ApiError> {
        let request = Request::Image(request);
        let begin = peer::open_request(&*self.deps.links, to, ConnectionClass::Peer, &request);
        let refuse = |because: String| ApiError::new(Reason::Unavailable, what.clone(), because);
        let streams = match timeout(PEER_TIMEOUT, begin).await {
            Ok(call) => call.map_err(|error| refuse(chain(&error)))?,
            Err(_) => return Err(refuse(format!("the node did not respond within {} s", PEER_TIMEOUT.as_secs()))),
        };
        let responses = stream::try_unfold((streams, what), |((writer, mut reader), what)| async move {
            match peer::receive::<Response>(&mut reader, cap::API).await {
                Ok(Response::Image(response)) => Ok(Some((response, ((writer, reader), what)))),
                Ok(Response::Error(api_error)) => Err(api_error),
                Ok(_) => Err(ApiError::new(Reason::Internal, what, "the node sent an unexpected response")
                    .hint("the nodes may be running different versions")),
                Err(LinkError::Ended) => Ok(None),
                Err(error) => Err(ApiError::new(Reason::Unavailable, what, chain(&error))),
            }
        });
        Ok(responses.boxed())
    }
}

fn one(response: ImageResponse) -> ResponseStream {
    stream::once(std::future::ready(Ok(response))).boxed()
}

/// Streams progress responses until `work` completes, then its result.
fn with_progress(work: BoxFuture<'static, Result<ImageResponse, ApiError>>, arrived: Arc<AtomicU64>) -> ResponseStream {
    let first = stream::once(std::future::ready(Ok(ImageResponse::Working(0))));
    let progress = stream::unfold(Some(work), move |work| {
        let arrived = Arc::clone(&arrived);
        async move {
            let mut work = work?;
            match timeout(PROGRESS_INTERVAL, &mut work).await {
                Ok(done) => Some((done, None)),
                Err(_) => Some((Ok(ImageResponse::Working(arrived.load(Ordering::Relaxed))), Some(work))),
            }
        }
    });
    first.chain(progress).boxed()
}
