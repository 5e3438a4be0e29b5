//! Issuance of one certificate, and the Secrets of the two issuers in `kube-system`.

use std::{collections::BTreeMap, io, sync::Arc};

use async_trait::async_trait;
use data_encoding::BASE64;
use quorate_http::proxy_environment::ProxyEnvironment;
use quorate_ingress::{
    Io,
    acme::{
        ACCOUNT_SECRET, Account, AcmeError, Client, Connector, DnsSettings, DnsSettingsError, ExternalAccount,
        ExternalAccountError, OrderRequest, ProxySettings, THUMBPRINT,
    },
    certificates::CertificateRequest,
};
use quorate_mesh::{IdentityError, WebCertificate, connect_outbound, normalize_pem};
use quorate_objects::{
    kinds::{NAMESPACES, SECRETS},
    object::{Object, ObjectError},
    secret::secret_value,
    settings::NAMESPACE,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, rfc3339},
    kv::{key::KeyError, txn::Txn},
};
use quorate_routing::{ingress::Issuer, network_settings::NetworkSettings};
use serde_json::{Map, json};
use thiserror::Error;
use tokio::net::TcpStream;

use super::plan::without_covered;
use crate::{
    certificate_secret::{AUTHORITY_SECRET, ISSUED_BY, SecretRefusal, TLS_TYPE},
    tasks::{LeaderTasks, RETRY_DELAY, tenant_writes::TenantWriteError},
};

/// The key of the account's Secret with its credentials.
const CREDENTIALS: &str = "account.json";
/// A write is retried, because a discarded ACME certificate still counts against rate limits.
pub(super) const WRITE_ATTEMPTS: usize = 5;

