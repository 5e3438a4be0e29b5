//! ACME client (RFC 8555) with stateless HTTP-01 challenges, and DNS-01 challenges.
//!
//! The response to an HTTP-01 challenge is its token and the account's thumbprint. Every node reads
//! the thumbprint from the account's Secret, so an order writes nothing to the store.
//!
//! Invariant: a host without DNS-01 settings passes HTTP-01 during its own order. All namespaces share
//! the account, so an authorization that the server reuses may be that of another namespace.

mod cloudflare;
mod dns;
mod dns_settings;
mod external_account;
mod forward_proxy;
mod http;
mod name_server;
#[cfg(test)]
pub(crate) mod tests;
mod tsig;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use instant_acme::{
    AccountCredentials, AuthorizationHandle, AuthorizationState, AuthorizationStatus, CertificateIdentifier,
    ChallengeStatus, ChallengeType, Identifier, Key, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use quorate_proto::limits::backoff::Backoff;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use self::dns::ChallengeRecord;
pub use self::{
    dns::DnsError,
    dns_settings::{DnsDomain, DnsSettings, DnsSettingsError, EntryError},
    external_account::{ExternalAccount, ExternalAccountError},
    forward_proxy::ProxySettings,
    http::{Client, Connector, HttpError},
    name_server::NameServerError,
};

/// The name of the account's Secret in `kube-system`.
pub const ACCOUNT_SECRET: &str = "quorate-acme-account";
/// The key of that Secret with the account's thumbprint.
pub const THUMBPRINT: &str = "thumbprint";

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));
const VALIDATION_POLLING: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for every node to load a new Ingress or account before the server validates a challenge.
const PROPAGATION_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of orders for one certificate. The server may hold several authorizations for a host.
const MAX_ORDERS: usize = 8;
const MAX_NONCE_RETRIES: usize = 3;

/// A failed exchange with the ACME server.
#[derive(Debug, Error)]
pub enum AcmeError {
    /// The server is unreachable or returned an error.
    #[error("the ACME request failed")]
    Request(#[from] instant_acme::Error),
    /// The stored account cannot be parsed.
    #[error("the Secret kube-system/{ACCOUNT_SECRET} is invalid; delete it to register a new account")]
    Credentials(#[from] serde_json::Error),
    /// The server has lost or deactivated the account.
    #[error("the ACME server does not accept the account")]
    AccountLost(#[source] instant_acme::Error),
    /// The server registers only accounts that are bound to an external one.
    #[error("the ACME server requires an external account binding; set `acme-eab-secret`")]
    ExternalAccountRequired,
    /// The server did not accept a challenge.
    #[error("the ACME server could not validate {host} ({cause}); {hint}")]
    Validation {
        /// The host.
        host: String,
        /// The server's explanation.
        cause: String,
        /// What to check.
        hint: &'static str,
    },
    /// The server did not decide on the challenges.
    #[error("the ACME server did not validate the hosts within {VALIDATION_TIMEOUT:?}")]
    ValidationTimeout,
    /// The server has authorized a host, but not through the HTTP-01 challenge of this order.
    #[error(
        "the ACME server has authorized {0} without HTTP-01; that needs its domain and this namespace in the Secret \
         that `acme-dns-secret` names"
    )]
    Unproven(String),
    /// Each order came with an earlier authorization.
    #[error("the ACME server has reused earlier authorizations in {MAX_ORDERS} orders, although they were deactivated")]
    AuthorizationsReused,
    /// The server gave up on the order without an explanation.
    #[error("the ACME server has marked the order as invalid")]
    InvalidOrder,
    /// A challenge's TXT record could not be published.
    #[error(transparent)]
    Dns(#[from] DnsError),
}

impl AcmeError {
    /// Returns whether the server reported a rate limit.
    #[must_use]
    pub fn is_rate_limit(&self) -> bool {
        matches!(self, Self::Request(error) if problem_type(error) == Some("rateLimited"))
    }
}

/// Returns the type of the problem that the server reported, without its namespace.
fn problem_type(error: &instant_acme::Error) -> Option<&str> {
    let instant_acme::Error::Api(problem) = error else { return None };
    problem.r#type.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")
}

/// The repetitions of an operation whose nonce the server has rejected.
///
/// A server may reject any nonce (RFC 8555, section 6.5), and instant-acme gives up after three in a
/// row. That says nothing about the order, so it should not cost the backoff of a failed one.
#[derive(Default)]
struct NonceRetries {
    taken: usize,
}

impl NonceRetries {
    /// Returns whether the operation that failed with `error` may start again, and counts that.
    fn take_for(&mut self, error: &instant_acme::Error) -> bool {
        if problem_type(error) != Some("badNonce") || self.taken == MAX_NONCE_RETRIES {
            return false;
        }
        self.taken += 1;
        tracing::debug!("the ACME server has rejected a nonce repeatedly; trying again");
        true
    }
}

/// A certificate to order.
#[derive(Clone, Copy)]
pub struct OrderRequest<'a> {
    /// The hosts to certify.
    pub hosts: &'a BTreeSet<String>,
    /// The DNS-01 settings of each host that has some. The other hosts use HTTP-01.
    pub dns_domains: &'a BTreeMap<String, DnsDomain>,
    /// The signing request in DER.
    pub signing_request: &'a [u8],
    /// The ARI identifier of the certificate that is being renewed.
    pub replaces: Option<&'a str>,
}

/// An authorization that the server has yet to validate.
struct PendingHost<'a> {
    authorization_url: String,
    /// `None` for HTTP-01.
    record: Option<ChallengeRecord<'a>>,
}

