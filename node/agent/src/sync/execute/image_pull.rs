//! Sees to it that the image of a container is here, and tells so in Kubernetes' words.
//!
//! What the cluster agreed on is taken by its id, wherever it is: here, in its registry, on another node. Only what it has not agreed on
//! is taken by its name.
//!
//! Invariant: a pull that failed says what to do about it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_proto::rpc::image::{ImageName, TemplateImage};
use tokio::{
    sync::{SemaphorePermit, watch},
    time::{Instant, sleep},
};

use crate::{
    image::NO_ROOM,
    pod::runtime_spec::{PullPolicy, Wanted},
    runtime::{ContainerSpec, Fetched, Image, PodRef, RuntimeError},
    status::event::Event,
    sync::{
        backoff::go_duration,
        execute::{Failure, Hands},
    },
};

/// What to do about what registries and engines say, by a part of it.
const ADVICE: [(&str, &str); 16] = [
    ("manifest unknown", "check the name and the tag"),
    ("not found", "check the name and the tag"),
    ("no basic auth", "name a secret for the registry in `imagePullSecrets`"),
    ("unauthorized", "check the secret for the registry in `imagePullSecrets`"),
    ("denied", "check the name, and the secret for the registry in `imagePullSecrets`"),
    ("HTTP response to HTTPS", "name the registry in `insecure-registries` of this node's Docker Engine"),
    ("certificate", "put the registry's CA under /etc/docker/certs.d of this node"),
    (NO_ROOM, "make room on this node's disk"),
    ("connection refused", UNREACHABLE),
    ("no such host", UNREACHABLE),
    ("took longer", UNREACHABLE),
    ("dial tcp", UNREACHABLE),
    ("Client.Timeout", UNREACHABLE),
    ("handshake timeout", UNREACHABLE),
    ("i/o timeout", UNREACHABLE),
    ("deadline exceeded", UNREACHABLE),
];
const UNREACHABLE: &str =
    "make the registry reachable from this node, or give the cluster the image with `quorate image load`";
/// What to do about an image that was not pulled although it is here, as when it was built on this node.
const HERE: &str = "if you mean the image of that name that this node has, set `imagePullPolicy: IfNotPresent`, or give it to all nodes with \
                    `quorate image load`";

/// When it is told how far a pull is. Each such message is an event of its own, so the next one takes twice as long, up to [`SELDOM`].
const FIRST: Duration = Duration::from_secs(30);
const SELDOM: Duration = Duration::from_secs(300);

/// A container whose image is to be here.
#[derive(Clone, Copy)]
pub(crate) struct Order<'a> {
    pub(crate) pod: &'a PodRef,
    pub(crate) container: &'a ContainerSpec,
    pub(crate) wanted: &'a Wanted,
    /// Which part of the pod events are about.
    pub(crate) field: &'a str,
}

