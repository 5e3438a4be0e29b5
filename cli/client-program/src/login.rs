//! The credential of a context that uses single sign-on: an ID token that is renewed on demand.
//!
//! Such a context's `identity` holds only the cluster's CA certificates. The token is read for each
//! request, so that a running command follows a login or a logout.
//!
//! Invariant: a refresh token is sent only to the provider that issued it, and only under the lock
//! of its file. Providers that rotate it end the session when they see one twice.

mod dialer;
pub(crate) mod flows;
pub(crate) mod token_file;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use quorate_apiserver::oidc::{Provider, ProviderError};
use quorate_client::{
    config::{Config, Context},
    transport::{
        TokenSource,
        bearer::{self, LoginDescription},
    },
};
use quorate_host::clock::SystemClock;
use quorate_mesh::{ClusterAuthorities, ClusterTrust, UserIdentity};
use quorate_proto::{
    clock::{Clock as _, Timestamp},
    error::{ApiError, Reason, chain},
    rpc::login::{BearerToken, LoginSettings},
};
use thiserror::Error;

use self::dialer::HostDialer;
use self::token_file::{SavedLogin, TokenFile};

/// The summary line of the errors of a missing or expired login.
const NOT_LOGGED_IN: &str = "failed to authenticate to the cluster";

/// The reason why a refresh token cannot be used.
#[derive(Debug, Error)]
pub(crate) enum RefreshTokenError {
    #[error("the identity provider issued no refresh token")]
    Missing,
    #[error("the cluster now uses another identity provider or client")]
    ProviderChanged,
    #[error("{}", .0.because)]
    Cluster(ApiError),
    #[error(transparent)]
    Provider(#[from] ProviderError),
}

/// The login of one context.
#[derive(Debug)]
pub(crate) struct Login {
    /// The config file.
    contexts: PathBuf,
    name: String,
    cluster: String,
    /// Recognises the cluster's nodes.
    pub(crate) trust: ClusterTrust,
    /// The nodes that are asked for the provider's settings.
    nodes: Vec<String>,
    pub(crate) file: TokenFile,
}

impl Login {
    /// Returns the login of the context `name` in the file `contexts`, or `None` if that context has
    /// a certificate.
    ///
    /// # Errors
    /// Fails if the context's CA certificates are invalid.
    pub(crate) fn of(
        contexts: &Path,
        name: &str,
        context: &Context,
        nodes: &[String],
    ) -> Result<Option<Arc<Self>>, ApiError> {
        if !context.uses_single_sign_on() {
            return Ok(None);
        }
        Ok(Some(Arc::new(Self {
            contexts: contexts.to_owned(),
            name: name.to_owned(),
            cluster: context.cluster.clone(),
            trust: cluster_trust(context)?,
            nodes: nodes.to_vec(),
            file: TokenFile::of(contexts, name),
        })))
    }

    /// Returns the tokens, after renewing them if that is due.
    ///
    /// # Errors
    /// Returns `Unauthorized` if the user must log in.
    pub(crate) async fn current(&self) -> Result<SavedLogin, ApiError> {
        let saved = self.read()?;
        if now().as_second() < saved.renew_at {
            return Ok(saved);
        }
        let locked = self.file.lock().await?;
        // The previous holder of the lock has usually just renewed them.
        let saved = self.read()?;
        if now().as_second() < saved.renew_at {
            return Ok(saved);
        }
        match Box::pin(self.renew(&saved)).await {
            Ok(renewed) => locked.write(&renewed).map(|()| renewed),
            // The next request tries again, and reports the cause once the token has expired.
            Err(_) if now().as_second() < saved.expires_at => Ok(saved),
            Err(RefreshTokenError::Cluster(error)) => Err(error),
            Err(RefreshTokenError::Provider(error)) if error.is_transient() => {
                let because = format!("the login has expired, and renewing it failed: {error}");
                let hint = "try again when the identity provider is reachable, or run `quorate login`";
                Err(ApiError::new(Reason::Unauthorized, NOT_LOGGED_IN, because).hint(hint))
            }
            Err(error) => Err(self.must_log_in(&format!("has expired and cannot be renewed: {error}"))),
        }
    }

    /// Revokes the refresh token of `saved` at the provider.
    pub(crate) async fn revoke(&self, saved: &SavedLogin) -> Result<(), RefreshTokenError> {
        let (refresh_token, description) = self.prepare_refresh_token(saved).await?;
        let provider = provider(&description);
        let metadata = provider.discover(&description.settings.issuer).await?;
        Ok(provider.revoke(&metadata, refresh_token).await?)
    }

    fn read(&self) -> Result<SavedLogin, ApiError> {
        // The file may be left from an earlier context of this name.
        let saved = self.file.read()?.filter(|saved| saved.cluster == self.cluster);
        saved.ok_or_else(|| self.must_log_in("is missing"))
    }

    fn must_log_in(&self, state: &str) -> ApiError {
        let because = format!("the login of context `{}` {state}", self.name);
        ApiError::new(Reason::Unauthorized, NOT_LOGGED_IN, because).hint("run `quorate login` with this context")
    }

