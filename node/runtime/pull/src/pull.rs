//! One pull: it tries the mirrors and then the registry, each login and then none, and names the image.

use std::io::Read as _;

use quorate_image::{
    config::ImageConfig,
    digest::Digest,
    document::{DocumentError, MAX_INDEX_DEPTH},
    manifest::{Content, Descriptor, Document},
    platform::Platform,
    store::{Image, Lease, Store, StoreError},
};
use quorate_proto::rpc::image::ImageName;
use quorate_tar::layer::Limits;
use tokio::runtime::{self, Handle};

use crate::{
    download::Download,
    error::PullError,
    layers::{self, Description, Tracker},
    protocol::{Cause, Failure, Login, Request},
    registry::Session,
    settings::{Endpoint, Settings},
    tls,
};

/// Pulls an image, and returns its repository digest.
pub(crate) fn pull(
    request: &Request,
    tracker: &Tracker,
    on_mirror_failure: &dyn Fn(String),
) -> Result<String, Failure> {
    let name: ImageName = request.reference.parse().map_err(PullError::from)?;
    let settings = Settings::load(&request.registries).map_err(PullError::from)?;
    tls::check_roots().map_err(PullError::from)?;
    let machine = Platform::linux(&request.architecture);
    let store = Store::open(&request.store, machine, Limits::default()).map_err(PullError::from)?;
    // One lease for all servers, so that the blobs from a mirror that fails are not fetched again.
    let lease = store.lease().map_err(PullError::from)?;
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(PullError::Start)?;

    let pull = Pull { request, name: &name, store: &store, lease: &lease, runtime: runtime.handle(), tracker };
    let result = pull.try_servers(&settings, on_mirror_failure);
    // Dropping the runtime would wait for a name lookup that has already timed out.
    runtime.shutdown_background();
    result
}

struct Pull<'a> {
    request: &'a Request,
    name: &'a ImageName,
    store: &'a Store,
    lease: &'a Lease<'a>,
    runtime: &'a Handle,
    tracker: &'a Tracker,
}

impl Pull<'_> {
    fn try_servers(&self, settings: &Settings, on_mirror_failure: &dyn Fn(String)) -> Result<String, Failure> {
        let mut mirror_failures = String::new();
        for mirror in settings.mirrors(self.name) {
            // The pod's logins belong to the registry, and never go to a mirror.
            let failure = match self.try_logins(&mirror, &[]) {
                Ok(source) => return Ok(source),
                Err(error) => Failure::from(error),
            };
            if matches!(failure.cause, Cause::DiskFull | Cause::Store) {
                return Err(failure);
            }
            let message = format!("mirror {}: {failure}", mirror.host);
            mirror_failures.push_str(&format!("; {message}"));
            on_mirror_failure(message);
        }
        let origin = settings.origin(self.name);
        self.try_logins(&origin, &self.request.logins).map_err(|error| {
            let Failure { cause, message } = error.into();
            Failure { cause, message: format!("registry {}: {message}{mirror_failures}", origin.host) }
        })
    }

    /// Tries the pod's logins, the node's, and then anonymous access. The first refusal is the most
    /// telling one.
    fn try_logins(&self, endpoint: &Endpoint, of_pod: &[Login]) -> Result<String, PullError> {
        // Lazy, so that a credential provider runs only if it is needed.
        let of_node =
            endpoint.login.iter().flat_map(|source| match source.logins(&endpoint.host, &endpoint.repository) {
                Ok(logins) => logins.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(PullError::Login(error))],
            });
        let mut first_refusal = None;
        for login in of_pod.iter().cloned().map(Ok).chain(of_node) {
            match login.and_then(|login| self.try_login(endpoint, Some(&login))) {
                Err(error) if error.depends_on_login() => first_refusal = first_refusal.or(Some(error)),
                result => return result,
            }
        }
        match self.try_login(endpoint, None) {
            Err(error) if error.depends_on_login() => Err(first_refusal.unwrap_or(error)),
            result => result,
        }
    }

    fn try_login(&self, endpoint: &Endpoint, login: Option<&Login>) -> Result<String, PullError> {
        let session = Session::open(self.runtime, self.request, self.name, endpoint, login)?;
        let name = self.name.to_string();
        if let Some(local) = self.lease.pin_image(&name)? {
            // The server is still asked, because it decides whether this login may have the image.
            let source = self.repository_digest(session.manifest_digest()?);
            if local.names.contains(&source) {
                return Ok(source);
            }
        }
        let requested = Document::parse(session.manifest(None)?)?;
        let source = self.repository_digest(requested.digest);
        let description = self.describe(&session, requested)?;
        let image = layers::transfer(&session, self.lease, &description, self.tracker)?;
        // The tag comes last, so that an image that it names always has its source.
        self.add_name(&image, &source)?;
        if name != source {
            self.add_name(&image, &name)?;
        }
        Ok(source)
    }

    /// Follows indexes to the manifest for this machine, and fetches its config.
    fn describe(&self, session: &Session, requested: Document) -> Result<Description, PullError> {
        let mut documents = Vec::new();
        let mut document = requested;
        let manifest = loop {
            let entry = match &document.content {
                Content::Manifest(manifest) => break (**manifest).clone(),
                Content::Index(_) if documents.len() == MAX_INDEX_DEPTH => return Err(DocumentError::TooDeep.into()),
                Content::Index(index) => index.select(self.store.machine())?.digest,
            };
            documents.push(document);
            document = Document::parse(session.manifest(Some(entry))?)?;
        };
        documents.push(document);
        let config = fetch_config(session, &manifest.config)?;
        Ok(Description { manifest, config, documents })
    }

    fn repository_digest(&self, digest: Digest) -> String {
        format!("{}/{}@{digest}", self.name.registry(), self.name.repository())
    }

    fn add_name(&self, image: &Image, name: &str) -> Result<(), StoreError> {
        if image.names.iter().any(|existing| existing == name) { Ok(()) } else { self.store.tag(name, image.id) }
    }
}

/// The manifest's parser has limited the config's size.
fn fetch_config(session: &Session, blob: &Descriptor) -> Result<ImageConfig, PullError> {
    let mut raw = Vec::new();
    let mut download = Download::new(session, blob, 0, &|_| {});
    let read = download.read_to_end(&mut raw);
    download.finish()?;
    read.map_err(StoreError::Receive)?;
    if Digest::of(&raw) != blob.digest {
        return Err(PullError::DigestMismatch(blob.digest));
    }
    Ok(ImageConfig::parse(raw)?)
}