/// A pull that may go on while this is held.
struct Turn<'a> {
    /// When it began to wait.
    begun: Instant,
    permitted: Instant,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Hands {
    /// Sees to it that the image is here; returns its id.
    pub(super) async fn fetch(&self, order: Order<'_>) -> Result<String, Failure> {
        let Order { pod, container, wanted, field } = order;
        let name = &container.image;
        if let Err(error) = name.parse::<ImageName>() {
            let message =
                format!("{name:?} names no image: {error}; write it like `web:1` or `registry.example.com/team/web:1`");
            let event = Event::warning("InspectFailed", message.clone()).of(field);
            return Err(Failure::new("InvalidImageName", RuntimeError::Refused(message), event));
        }
        let image = match &wanted.agreed {
            Some(agreed) => self.get(order, agreed).await?,
            None => self.resolve(order).await?,
        };
        self.images.found(&image.id);
        if !wanted.open {
            return Ok(image.id);
        }
        let own = TemplateImage { name: name.clone(), id: image.id, source: image.source };
        let agreed = self.images.agree(pod, &container.name, own.clone()).await;
        if agreed.id == own.id {
            return Ok(own.id);
        }
        let image = self.get(order, &agreed).await?;
        self.images.found(&image.id);
        Ok(image.id)
    }

    /// Takes what the image's name means: here, or in its registry.
    async fn resolve(&self, order: Order<'_>) -> Result<Image, Failure> {
        let name = &order.container.image;
        if order.wanted.policy != PullPolicy::Always
            && let Some(image) = self.runtime.image(name).await.map_err(Failure::quiet)?
        {
            self.present(order).await;
            return Ok(image);
        }
        let turn = self.turn(order).await?;
        match self.pull(order, name).await {
            Ok(image) => {
                self.pulled(order, &image, "", &turn).await;
                Ok(image)
            }
            Err(error) => match self.last(order, &error).await? {
                Some(image) => Ok(image),
                None => {
                    let is_here = matches!(self.runtime.image(name).await, Ok(Some(_)));
                    Err(failed(order, error, is_here))
                }
            },
        }
    }

    /// What the container was made from last, if its registry does not answer: a node that comes back alone starts its pods from its own disk.
    async fn last(&self, order: Order<'_>, error: &RuntimeError) -> Result<Option<Image>, Failure> {
        let Some(id) = order.wanted.last.as_ref().filter(|_| is_unreachable(error)) else { return Ok(None) };
        let name = &order.container.image;
        // By its name it is found with its source, unless that means another one by now.
        for reference in [name, id] {
            let found = self.runtime.image(reference).await.map_err(Failure::quiet)?;
            if let Some(image) = found.filter(|image| reference == id || image.id == *id) {
                let message =
                    format!("Failed to pull image {name:?}: {error}; taking the one that the container had before");
                self.tell(order.pod, Event::warning("Failed", message).of(order.field)).await;
                self.present(order).await;
                return Ok(Some(image));
            }
        }
        Ok(None)
    }

    /// Takes what the cluster agreed on.
    async fn get(&self, order: Order<'_>, agreed: &TemplateImage) -> Result<Image, Failure> {
        // The name first: mostly it means here what was agreed on.
        // By its id it may be found where this engine has another one for it, and by its registry's digest also where this machine has.
        for reference in [&order.container.image, &agreed.id].into_iter().chain(&agreed.source) {
            let same = agreed.source.as_ref() == Some(reference) || agreed.id == *reference;
            let found = self.runtime.image(reference).await.map_err(Failure::quiet)?;
            if let Some(image) = found.filter(|image| same || image.id == agreed.id) {
                self.present(order).await;
                return Ok(image);
            }
        }
        let turn = self.turn(order).await?;
        let mut refused = None;
        if let Some(source) = &agreed.source {
            match self.pull(order, source).await {
                Ok(image) => {
                    self.pulled(order, &image, "", &turn).await;
                    return Ok(image);
                }
                Err(error) => refused = Some(error),
            }
        }
        let arrived = Arc::new(AtomicU64::new(0));
        let fetched = || Fetched { bytes: arrived.load(Ordering::Relaxed), ..Fetched::default() };
        match self.watched(order, self.images.from_peers(&agreed.id, &arrived), fetched).await {
            Ok((image, node)) => {
                let from = node.map_or_else(String::new, |node| format!(" from node {node}"));
                self.pulled(order, &image, &from, &turn).await;
                Ok(image)
            }
            Err(missing) => Err(failed(order, not_given(order, agreed, refused, &missing), false)),
        }
    }

    async fn pull(&self, order: Order<'_>, reference: &str) -> Result<Image, RuntimeError> {
        let fetched = watch::Sender::new(Fetched::default());
        let pull = self.images.pull(reference, &order.wanted.pull.credentials, &fetched);
        self.watched(order, pull, || *fetched.borrow()).await
    }

    /// Fetches an image, and tells now and then how far that is.
    async fn watched<T>(
        &self,
        order: Order<'_>,
        fetching: impl Future<Output = T>,
        fetched: impl Fn() -> Fetched,
    ) -> T {
        tokio::pin!(fetching);
        let mut pause = FIRST;
        loop {
            tokio::select! {
                done = &mut fetching => return done,
                () = sleep(pause) => {}
            }
            let message = format!("Pulling image {:?}: {}", order.container.image, so_far(fetched()));
            self.tell(order.pod, Event::normal("Pulling", message).of(order.field)).await;
            pause = (pause * 2).min(SELDOM);
        }
    }

    async fn present(&self, order: Order<'_>) {
        let message = format!("Container image {:?} already present on machine", order.container.image);
        self.tell(order.pod, Event::normal("Pulled", message).of(order.field)).await;
    }

    /// Waits until the image may be pulled, if its pod allows that.
    async fn turn(&self, order: Order<'_>) -> Result<Turn<'_>, Failure> {
        if order.wanted.policy == PullPolicy::Never {
            return Err(never(order));
        }
        self.pulling(order).await;
        let begun = Instant::now();
        let permit = self.pulls.acquire().await.ok();
        Ok(Turn { begun, permitted: Instant::now(), _permit: permit })
    }

    async fn pulling(&self, order: Order<'_>) {
        let message = format!("Pulling image {:?}", order.container.image);
        self.tell(order.pod, Event::normal("Pulling", message).of(order.field)).await;
        if !order.wanted.pull.useless.is_empty() {
            let useless = order.wanted.pull.useless.join("; ");
            let message = format!("Unable to retrieve some image pull secrets: {useless}; pulling may not succeed");
            self.tell(order.pod, Event::warning("FailedToRetrieveImagePullSecret", message)).await;
        }
    }

    async fn pulled(&self, order: Order<'_>, image: &Image, from: &str, turn: &Turn<'_>) {
        let message = format!(
            "Successfully pulled image {:?}{from} in {} ({} including waiting). Image size: {} bytes.",
            order.container.image,
            go_duration(turn.permitted.elapsed()),
            go_duration(turn.begun.elapsed()),
            image.size
        );
        self.tell(order.pod, Event::normal("Pulled", message).of(order.field)).await;
    }
}

fn so_far(Fetched { bytes, layers, here }: Fetched) -> String {
    let of_layers = if layers > 0 { format!(", {here} of {layers} layers") } else { String::new() };
    format!("{} MiB so far{of_layers}", bytes >> 20)
}

fn never(order: Order<'_>) -> Failure {
    let name = &order.container.image;
    let message = format!(
        "Container image {name:?} is not present with pull policy of Never; bring it with `quorate image load`, or allow pulls"
    );
    let event = Event::warning("ErrImageNeverPull", message.clone()).of(order.field);
    Failure::new("ErrImageNeverPull", RuntimeError::Refused(message), event)
}

/// `is_here`: this node has an image of that name.
fn failed(order: Order<'_>, error: RuntimeError, is_here: bool) -> Failure {
    let error = match error {
        // Nobody answers: that is the engine's trouble, not the image's.
        RuntimeError::Absent { .. } => error,
        error => RuntimeError::Refused(advised(&error.to_string(), &order.wanted.pull.useless, is_here)),
    };
    let event = Event::warning("Failed", format!("Failed to pull image {:?}: {error}", order.container.image));
    Failure::new("ErrImagePull", error, event.of(order.field))
}

/// Why neither the registry nor another node gave what the cluster agreed on.
fn not_given(
    order: Order<'_>,
    agreed: &TemplateImage,
    refused: Option<RuntimeError>,
    missing: &RuntimeError,
) -> RuntimeError {
    let unfit = matches!(missing, RuntimeError::Unfit { .. });
    match refused {
        // Whoever sees it run elsewhere wonders why this node does not take it from there.
        Some(refused) if unfit => RuntimeError::Refused(format!("{refused}; {missing}")),
        Some(refused) => refused,
        None => {
            let advice = if unfit {
                "keep its pods on machines that it is for, or have a registry give it for all"
            } else {
                "load it again with `quorate image load`"
            };
            let name = &order.container.image;
            RuntimeError::NotFound(format!("the cluster knows {name:?} as {}, and {missing}; {advice}", agreed.id))
        }
    }
}

/// Whether nobody answered for a registry. One that refuses has a reason, and an engine that is away is another matter.
fn is_unreachable(error: &RuntimeError) -> bool {
    let text = error.to_string();
    let is_said = ADVICE.iter().any(|(part, advice)| *advice == UNREACHABLE && text.contains(part));
    is_said && !matches!(error, RuntimeError::Absent { .. })
}

/// What went wrong, and what to do about it.
fn advised(error: &str, useless: &[String], is_here: bool) -> String {
    let advice = ADVICE.iter().find(|(part, _)| error.contains(part)).map(|(_, advice)| *advice);
    let advice = match advice {
        Some(advice) if is_here => vec![HERE.to_owned(), format!("otherwise {advice}")],
        None if is_here => vec![HERE.to_owned()],
        advice => advice.into_iter().map(str::to_owned).collect(),
    };
    let parts = [error.to_owned()].into_iter().chain(useless.iter().cloned()).chain(advice);
    parts.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pull_that_failed_says_what_to_do() {
        let unknown = "manifest for r.example/web:9 not found: manifest unknown: manifest unknown";
        assert_eq!(advised(unknown, &[], false), format!("{unknown}; check the name and the tag"));
        let denied = "Get \"https://r.example/v2/\": no basic auth credentials";
        assert_eq!(
            advised(denied, &["there is no secret `registry`".to_owned()], false),
            format!("{denied}; there is no secret `registry`; name a secret for the registry in `imagePullSecrets`")
        );
        assert_eq!(advised("something new", &[], false), "something new");
    }

    #[test]
    fn whoever_built_an_image_on_the_node_is_told_how_to_use_it() {
        let denied = "pull access denied for shop-web, repository does not exist or may require 'docker login'";
        let built = "if you mean the image of that name that this node has, set `imagePullPolicy: IfNotPresent`, or give it to all nodes \
                     with `quorate image load`";
        let secret = "check the name, and the secret for the registry in `imagePullSecrets`";
        assert_eq!(advised(denied, &[], true), format!("{denied}; {built}; otherwise {secret}"));
        assert_eq!(advised("something new", &[], true), format!("something new; {built}"));
    }

    #[test]
    fn a_registry_that_refuses_is_not_taken_for_one_that_is_out_of_reach() {
        let is_unreachable = |why: &str| is_unreachable(&RuntimeError::Refused(why.to_owned()));
        let get = "Get \"https://registry-1.docker.io/v2/\": ";
        for why in [
            "dial tcp: lookup registry-1.docker.io on 127.0.0.53:53: server misbehaving",
            "dial tcp 192.0.2.1:443: connect: network is unreachable",
            "net/http: request canceled while waiting for connection (Client.Timeout exceeded while awaiting headers)",
            "net/http: TLS handshake timeout",
            "context deadline exceeded",
        ] {
            assert!(is_unreachable(&format!("{get}{why}")), "{why}");
        }
        for why in ["unauthorized: authentication required", "manifest unknown", "no basic auth credentials"] {
            assert!(!is_unreachable(&format!("{get}{why}")), "{why}");
        }
        let (runtime, because) = ("the Docker Engine".to_owned(), "connection refused".to_owned());
        assert!(!super::is_unreachable(&RuntimeError::Absent { runtime, because, hint: String::new() }));
    }

    #[test]
    fn it_is_told_how_far_a_pull_is() {
        assert_eq!(so_far(Fetched { bytes: 412 << 20, layers: 7, here: 3 }), "412 MiB so far, 3 of 7 layers");
        assert_eq!(so_far(Fetched { bytes: 412 << 20, ..Fetched::default() }), "412 MiB so far");
    }
}
