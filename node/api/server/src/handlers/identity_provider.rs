//! A member's dealings with the identity provider: it fetches the keys, tells clients how to log
//! in, and runs the device flow for browsers, which cannot call the provider themselves.

use std::{io, net::IpAddr, pin::Pin};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use quorate_objects::{identity, snapshot::Snapshot};
use quorate_policy::security_settings::{OidcSettings, SecuritySettings};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Outcome},
    rpc::login::{LoginResponse, LoginSettings},
};
use thiserror::Error;

use super::{Api, Shared};
use crate::{
    backend::{Connection, Destination},
    egress::ServiceReference,
    oidc::{
        DeviceAuthorization, DeviceGrant, Dialer, Metadata, PollOutcome, Provider, ProviderError,
        rate_limit::VisitorRateLimit,
        stored::{self, StoredProvider},
    },
};

const LOGIN_FAILED: &str = "failed to log in";

/// The reason why the stored keys of the identity provider may be outdated.
#[derive(Debug, Error)]
pub enum KeyRefreshError {
    /// The provider gave no usable answer.
    #[error("failed to fetch the identity provider's keys: {0}")]
    Fetch(ProviderError),
    /// The store accepted no write.
    #[error("failed to store the identity provider's keys: {}", .0.because)]
    Store(ApiError),
    /// The settings or the stored keys changed during the fetch.
    #[error("the identity provider's settings or keys changed while they were fetched")]
    Conflict,
    /// The provider's key set has been stored, but can verify no token.
    #[error("the identity provider publishes no RSA key of at least 2048 bits, and no P-256, P-384 or Ed25519 key")]
    NoUsableKey,
}

impl Api {
    /// Fetches the identity provider's keys, and stores them if they have changed. Removes them if the
    /// cluster has no provider.
    ///
    /// # Errors
    /// Fails if the keys cannot be fetched or stored. The stored ones then stay in use.
    pub fn refresh_provider_keys(&self) -> BoxFuture<'_, Result<(), KeyRefreshError>> {
        Box::pin(self.shared.access.provider.key_refresh.serve(Box::pin(self.shared.refresh_provider_keys())))
    }

    /// Completes when a token with an unknown key waits for [`Self::refresh_provider_keys`].
    pub async fn provider_keys_requested(&self) {
        self.shared.access.provider.key_refresh.requested().await;
    }

    /// Returns what a client needs to log in.
    ///
    /// # Errors
    /// Returns `NotFound` if the cluster has no identity provider.
    pub fn login_settings(&self) -> Result<LoginResponse, ApiError> {
        let snapshot = self.shared.objects.latest();
        let OidcSettings { rules, ca, extra_scopes, client_secret } = settings(&snapshot)?;
        let settings = LoginSettings {
            cluster_ca: identity::root_ca(&snapshot).unwrap_or_default(),
            issuer: rules.issuer,
            client_id: rules.client_id,
            provider_ca: ca,
            extra_scopes,
        };
        Ok(match client_secret {
            Some(client_secret) => LoginResponse::SettingsWithSecret { settings, client_secret },
            None => LoginResponse::Settings(settings),
        })
    }

    /// Returns whether a browser can log in through this node.
    pub(crate) fn offers_device_login(&self) -> bool {
        self.shared.known_provider().is_ok_and(|(_, metadata)| metadata.has_device_flow())
    }

    /// Starts a login for the browser at `visitor`.
    pub(crate) async fn start_device_login(&self, visitor: Option<IpAddr>) -> Result<DeviceAuthorization, ApiError> {
        let (mut settings, metadata) = self.shared.known_provider()?;
        self.shared.admit_visitor(&self.shared.access.provider.login_starts, visitor)?;
        // The refresh token is discarded, so it should not be one that outlives the user's session.
        settings.extra_scopes.retain(|scope| scope != "offline_access");
        let provider = self.shared.provider(&settings);
        let started = provider.authorize_device(&metadata, &settings.extra_scopes, &*self.shared.random).await;
        started.map_err(|error| error.to_api_error(LOGIN_FAILED))
    }

    /// Asks once for the result of a browser's login.
    pub(crate) async fn poll_device_login(
        &self,
        visitor: Option<IpAddr>,
        grant: &DeviceGrant,
    ) -> Result<PollOutcome, ApiError> {
        let (settings, metadata) = self.shared.known_provider()?;
        self.shared.admit_visitor(&self.shared.access.provider.login_polls, visitor)?;
        let provider = self.shared.provider(&settings);
        provider.poll(&metadata, grant).await.map_err(|error| error.to_api_error(LOGIN_FAILED))
    }
}

