//! A session with one repository of one server, under one login. Its methods block.
//!
//! Invariant: a login is sent only to the session's server and to the token server that it names. Of a
//! response, an error quotes only the message of a registry's error document.

use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER};
use hyper::{
    Method, StatusCode,
    header::{ACCEPT, DATE, HeaderName, HeaderValue, RANGE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use parking_lot::Mutex;
use quorate_http::proxy_environment::ProxyEnvironment;
use quorate_image::{digest::Digest, manifest::MEDIA_TYPES};
use quorate_proto::rpc::image::ImageName;
use ring::digest::SHA512;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use url::{Origin, Url};

use crate::{
    client::{Answer, Call, Client, Credential},
    error::{PullError, Refusal, RequestError},
    excerpt::excerpt,
    protocol::{Login, Request, Timeouts},
    proxy::Proxies,
    retry,
    settings::{Endpoint, Transport},
    tls::{self, Connector},
    token::{self, Challenge},
    trust::Peer,
};

/// The header with which a server declares itself a registry.
const API_VERSION: &str = "docker-distribution-api-version";
const CONTENT_DIGEST: &str = "docker-content-digest";

pub(crate) struct Session {
    client: Client,
    /// The server's `/v2/`.
    api: Url,
    /// The origin to which `/v2/` redirects, if the registry's name is an alias.
    alias_of: Option<Origin>,
    /// The repository on this server.
    repository: String,
    /// The image's registry. It is the parameter `ns` of requests to a mirror.
    pub(crate) registry: String,
    is_mirror: bool,
    /// The requested tag or digest.
    requested: String,
    login: Option<Login>,
    /// The answers to the challenges so far.
    credentials: Mutex<Vec<Credential>>,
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
            let mut session = Self {
                client: build_client(request, endpoint, transport)?,
                api: api_url(&endpoint.host, transport)?,
                alias_of: None,
                repository: endpoint.repository.clone(),
                registry: image.registry().to_owned(),
                is_mirror: endpoint.is_mirror,
                requested: tag_or_digest(image),
                login: login.cloned(),
                credentials: Mutex::default(),
                runtime: runtime.clone(),
                cancel: CancellationToken::new(),
                timeouts: request.timeouts,
            };
            session.ping()?;
            Ok(session)
        };
        match open_with(endpoint.transport) {
            Err(PullError::Manifest(RequestError::Connect { .. })) if endpoint.falls_back_to_http => {
                open_with(Transport::Http)
            }
            opened => opened,
        }
    }

    /// Asks the server how it authenticates. Some hide a private repository from a request without a login.
    fn ping(&mut self) -> Result<(), RequestError> {
        let answer = self.wait(self.client.send(Call::get(self.api.clone())))??;
        self.alias_of = Some(answer.peer.origin.clone()).filter(|origin| *origin != self.api.origin());
        // This challenge is about no repository, so its scope is at most an example.
        let challenge = bearer_challenge(&answer).map(|challenge| Challenge { scope: None, ..challenge });
        self.with_retries(|| self.answer_challenge(&answer, challenge.as_ref())).map(drop)
    }

    /// Makes the next request get a new challenge.
    pub(crate) fn forget_credentials(&self) {
        self.credentials.lock().clear();
    }

    /// Obtains the credential that a response demands. Returns whether there is one.
    fn answer_challenge(&self, answer: &Answer, bearer: Option<&Challenge>) -> Result<bool, RequestError> {
        let origin = answer.peer.origin.clone();
        let demands_login = answer.headers.contains_key(WWW_AUTHENTICATE) && origin == self.api.origin();
        let header = match (bearer, &self.login) {
            (Some(challenge), _) => header_value(&format!("Bearer {}", self.fetch_token(challenge, &answer.peer)?))?,
            (None, Some(login)) if demands_login => basic(login)?,
            (None, _) => return Ok(false),
        };
        let mut credentials = self.credentials.lock();
        credentials.retain(|credential| credential.origin != origin);
        credentials.push(Credential { origin, header });
        Ok(true)
    }

    fn fetch_token(&self, challenge: &Challenge, challenger: &Peer) -> Result<String, RequestError> {
        let mut url = Url::parse(&challenge.realm).map_err(|_| RequestError::InvalidUrl)?;
        // A realm is part of the challenger's answer, like the target of a redirect.
        if self.client.trust().may_be_private(challenger) && url.origin() != challenger.origin {
            return Err(RequestError::PrivateRedirect);
        }
        let own_scope = format!("repository:{}:pull", self.repository);
        url.query_pairs_mut().append_pair("scope", &own_scope);
        // Behind a redirect, the repository can have another name.
        if let Some(scope) = challenge.scope.as_ref().filter(|scope| **scope != own_scope) {
            url.query_pairs_mut().append_pair("scope", scope);
        }
        if let Some(service) = &challenge.service {
            url.query_pairs_mut().append_pair("service", service);
        }
        let is_registry = challenger.origin == self.api.origin() || self.alias_of.as_ref() == Some(&challenger.origin);
        let login = self.login.as_ref().filter(|_| is_registry);
        let mut call = Call { named_by: Some(challenger.clone()), ..Call::get(url) };
        if let Some(login) = login {
            call.credentials.push(Credential { origin: call.url.origin(), header: basic(login)? });
        }
        let mut answer = self.wait(self.client.send(call))??;
        if answer.status != StatusCode::OK {
            let refusal = self.read_refusal(&mut answer)?;
            return Err(match answer.status.as_u16() {
                408 | 500.. => RequestError::TokenServer(refusal),
                429 => RequestError::RateLimited(refusal),
                _ => RequestError::TokenRefused { has_login: login.is_some(), reason: refusal.to_string() },
            });
        }
        let token = token::read_token(&self.wait(answer.read_document())??);
        // The token goes only to the challenger, so its own token reveals nothing to another server.
        if self.client.trust().may_be_private(&answer.peer) && answer.peer.origin != challenger.origin {
            return token.filter(|token| token::is_registry_token(token)).ok_or(RequestError::PrivateToken);
        }
        token.ok_or_else(invalid_token)
    }

    /// Returns the digest of the requested manifest. Registries do not count a `HEAD` as a pull.
    pub(crate) fn manifest_digest(&self) -> Result<Digest, RequestError> {
        let call = Call { method: Method::HEAD, ..self.manifest_call(&self.requested)? };
        let answer = self.with_retries(|| self.exchange(call.clone()))?;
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
        let mut answer = self.with_retries(|| self.send(self.manifest_call(&reference)?))?;
        let manifest = self.wait(answer.read_document())??;
        if !matches_reference(&manifest, &reference) {
            return Err(RequestError::Unexpected(format!("a manifest that does not have the digest {reference}")));
        }
        Ok(manifest)
    }

    /// Requests a blob from `offset` on. The server may send all of it instead. The `urls` of a
    /// descriptor are never used.
    pub(crate) fn blob(&self, digest: Digest, offset: u64) -> Result<Answer, RequestError> {
        let mut call = self.call(&format!("blobs/{digest}"));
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

    /// Pauses, unless the session is cancelled.
    pub(crate) fn sleep(&self, duration: Duration) -> Result<(), RequestError> {
        // A timer can be created only within the runtime.
        self.wait(async { tokio::time::sleep(duration).await })
    }

    /// Repeats a request while its failure is temporary. A mirror gets no retry, because other servers remain.
    fn with_retries<T>(&self, request: impl Fn() -> Result<T, RequestError>) -> Result<T, RequestError> {
        let mut retries = 0;
        loop {
            let error = match request() {
                Err(error) if error.is_temporary() && !self.is_mirror => error,
                result => return result,
            };
            let Some(delay) = retry::delay(retries, self.timeouts.retry, &error) else {
                return Err(error);
            };
            self.sleep(delay)?;
            retries += 1;
        }
    }

    /// Makes all current and later calls fail.
    pub(crate) fn cancel(&self) {
        self.cancel.cancel();
    }

    fn manifest_call(&self, reference: &str) -> Result<Call, RequestError> {
        let mut call = self.call(&format!("manifests/{reference}"));
        set_header(&mut call, ACCEPT, &MEDIA_TYPES.join(", "))?;
        Ok(call)
    }

    /// Prepares the request for a path in the repository.
    fn call(&self, path: &str) -> Call {
        let mut url = self.api.clone();
        url.set_path(&format!("/v2/{}/{path}", self.repository));
        url.set_query(self.is_mirror.then(|| format!("ns={}", self.registry)).as_deref());
        Call::get(url)
    }

    /// Sends a request, and once more if it gets a challenge that can be answered.
    fn exchange(&self, mut call: Call) -> Result<Answer, RequestError> {
        call.credentials = self.credentials.lock().clone();
        let answer = self.wait(self.client.send(call.clone()))??;
        if answer.status != StatusCode::UNAUTHORIZED {
            return Ok(answer);
        }
        let bearer = bearer_challenge(&answer);
        // A login that was rejected stays so, and repeating it could lock the account.
        let has_sent = call.credentials.iter().any(|credential| credential.origin == answer.peer.origin);
        if (has_sent && bearer.is_none()) || !self.answer_challenge(&answer, bearer.as_ref())? {
            return Ok(answer);
        }
        call.credentials = self.credentials.lock().clone();
        self.wait(self.client.send(call))?
    }

    /// Sends a request, and turns a response without content into an error.
    fn send(&self, call: Call) -> Result<Answer, RequestError> {
        let mut answer = self.exchange(call)?;
        match answer.status {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(answer),
            StatusCode::UNAUTHORIZED => Err(self.explain_unauthorized()),
            _ => Err(self.read_refusal(&mut answer)?.into()),
        }
    }

    fn explain_unauthorized(&self) -> RequestError {
        let is_token = |credential: &Credential| credential.header.as_bytes().starts_with(b"Bearer ");
        match &self.login {
            // A server with tokens answers like this to a valid login that lacks access.
            _ if self.credentials.lock().iter().any(is_token) => RequestError::Denied,
            Some(login) => RequestError::LoginRejected(excerpt(&login.username)),
            None => RequestError::LoginMissing,
        }
    }

    fn read_refusal(&self, answer: &mut Answer) -> Result<Refusal, RequestError> {
        let body = self.wait(answer.read_document())??;
        let mut refusal = Refusal::parse(answer.status.as_u16(), &body, answer.headers.contains_key(API_VERSION));
        refusal.retry_after =
            answer.header(RETRY_AFTER).and_then(|value| retry::parse_retry_after(value, answer.header(DATE)));
        Ok(refusal)
    }
}

fn bearer_challenge(answer: &Answer) -> Option<Challenge> {
    answer.headers.get_all(WWW_AUTHENTICATE).iter().find_map(|header| Challenge::parse(header.to_str().ok()?))
}

fn basic(Login { username, password }: &Login) -> Result<HeaderValue, RequestError> {
    header_value(&format!("Basic {}", BASE64.encode(format!("{username}:{password}").as_bytes())))
}

fn set_header(call: &mut Call, name: HeaderName, value: &str) -> Result<(), RequestError> {
    call.headers.insert(name, header_value(value)?);
    Ok(())
}

/// Only a token can have characters that a header cannot.
fn header_value(value: &str) -> Result<HeaderValue, RequestError> {
    HeaderValue::from_str(value).map_err(|_| invalid_token())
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
    let host = if host == "docker.io" { "registry-1.docker.io" } else { host };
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
    let proxies = Proxies::new(ProxyEnvironment::from_process())?;
    Ok(Client::new(tls, proxies, request.timeouts, endpoint.is_unrestricted))
}