    async fn renew(&self, saved: &SavedLogin) -> Result<SavedLogin, RefreshTokenError> {
        let (refresh_token, description) = self.prepare_refresh_token(saved).await?;
        self.save_cluster_ca(&description.settings).map_err(RefreshTokenError::Cluster)?;
        let provider = provider(&description);
        let metadata = provider.discover(&description.settings.issuer).await?;
        let mut tokens = provider.refresh(&metadata, refresh_token).await?;
        tokens.refresh_token.get_or_insert_with(|| refresh_token.clone());
        Ok(SavedLogin::new(self.cluster.clone(), &description.settings, tokens, now()))
    }

    /// Returns the refresh token, and the current settings of the provider that may receive it. The
    /// provider's CA may have changed since the login.
    async fn prepare_refresh_token<'a>(
        &self,
        saved: &'a SavedLogin,
    ) -> Result<(&'a BearerToken, LoginDescription), RefreshTokenError> {
        let refresh_token = saved.refresh_token.as_ref().ok_or(RefreshTokenError::Missing)?;
        let description = bearer::describe_login(&self.nodes, &self.trust).await.map_err(RefreshTokenError::Cluster)?;
        let settings = &description.settings;
        if settings.issuer != saved.issuer || settings.client_id != saved.client_id {
            return Err(RefreshTokenError::ProviderChanged);
        }
        Ok((refresh_token, description))
    }

    /// Makes the context follow a rotation of the cluster's CA, so that it stops trusting the old one.
    fn save_cluster_ca(&self, settings: &LoginSettings) -> Result<(), ApiError> {
        let cluster = cluster_authorities(settings)?.cluster.to_string();
        let saved = Config::update(&self.contexts, |config| {
            let context = config.contexts.get_mut(&self.name);
            if let Some(context) = context.filter(|context| context.uses_single_sign_on() && context.cluster == cluster)
            {
                context.identity.clone_from(&settings.cluster_ca);
            }
        });
        saved.map_err(|error| error.to_api_error("failed to save the cluster's CA"))
    }
}

#[async_trait]
impl TokenSource for Login {
    fn trust(&self) -> &ClusterTrust {
        &self.trust
    }

    async fn id_token(&self) -> Result<BearerToken, ApiError> {
        Ok(self.current().await?.id_token)
    }
}

/// Returns the client of the provider that a cluster uses.
pub(crate) fn provider(LoginDescription { settings, client_secret }: &LoginDescription) -> Provider<'_> {
    Provider {
        dialer: &HostDialer,
        ca: &settings.provider_ca,
        client_id: &settings.client_id,
        client_secret: client_secret.as_ref(),
    }
}

/// Parses the CA certificates that a node has sent.
pub(crate) fn cluster_authorities(settings: &LoginSettings) -> Result<ClusterAuthorities, ApiError> {
    ClusterAuthorities::from_pem(&settings.cluster_ca).map_err(|error| {
        ApiError::new(Reason::Internal, "failed to read the cluster's CA", chain(&error)).hint("try another node")
    })
}

/// Returns the CAs that a context of either kind trusts.
pub(crate) fn cluster_trust(context: &Context) -> Result<ClusterTrust, ApiError> {
    let trust = if context.uses_single_sign_on() {
        ClusterAuthorities::from_pem(&context.identity).map(|authorities| authorities.trust)
    } else {
        UserIdentity::from_pem(&context.identity)
            .map(|user| ClusterTrust::Authorities(user.credentials.authorities.into()))
    };
    trust.map_err(|error| {
        let because = format!("invalid `identity` in the context: {}", chain(&error));
        ApiError::new(Reason::Invalid, NOT_LOGGED_IN, because).hint("run `quorate login` with --ca-pin")
    })
}

/// Returns the wall time.
pub(crate) fn now() -> Timestamp {
    SystemClock::start().wall()
}

#[cfg(test)]
pub(crate) mod tests {
    use quorate_client::testing::fake_signer::FakeSigner;

    use super::{token_file::tests::saved_login, *};

    /// Returns a context as `quorate login` saves it.
    pub(crate) fn single_sign_on_context() -> Context {
        let context = FakeSigner::new(true).context();
        let [_, _, authorities] = UserIdentity::from_pem(&context.identity).unwrap().to_pem_parts();
        Context { identity: authorities.to_string(), ..context }
    }

    #[tokio::test]
    async fn token_is_used_until_it_expires_and_only_for_its_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let contexts = directory.path().join("config.toml");
        assert!(Login::of(&contexts, "dev", &FakeSigner::new(true).context(), &[]).unwrap().is_none());
        let context = single_sign_on_context();
        let login = Login::of(&contexts, "dev", &context, &[]).unwrap().unwrap();
        let current_with = async |saved: &SavedLogin| {
            login.file.lock().await.unwrap().write(saved).unwrap();
            login.current().await.map_err(|error| error.to_string())
        };

        let due_but_valid = saved_login(&context.cluster, i64::MAX);
        assert_eq!(current_with(&due_but_valid).await, Ok(due_but_valid.clone()));
        assert_eq!(
            current_with(&saved_login(&context.cluster, 7)).await.unwrap_err(),
            "error: failed to authenticate to the cluster\n  because: the login of context `dev` has expired and \
             cannot be renewed: the identity provider issued no refresh token\n  hint: run `quorate login` with this \
             context"
        );
        let foreign = current_with(&saved_login("another", i64::MAX)).await.unwrap_err();
        assert!(foreign.contains("the login of context `dev` is missing"), "{foreign}");
    }
}