/// An account at an ACME server.
pub struct Account {
    inner: instant_acme::Account,
    credentials: Vec<u8>,
    client: Client,
    directory: String,
}

impl Account {
    /// Registers an account and agrees to the server's terms of service.
    ///
    /// # Errors
    /// Fails if the server is unreachable or refuses the registration.
    pub fn register<'a>(
        client: &'a Client,
        directory: &'a str,
        email: Option<&'a str>,
        external: Option<&'a ExternalAccount>,
    ) -> BoxFuture<'a, Result<Self, AcmeError>> {
        Box::pin(async move {
            let contact = email.map(|email| format!("mailto:{email}"));
            let contact = contact.as_deref();
            let new =
                NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
            let external_key = external.map(ExternalAccount::key);
            let mut retries = NonceRetries::default();
            let (inner, credentials) = loop {
                let builder = instant_acme::Account::builder_with_http(Box::new(client.clone()));
                match builder.create(&new, directory.to_owned(), external_key).await {
                    Err(error) if retries.take_for(&error) => {}
                    Err(error) if external.is_none() && problem_type(&error) == Some("externalAccountRequired") => {
                        return Err(AcmeError::ExternalAccountRequired);
                    }
                    result => break result?,
                }
            };
            let credentials = serde_json::to_vec(&credentials)?;
            Ok(Self { inner, credentials, client: client.clone(), directory: directory.to_owned() })
        })
    }

    /// Loads a registered account.
    ///
    /// # Errors
    /// Fails if the credentials are invalid or the server is unreachable.
    pub fn load<'a>(
        client: &'a Client,
        directory: &'a str,
        credentials: Vec<u8>,
    ) -> BoxFuture<'a, Result<Self, AcmeError>> {
        Box::pin(async move {
            let parsed: AccountCredentials = serde_json::from_slice(&credentials)?;
            let builder = instant_acme::Account::builder_with_http(Box::new(client.clone()));
            let inner = builder.from_credentials(parsed).await?;
            Ok(Self { inner, credentials, client: client.clone(), directory: directory.to_owned() })
        })
    }

    /// Returns the credentials for [`Self::load`].
    #[must_use]
    pub fn credentials(&self) -> &[u8] {
        &self.credentials
    }

    /// Returns the thumbprint of the account's key (RFC 7638).
    #[must_use]
    pub fn thumbprint(&self) -> &str {
        self.inner.key_thumbprint()
    }

    /// Orders a certificate. Returns the chain in PEM.
    ///
    /// # Errors
    /// Fails if the server is unreachable, refuses the order or cannot validate a host.
    pub fn order<'a>(&'a self, request: OrderRequest<'a>) -> BoxFuture<'a, Result<String, AcmeError>> {
        Box::pin(async move {
            let mut retries = NonceRetries::default();
            let mut order = loop {
                match self.finalize_new_order(request).await {
                    Err(AcmeError::Request(error)) if retries.take_for(&error) => {}
                    result => break result?,
                }
            };
            // Only the download is repeated, because another certificate would count against a rate limit.
            loop {
                match order.poll_certificate(&POLLING).await {
                    Err(error) if retries.take_for(&error) => {}
                    result => return Ok(result?),
                }
            }
        })
    }

    /// Places an order, has its hosts validated, and submits the signing request.
    async fn finalize_new_order(&self, request: OrderRequest<'_>) -> Result<Order, AcmeError> {
        let mut order = self.place_order_without_reuse(request).await?;
        let mut pending = pending_hosts(&mut order, request.dns_domains).await?;
        if pending.iter().any(|host| host.record.is_none()) {
            sleep(PROPAGATION_DELAY).await;
        }
        while !pending.is_empty() {
            let round = take_round(&mut pending);
            let result = self.validate(&mut order, &round).await;
            dns::withdraw(&self.client, &round.records).await;
            result?;
        }
        if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
            return Err(AcmeError::InvalidOrder);
        }
        order.finalize_csr(request.signing_request).await?;
        Ok(order)
    }

    /// Places an order in which each host without DNS-01 settings has yet to be validated.
    async fn place_order_without_reuse(&self, request: OrderRequest<'_>) -> Result<Order, AcmeError> {
        for _ in 0..MAX_ORDERS {
            let mut order = self.place_order(request).await?;
            // A deactivation makes the order invalid (RFC 8555, section 7.1.6).
            if deactivate_reused(&mut order, request).await? == 0 {
                return Ok(order);
            }
        }
        Err(AcmeError::AuthorizationsReused)
    }

    async fn place_order(&self, request: OrderRequest<'_>) -> Result<Order, AcmeError> {
        let identifiers: Vec<_> = request.hosts.iter().cloned().map(Identifier::Dns).collect();
        if let Some((authority, serial)) = request.replaces.and_then(|id| id.split_once('.')) {
            let replaced = CertificateIdentifier { authority_key_identifier: authority.into(), serial: serial.into() };
            match self.inner.new_order(&NewOrder::new(&identifiers).replaces(replaced)).await {
                Ok(order) => return Ok(order),
                Err(error) if problem_type(&error) == Some("rateLimited") || self.client.retry_after().is_some() => {
                    return Err(error.into());
                }
                // The server may lack ARI, or the certificate is another account's or already replaced.
                Err(error) => tracing::debug!(%error, "ordering without naming the replaced certificate"),
            }
        }
        let error = match self.inner.new_order(&NewOrder::new(&identifiers)).await {
            Ok(order) => return Ok(order),
            Err(error) => error,
        };
        let is_lost = match problem_type(&error) {
            Some("accountDoesNotExist") => true,
            // The account may be deactivated, or a rebuilt server has given its URL to another key.
            // But these types also describe faults of the order.
            Some("unauthorized" | "malformed") => !self.is_registered().await?,
            _ => false,
        };
        Err(if is_lost { AcmeError::AccountLost(error) } else { error.into() })
    }

    /// Asks the server whether the account's key still belongs to the account.
    async fn is_registered(&self) -> Result<bool, AcmeError> {
        let credentials: AccountCredentials = serde_json::from_slice(&self.credentials)?;
        let encoded_key = credentials.private_key().clone_key();
        let key = Key::from_pkcs8_der(encoded_key.clone_key())?;
        let builder = instant_acme::Account::builder_with_http(Box::new(self.client.clone()));
        match builder.from_key((key, encoded_key.into()), self.directory.clone()).await {
            Ok((found, _)) => Ok(found.id() == self.inner.id()),
            Err(error) if matches!(problem_type(&error), Some("accountDoesNotExist" | "unauthorized")) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Publishes the records of a round, and has the server validate its hosts.
    async fn validate(&self, order: &mut Order, round: &Round<'_>) -> Result<(), AcmeError> {
        dns::publish(&self.client, &round.records).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let Some(challenge_type) = round.challenge_types.get(authorization.url()) else { continue };
            let challenge = authorization.challenge(challenge_type.clone());
            let mut challenge = challenge.ok_or(instant_acme::Error::Unsupported("HTTP-01"))?;
            // The server may have reused the authorization of an order that an earlier leader began.
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let Some(challenge_type) = round.challenge_types.get(authorization.url()) else { continue };
            let result = timeout(VALIDATION_TIMEOUT, self.await_validation(&mut authorization, challenge_type)).await;
            result.unwrap_or(Err(AcmeError::ValidationTimeout))?;
        }
        Ok(())
    }

    async fn await_validation(
        &self,
        authorization: &mut AuthorizationHandle<'_>,
        challenge_type: &ChallengeType,
    ) -> Result<(), AcmeError> {
        let mut backoff = VALIDATION_POLLING;
        while authorization.refresh().await?.status == AuthorizationStatus::Pending {
            sleep(backoff.next_delay().max(self.client.retry_after().unwrap_or_default())).await;
        }
        if authorization.status == AuthorizationStatus::Valid {
            // A pending authorization can be reused too, while it validates another order's TXT record.
            let is_proven = match challenge_type {
                ChallengeType::Dns01 => true,
                _ => passed_challenge(authorization) == Some(challenge_type),
            };
            return if is_proven { Ok(()) } else { Err(AcmeError::Unproven(authorization.identifier().to_string())) };
        }
        let problem = authorization.challenges.iter().find_map(|challenge| challenge.error.as_ref());
        let cause = problem.map_or_else(|| "no reason given".to_owned(), ToString::to_string);
        let hint = match challenge_type {
            ChallengeType::Dns01 => "check the delegation of `_acme-challenge`, or raise `propagation-seconds`",
            _ => "check its DNS record and that port 80 reaches a node",
        };
        Err(AcmeError::Validation { host: authorization.identifier().to_string(), cause, hint })
    }
}