impl Shared {
    async fn refresh_provider_keys(&self) -> Result<(), KeyRefreshError> {
        let before = self.objects.latest();
        let fetched = match &SecuritySettings::read(&before).oidc {
            Some(settings) => Some(self.fetch_provider(settings).await.map_err(KeyRefreshError::Fetch)?),
            None => None,
        };
        if let Some(txn) = stored::plan_update(&before, fetched.as_ref()) {
            let outcome = self.objects.propose(self.random.request_id(), txn).await.map_err(KeyRefreshError::Store)?;
            // The waiting tokens are verified next, with this node's snapshot.
            let after = self.objects.snapshot(ReadConsistency::Linearizable).await.map_err(KeyRefreshError::Store)?;
            // All members fetch after a change of the settings, and usually one of them was faster.
            if matches!(outcome, Outcome::Stale(_)) && StoredProvider::read(&after) != fetched {
                return Err(KeyRefreshError::Conflict);
            }
        }
        if fetched.is_some_and(|fetched| fetched.keys.is_empty()) { Err(KeyRefreshError::NoUsableKey) } else { Ok(()) }
    }

    async fn fetch_provider(&self, settings: &OidcSettings) -> Result<StoredProvider, ProviderError> {
        let provider = self.provider(settings);
        let metadata = provider.discover(&settings.rules.issuer).await?;
        let keys = provider.signing_keys(&metadata).await?;
        Ok(StoredProvider { metadata, keys })
    }

    fn provider<'a>(&'a self, settings: &'a OidcSettings) -> Provider<'a> {
        Provider {
            dialer: self,
            ca: &settings.ca,
            client_id: &settings.rules.client_id,
            client_secret: settings.client_secret.as_ref(),
        }
    }

    /// Returns the settings, and the endpoints that a member has stored.
    fn known_provider(&self) -> Result<(OidcSettings, Metadata), ApiError> {
        let snapshot = self.objects.latest();
        let settings = settings(&snapshot)?;
        let stored = StoredProvider::of(&settings.rules.issuer, &snapshot).ok_or_else(|| {
            ApiError::new(Reason::Unavailable, LOGIN_FAILED, "the cluster has not reached its identity provider yet")
                .hint("`quorate status` shows the cause")
        })?;
        Ok((settings, stored.metadata))
    }

    fn admit_visitor(&self, limit: &VisitorRateLimit, visitor: Option<IpAddr>) -> Result<(), ApiError> {
        if limit.allow(visitor, self.clock.now()) {
            return Ok(());
        }
        Err(ApiError::new(
            Reason::TooManyRequests,
            LOGIN_FAILED,
            "this node has had too many logins in the last minute",
        )
        .hint("try again in a minute, or use another node"))
    }
}

#[async_trait]
impl Dialer for Shared {
    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        let snapshot = self.objects.latest();
        let mut destination = destination.clone();
        // The host's resolver does not know the names of Services.
        if let Some(reference) = service_named(&destination.host, &snapshot) {
            let service = Destination::service(&snapshot, &reference, destination.security.clone());
            let service = service.map_err(io::Error::other)?;
            destination.host = service.host;
            destination.is_chosen_by_tenant = service.is_chosen_by_tenant;
        }
        self.cluster.dial(&destination).await
    }
}

fn settings(snapshot: &Snapshot) -> Result<OidcSettings, ApiError> {
    SecuritySettings::read(snapshot).oidc.clone().ok_or_else(|| {
        ApiError::new(Reason::NotFound, LOGIN_FAILED, "the cluster has no identity provider")
            .hint("an administrator sets `oidc-issuer-url` in the ConfigMap kube-system/quorate-security")
    })
}

/// Returns the Service that `NAME.NAMESPACE.svc` names, with or without the cluster's zone.
fn service_named(host: &str, snapshot: &Snapshot) -> Option<ServiceReference> {
    let zone = snapshot.cluster()?.object.text(&["spec", "zone"])?;
    let qualified = host.strip_suffix(&format!(".svc.{zone}")).or_else(|| host.strip_suffix(".svc"))?;
    let (name, namespace) = qualified.split_once('.')?;
    Some(ServiceReference { namespace: namespace.to_owned(), name: name.to_owned(), ..ServiceReference::default() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestCluster;

    #[test]
    fn only_names_in_the_clusters_zone_are_services() {
        let mut cluster = TestCluster::new();
        let (metadata, spec) = (json!({"name": "cluster"}), json!({"zone": "cluster.local"}));
        cluster.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": metadata, "spec": spec}));
        let service = |host: &str| {
            service_named(host, &cluster.snapshot).map(|service| format!("{}/{}", service.namespace, service.name))
        };
        assert_eq!(service("dex.auth.svc").as_deref(), Some("auth/dex"));
        assert_eq!(service("dex.auth.svc.cluster.local").as_deref(), Some("auth/dex"));
        assert_eq!(service("dex.auth.svc.example.org"), None);
    }
}
