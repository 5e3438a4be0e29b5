//! A session with one repository of one server, under one login. Its methods block.
//!
//! Invariant: a login is sent only to the session's server and to the token server that it names. Of a
//! response, an error quotes only the message of a registry's error document.

use std::env;

use data_encoding::{BASE64, HEXLOWER};
use hyper::{
    Method, StatusCode,
    header::{ACCEPT, AUTHORIZATION, HeaderName, HeaderValue, RANGE, WWW_AUTHENTICATE},
};
use parking_lot::Mutex;
use quorate_image::{digest::Digest, manifest::MEDIA_TYPES};
use quorate_proto::rpc::image::ImageName;
use ring::digest::SHA512;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use url::Url;

use crate::{
    client::{Answer, Call, Client},
    error::{PullError, Refusal, RequestError},
    excerpt::excerpt,
    protocol::{Login, Request, Timeouts},
    proxy::Proxies,
    settings::{Endpoint, Transport},
    tls::{self, Connector},
    token::{self, Challenge},
    trust::Peer,
};

/// The header with which a server declares itself a registry.
const API_VERSION: &str = "docker-distribution-api-version";
const CONTENT_DIGEST: &str = "docker-content-digest";

/// What the session's requests prove their access with.
#[derive(Clone)]
enum Credential {
    None,
    Login,
    Token(String),
}

pub(crate) struct Session {
    client: Client,
    /// The server's `/v2/`.
    api: Url,
    /// The repository on this server.
    repository: String,
    /// The image's registry, if the server is a mirror. A mirror of several tells them apart by it.
    mirrored: Option<String>,
    /// The requested tag or digest.
    requested: String,
    login: Option<Login>,
    credential: Mutex<Credential>,
    runtime: Handle,
    cancel: CancellationToken,
    pub(crate) timeouts: Timeouts,
}

impl Session {
    /// Connects and authenticates.
    pub(crate) fn open(
        runtime: &Handle,
        request: &Request,
        image: &ImageName,
        endpoint: &Endpoint,
        login: Option<&Login>,
    ) -> Result<Self, PullError> {
        let open_with = |transport| -> Result<Self, PullError> {
            let session = Self {
                client: build_client(request, endpoint, transport)?,
                api: api_url(&endpoint.host, transport)?,
                repository: endpoint.repository.clone(),
                mirrored: endpoint.is_mirror.then(|| image.registry().to_owned()),
                requested: tag_or_digest(image),
                login: login.cloned(),
                credential: Mutex::new(Credential::None),
                runtime: runtime.clone(),
                cancel: CancellationToken::new(),
                timeouts: request.timeouts,
            };
            session.authenticate()?;
            Ok(session)
        };
        match open_with(endpoint.transport) {
            Err(PullError::Manifest(RequestError::Connect { .. })) if endpoint.falls_back_to_http => {
                open_with(Transport::Http)
            }
            opened => opened,
        }
    }

    /// Asks the server how it authenticates, and obtains a new token if it uses them.
    pub(crate) fn authenticate(&self) -> Result<(), RequestError> {
        let answer = self.wait(self.client.send(Call::get(self.api.clone())))??;
        let headers = answer.headers.get_all(WWW_AUTHENTICATE);
        let challenge = headers.iter().find_map(|header| Challenge::parse(header.to_str().ok()?));
        let credential = match challenge {
            Some(challenge) => Credential::Token(self.fetch_token(&challenge, answer.peer)?),
            None if answer.headers.contains_key(WWW_AUTHENTICATE) => Credential::Login,
            None => Credential::None,
        };
        *self.credential.lock() = credential;
        Ok(())
    }

    fn fetch_token(&self, challenge: &Challenge, challenger: Peer) -> Result<String, RequestError> {
        let mut url = Url::parse(&challenge.realm).map_err(|_| RequestError::InvalidUrl)?;
        // A realm is part of the challenger's answer, like the target of a redirect.
        if self.client.trust().may_be_private(&challenger) && url.origin() != challenger.origin {
            return Err(RequestError::PrivateRedirect);
        }
        url.query_pairs_mut().append_pair("scope", &format!("repository:{}:pull", self.repository));
        if let Some(service) = &challenge.service {
            url.query_pairs_mut().append_pair("service", service);
        }
        let mut call = Call { named_by: Some(challenger), ..Call::get(url) };
        self.authorize(&mut call, &Credential::Login)?;

        let mut answer = self.wait(self.client.send(call))??;
        if answer.status != StatusCode::OK {
            let reason = self.read_refusal(&mut answer)?.to_string();
            return Err(RequestError::TokenRefused { has_login: self.login.is_some(), reason });
        }
        let token = token::read_token(&self.wait(answer.read_document())??);
        if self.client.trust().may_be_private(&answer.peer) {
            return token.filter(|token| token::is_registry_token(token)).ok_or(RequestError::PrivateToken);
        }
        token.ok_or_else(invalid_token)
    }

    /// Returns the digest of the requested manifest. Registries do not count a `HEAD` as a pull.
    pub(crate) fn manifest_digest(&self) -> Result<Digest, RequestError> {
        let call = Call { method: Method::HEAD, ..self.manifest_call(&self.requested)? };
        let answer = self.wait(self.client.send(call))??;
        let declared = answer.header(CONTENT_DIGEST).and_then(|digest| digest.parse().ok());
        match declared.filter(|_| answer.status == StatusCode::OK) {
            Some(digest) => Ok(digest),
            // Only a body explains an error.
            None => Ok(Digest::of(&self.manifest(None)?)),
        }
    }