/// A failure to issue or store a certificate.
#[derive(Debug, Error)]
pub(super) enum IssueError {
    #[error(transparent)]
    Acme(#[from] AcmeError),
    #[error(transparent)]
    DnsSettings(#[from] DnsSettingsError),
    #[error(transparent)]
    ExternalAccount(#[from] ExternalAccountError),
    #[error("the new certificate is not valid now, or not for these hosts; check the clocks of the cluster and the CA")]
    DueAtOnce,
    #[error("failed to generate a key or signing request")]
    Generate(#[from] IdentityError),
    #[error("the Secret {NAMESPACE}/{AUTHORITY_SECRET} cannot sign; delete it to generate a new CA")]
    Authority(#[source] IdentityError),
    #[error(transparent)]
    Refused(#[from] SecretRefusal),
    #[error("the namespace {0} is missing or terminating")]
    Namespace(String),
    #[error("the Secret's name is invalid; correct `secretName`")]
    Name(#[from] KeyError),
    #[error("the Secret is invalid")]
    Object(#[from] ObjectError),
    #[error("the store did not accept the Secret {0}; check `quorate status`")]
    Write(String),
}

/// Returns the value of [`ISSUED_BY`] for new certificates. A certificate with another is reissued.
pub(super) fn issuer_id(snapshot: &Snapshot, issuer: Issuer) -> String {
    match issuer {
        Issuer::Acme => format!("acme {}", NetworkSettings::read(snapshot).acme_directory),
        Issuer::ClusterCa => {
            let authority = snapshot.find(&SECRETS, Some(NAMESPACE), AUTHORITY_SECRET);
            let certificate = authority.and_then(|stored| secret_value(&stored.object, "tls.crt"));
            format!("cluster-ca {:08x}", crc32fast::hash(&certificate.unwrap_or_default()))
        }
    }
}

/// Returns the settings whose correction ends the backoff of failed attempts. A Secret is represented
/// by its revision, because users can read a digest of the result.
pub(super) fn settings_id(snapshot: &Snapshot, issuer: Issuer) -> String {
    let revision = |name: &str| snapshot.find(&SECRETS, Some(NAMESPACE), name).map(|stored| stored.modified.0);
    if issuer == Issuer::ClusterCa {
        return json!([revision(AUTHORITY_SECRET)]).to_string();
    }
    let settings = NetworkSettings::read(snapshot);
    let inputs = json!([
        settings.acme_directory,
        settings.acme_email,
        settings.acme_ca,
        settings.acme_proxy,
        settings.ingress_http_port,
        settings.acme_eab_secret.as_deref().map(revision),
        settings.acme_dns_secret.as_deref().map(revision),
    ]);
    inputs.to_string()
}

/// Returns a client for the ACME server.
pub(super) fn acme_client(leader: &LeaderTasks, settings: &NetworkSettings) -> Client {
    let connector = Arc::new(VerifiedConnector { clock: Arc::clone(&leader.clock) });
    let proxy = ProxySettings {
        configured: settings.acme_proxy.clone(),
        environment: ProxyEnvironment::from_process(),
        snapshot: Snapshot::clone(&leader.objects.latest()),
    };
    Client::new(connector, normalize_pem(settings.acme_ca.as_bytes()), proxy, Arc::clone(&leader.clock))
}

/// A certificate that has been obtained for a Secret.
pub(super) struct IssuedCertificate {
    pub certificate: WebCertificate,
    /// The root, if the issuer is the cluster's Ingress CA.
    authority: Option<String>,
    /// The value of [`ISSUED_BY`].
    pub issuer_id: String,
}

/// Obtains a certificate.
pub(super) async fn issue(
    leader: &LeaderTasks,
    issuer: Issuer,
    request: &CertificateRequest,
    replaces: Option<&str>,
    client: &Client,
) -> Result<IssuedCertificate, IssueError> {
    // This precedes the order, which counts against rate limits.
    require_namespace(&leader.objects.latest(), &request.namespace)?;
    match issuer {
        Issuer::Acme => {
            let issuer_id = issuer_id(&leader.objects.latest(), issuer);
            let certificate = Box::pin(order(leader, request, replaces, client)).await?;
            Ok(IssuedCertificate { certificate, authority: None, issuer_id })
        }
        Issuer::ClusterCa => {
            let authority = authority(leader).await?;
            let issued = authority.issue(&request.hosts, leader.clock.wall(), &*leader.random);
            let certificate = issued.map_err(IssueError::Authority)?;
            let issuer_id = issuer_id(&leader.objects.latest(), issuer);
            Ok(IssuedCertificate { certificate, authority: Some(authority.chain), issuer_id })
        }
    }
}

/// Stores a certificate in the requested Secret.
pub(super) async fn store(
    leader: &LeaderTasks,
    request: &CertificateRequest,
    issued: &IssuedCertificate,
) -> Result<(), IssueError> {
    let IssuedCertificate { certificate, authority, issuer_id } = issued;
    let mut data = vec![("tls.crt", certificate.chain.as_bytes()), ("tls.key", certificate.key.as_bytes())];
    data.extend(authority.as_ref().map(|authority| ("ca.crt", authority.as_bytes())));
    write_secret(leader, (&request.namespace, &request.secret), TLS_TYPE, issuer_id, &data).await
}

/// Orders a certificate from the ACME server, with a new account if the server has lost the stored one.
async fn order(
    leader: &LeaderTasks,
    request: &CertificateRequest,
    replaces: Option<&str>,
    client: &Client,
) -> Result<WebCertificate, IssueError> {
    let snapshot = leader.objects.latest();
    let settings = NetworkSettings::read(&snapshot);
    let dns_settings = DnsSettings::read(&snapshot);
    let hosts = without_covered(&request.hosts);
    let mut dns_domains = BTreeMap::new();
    for host in &hosts {
        if let Some(domain) = dns_settings.select(&request.namespace, host)? {
            dns_domains.insert(host.clone(), domain.clone());
        }
    }
    let (signing_request, key) = WebCertificate::signing_request(&hosts)?;
    let order = OrderRequest { hosts: &hosts, dns_domains: &dns_domains, signing_request: &signing_request, replaces };

    if let Some(credentials) = stored_credentials(&snapshot, &settings) {
        let account = Account::load(client, &settings.acme_directory, credentials).await?;
        match account.order(order).await {
            Err(AcmeError::AccountLost(error)) => tracing::warn!(%error, "the ACME account is lost; registering again"),
            result => return Ok(WebCertificate { chain: result?, key }),
        }
    }
    let account = register(leader, &settings, client).await?;
    let chain = account.order(order).await?;
    Ok(WebCertificate { chain, key })
}

/// Loads the Ingress CA, or generates it.
async fn authority(leader: &LeaderTasks) -> Result<WebCertificate, IssueError> {
    if let Some(stored) = leader.objects.latest().find(&SECRETS, Some(NAMESPACE), AUTHORITY_SECRET) {
        let text = |key| normalize_pem(&secret_value(&stored.object, key).unwrap_or_default());
        return Ok(WebCertificate { chain: text("tls.crt"), key: text("tls.key").into() });
    }
    let authority = WebCertificate::authority(leader.clock.wall(), &*leader.random)?;
    let chain = authority.chain.as_bytes();
    let data = [("tls.crt", chain), ("ca.crt", chain), ("tls.key", authority.key.as_bytes())];
    write_secret(leader, (NAMESPACE, AUTHORITY_SECRET), TLS_TYPE, "self-signed", &data).await?;
    Ok(authority)
}

/// Returns the value of [`ISSUED_BY`] for the account's Secret.
fn account_id(settings: &NetworkSettings) -> String {
    format!("acme {} {}", settings.acme_directory, settings.acme_email.as_deref().unwrap_or("-"))
}

/// Returns the credentials of the ACME account, unless the directory or the contact has changed.
fn stored_credentials(snapshot: &Snapshot, settings: &NetworkSettings) -> Option<Vec<u8>> {
    let secret = &snapshot.find(&SECRETS, Some(NAMESPACE), ACCOUNT_SECRET)?.object;
    let is_current = secret.annotation(ISSUED_BY) == Some(account_id(settings).as_str());
    is_current.then(|| secret_value(secret, CREDENTIALS).unwrap_or_default())
}

/// Registers an ACME account and stores it.
async fn register(leader: &LeaderTasks, settings: &NetworkSettings, client: &Client) -> Result<Account, IssueError> {
    let external = match &settings.acme_eab_secret {
        Some(name) => Some(ExternalAccount::read(&leader.objects.latest(), name)?),
        None => None,
    };
    let email = settings.acme_email.as_deref();
    let account = Account::register(client, &settings.acme_directory, email, external.as_ref()).await?;
    let data = [(CREDENTIALS, account.credentials()), (THUMBPRINT, account.thumbprint().as_bytes())];
    write_secret(leader, (NAMESPACE, ACCOUNT_SECRET), "Opaque", &account_id(settings), &data).await?;
    Ok(account)
}

/// Creates or updates a Secret, and returns once the local snapshot shows it.
async fn write_secret(
    leader: &LeaderTasks,
    (namespace, name): (&str, &str),
    secret_type: &str,
    issued_by: &str,
    data: &[(&str, &[u8])],
) -> Result<(), IssueError> {
    let key = SECRETS.key(Some(namespace), name)?;
    let data: Map<_, _> = data.iter().map(|(key, value)| ((*key).to_owned(), BASE64.encode(value).into())).collect();
    for _ in 0..WRITE_ATTEMPTS {
        let snapshot = leader.objects.latest();
        let stored = snapshot.get(&key);
        let mut secret = match stored {
            Some(stored) if stored.object.annotation(ISSUED_BY).is_some() => stored.object.clone(),
            Some(_) => return Err(SecretRefusal::Foreign(format!("{namespace}/{name}")).into()),
            None => Object::from_value(json!({
                "apiVersion": "v1", "kind": "Secret", "type": secret_type,
                "metadata": {
                    "name": name, "namespace": namespace,
                    "uid": leader.random.uid(), "creationTimestamp": rfc3339(leader.clock.wall()),
                },
            }))?,
        };
        let generation = stored.map_or(1, |stored| stored.object.generation() + 1);
        secret.merge(&json!({"metadata": {"annotations": {ISSUED_BY: issued_by}, "generation": generation}}));
        secret.set(&["data"], data.clone());
        let txn = require_namespace(&snapshot, namespace)?.expect(key.clone(), stored.map(|stored| stored.modified));
        match leader.commit_for_tenant(txn.put(key.clone(), secret.to_document()), &snapshot).await {
            Ok(()) => {}
            Err(TenantWriteError::Refused(refusal)) => {
                return Err(SecretRefusal::Admission { secret: format!("{namespace}/{name}"), refusal }.into());
            }
            Err(TenantWriteError::Failed(error)) => {
                tracing::debug!(%key, because = error.because, "failed to write a certificate's Secret");
            }
        }
        // A stale transaction and an unknown outcome both show in the snapshot.
        if leader.objects.latest().get(&key).is_some_and(|stored| stored.object.at(&["data"]) == secret.at(&["data"])) {
            return Ok(());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(IssueError::Write(format!("{namespace}/{name}")))
}

/// Returns a transaction that fails if the namespace changes.
fn require_namespace(snapshot: &Snapshot, name: &str) -> Result<Txn, IssueError> {
    let namespace = snapshot.find(&NAMESPACES, None, name).filter(|stored| !stored.object.is_terminating());
    let namespace = namespace.ok_or_else(|| IssueError::Namespace(name.to_owned()))?;
    Ok(Txn::new().expect(namespace.key.clone(), Some(namespace.modified)))
}

/// Verifies servers by the cluster's time.
struct VerifiedConnector {
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl Connector for VerifiedConnector {
    async fn secure(&self, stream: TcpStream, host: &str, authorities: &str) -> io::Result<Box<dyn Io>> {
        let clock = Arc::clone(&self.clock);
        Ok(Box::new(connect_outbound(stream, host.to_owned(), Some(authorities.as_bytes()), None, clock).await?))
    }
}