/// Deactivates the valid authorizations of the hosts without DNS-01 settings, and returns their number.
async fn deactivate_reused(order: &mut Order, request: OrderRequest<'_>) -> Result<usize, AcmeError> {
    let mut unchallenged = request.hosts.clone();
    unchallenged.retain(|host| !request.dns_domains.contains_key(host));
    let mut deactivated = 0;
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let host = authorization.identifier().to_string();
        if !unchallenged.remove(&host) || authorization.status != AuthorizationStatus::Valid {
            continue;
        }
        // The CA has granted this one outside ACME, so no challenge could restore it.
        if passed_challenge(&authorization).is_none() {
            return Err(AcmeError::Unproven(host));
        }
        authorization.deactivate().await?;
        deactivated += 1;
    }
    // The server has let the authorization of another name stand for this one, as RFC 9444 allows.
    unchallenged.pop_first().map_or(Ok(deactivated), |host| Err(AcmeError::Unproven(host)))
}

fn passed_challenge(authorization: &AuthorizationState) -> Option<&ChallengeType> {
    let passed = authorization.challenges.iter().find(|challenge| challenge.status == ChallengeStatus::Valid);
    passed.map(|challenge| &challenge.r#type)
}

async fn pending_hosts<'a>(
    order: &mut Order,
    dns_domains: &'a BTreeMap<String, DnsDomain>,
) -> Result<Vec<PendingHost<'a>>, AcmeError> {
    let mut pending = Vec::new();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let authorization_url = authorization.url().to_owned();
        let host = authorization.identifier().to_string();
        let mut record = None;
        if let Some(domain) = dns_domains.get(&host) {
            let challenge = authorization.challenge(ChallengeType::Dns01);
            let challenge = challenge.ok_or(instant_acme::Error::Unsupported("DNS-01"))?;
            record = Some(ChallengeRecord::new(domain, &host, challenge.key_authorization().dns_value()));
        }
        pending.push(PendingHost { authorization_url, record });
    }
    Ok(pending)
}

/// Challenges that are validated at the same time.
#[derive(Default)]
struct Round<'a> {
    /// By the URL of the authorization.
    challenge_types: BTreeMap<String, ChallengeType>,
    records: Vec<ChallengeRecord<'a>>,
}

/// Removes as many hosts from `pending` as their DNS providers can hold records for.
fn take_round<'a>(pending: &mut Vec<PendingHost<'a>>) -> Round<'a> {
    let mut round = Round::default();
    for host in std::mem::take(pending) {
        if host.record.as_ref().is_some_and(|record| !record.fits_beside(&round.records)) {
            pending.push(host);
            continue;
        }
        let challenge_type = if host.record.is_some() { ChallengeType::Dns01 } else { ChallengeType::Http01 };
        round.challenge_types.insert(host.authorization_url, challenge_type);
        round.records.extend(host.record);
    }
    round
}