    /// Fetches the requested manifest, or the one with `digest`. A digest is verified.
    pub(crate) fn manifest(&self, digest: Option<Digest>) -> Result<Vec<u8>, RequestError> {
        let reference = digest.map_or_else(|| self.requested.clone(), |digest| digest.to_string());
        let mut answer = self.send(self.manifest_call(&reference)?)?;
        let manifest = self.wait(answer.read_document())??;
        if !matches_reference(&manifest, &reference) {
            return Err(RequestError::Unexpected(format!("a manifest that does not have the digest {reference}")));
        }
        Ok(manifest)
    }

    /// Requests a blob from `offset` on. The server may send all of it instead. The `urls` of a
    /// descriptor are never used.
    pub(crate) fn blob(&self, digest: Digest, offset: u64) -> Result<Answer, RequestError> {
        let mut call = self.call(&format!("blobs/{digest}"))?;
        // Caches tend to pass on a request that has a range.
        if offset > 0 {
            set_header(&mut call, RANGE, &format!("bytes={offset}-"))?;
        }
        self.send(call)
    }

    /// Waits for a future, unless the session is cancelled.
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> Result<T, RequestError> {
        self.runtime.block_on(self.cancel.run_until_cancelled(future)).ok_or(RequestError::Cancelled)
    }

    /// Makes all current and later calls fail.
    pub(crate) fn cancel(&self) {
        self.cancel.cancel();
    }

    fn manifest_call(&self, reference: &str) -> Result<Call, RequestError> {
        let mut call = self.call(&format!("manifests/{reference}"))?;
        set_header(&mut call, ACCEPT, &MEDIA_TYPES.join(", "))?;
        Ok(call)
    }

    /// Prepares the request for a path in the repository.
    fn call(&self, path: &str) -> Result<Call, RequestError> {
        let mut url = self.api.clone();
        url.set_path(&format!("/v2/{}/{path}", self.repository));
        url.set_query(self.mirrored.as_ref().map(|registry| format!("ns={registry}")).as_deref());
        let mut call = Call::get(url);
        let credential = self.credential.lock().clone();
        self.authorize(&mut call, &credential)?;
        Ok(call)
    }

    fn authorize(&self, call: &mut Call, credential: &Credential) -> Result<(), RequestError> {
        let authorization = match (credential, &self.login) {
            (Credential::Token(token), _) => format!("Bearer {token}"),
            (Credential::Login, Some(Login { username, password })) => {
                format!("Basic {}", BASE64.encode(format!("{username}:{password}").as_bytes()))
            }
            (Credential::Login, None) | (Credential::None, _) => return Ok(()),
        };
        set_header(call, AUTHORIZATION, &authorization)
    }

    /// Sends a request, and turns a response without content into an error.
    fn send(&self, call: Call) -> Result<Answer, RequestError> {
        let mut answer = self.wait(self.client.send(call))??;
        match answer.status {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(answer),
            StatusCode::UNAUTHORIZED => Err(self.explain_unauthorized()),
            _ => Err(self.read_refusal(&mut answer)?.into()),
        }
    }

    fn explain_unauthorized(&self) -> RequestError {
        match (&*self.credential.lock(), &self.login) {
            // A server with tokens answers like this to a valid login that lacks access.
            (Credential::Token(_), _) => RequestError::Denied,
            (_, Some(login)) => RequestError::LoginRejected(excerpt(&login.username)),
            (_, None) => RequestError::LoginMissing,
        }
    }

    fn read_refusal(&self, answer: &mut Answer) -> Result<Refusal, RequestError> {
        let body = self.wait(answer.read_document())??;
        Ok(Refusal::parse(answer.status.as_u16(), &body, answer.headers.contains_key(API_VERSION)))
    }
}

/// Only a token can have characters that a header cannot.
fn set_header(call: &mut Call, name: HeaderName, value: &str) -> Result<(), RequestError> {
    call.headers.insert(name, HeaderValue::from_str(value).map_err(|_| invalid_token())?);
    Ok(())
}

fn invalid_token() -> RequestError {
    RequestError::Unexpected("an invalid token".to_owned())
}

/// Returns whether a manifest has the digest in `reference`. Any manifest matches a tag.
fn matches_reference(manifest: &[u8], reference: &str) -> bool {
    match reference.split_once(':') {
        None => true,
        Some(("sha512", digits)) => HEXLOWER.encode(ring::digest::digest(&SHA512, manifest).as_ref()) == digits,
        Some(_) => Digest::of(manifest).to_string() == reference,
    }
}

fn tag_or_digest(image: &ImageName) -> String {
    match image.digest() {
        Some(digest) => digest.to_owned(),
        // A name without a digest always ends with its tag.
        None => image.to_string().rsplit(':').next().unwrap_or_default().to_owned(),
    }
}

fn api_url(host: &str, transport: Transport) -> Result<Url, RequestError> {
    let scheme = if transport == Transport::Http { "http" } else { "https" };
    // The default registry has its API under another name.
    let host = if host == "docker.io" { "index.docker.io" } else { host };
    Url::parse(&format!("{scheme}://{host}/v2/")).map_err(|_| RequestError::InvalidUrl)
}

fn build_client(request: &Request, endpoint: &Endpoint, transport: Transport) -> Result<Client, PullError> {
    let tls = match transport {
        Transport::Https => {
            let mut roots = tls::read_directory(&request.certificates.join(&endpoint.host))?;
            if let Some(ca_file) = &endpoint.ca_file {
                roots.extend(tls::read_file(ca_file)?);
            }
            Connector::verifying(roots)?
        }
        Transport::UnverifiedHttps => Connector::accepting_any()?,
        // The token server and the targets of redirects can still use HTTPS.
        Transport::Http => Connector::verifying(Vec::new())?,
    };
    let proxies = Proxies::read(|name| env::var(name).ok())?;
    Ok(Client::new(tls, proxies, request.timeouts, endpoint.is_unrestricted))
}
