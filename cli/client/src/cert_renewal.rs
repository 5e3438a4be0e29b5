//! Client certificate issuance and renewal.
//!
//! Any node can sign a certificate. The private key is generated locally and never sent. Every
//! command renews the certificate in use well before it expires. Nodes reject an expired one, but
//! root on a node can request a replacement.
//!
//! Invariant: a renewed certificate replaces only the certificate that it was renewed from.

use std::path::Path;

use bytes::Bytes;
use quorate_mesh::{IdentityError, PrivateKey, UserIdentity};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason, chain},
    rpc::{Request, Response},
};

use crate::{
    client::{Client, unexpected},
    config::{Config, ConfigError},
    endpoints::SelectedEndpoints,
    exported_context::ENVIRONMENT_NAME,
};

/// Remaining validity in seconds below which a certificate is renewed: half of its one-year
/// lifetime.
const RENEW_BEFORE_SECONDS: i64 = 182 * 24 * 3600;

/// Renews the certificate of the selected context if it is due.
///
/// # Errors
/// Fails if the config file cannot be written. A signing failure is ignored, because half a year
/// remains for retries.
pub async fn renew(
    client: &Client,
    contexts: &Path,
    selected: &SelectedEndpoints<'_>,
    wall: Timestamp,
) -> Result<(), ConfigError> {
    let Some((name, context)) = selected.name.zip(selected.context) else { return Ok(()) };
    if name == ENVIRONMENT_NAME {
        return Ok(()); // A new certificate could not be saved.
    }
    let Ok(old) = UserIdentity::from_pem(&context.identity) else { return Ok(()) };
    if old.credentials.not_after.as_second().saturating_sub(wall.as_second()) > RENEW_BEFORE_SECONDS {
        return Ok(());
    }
    let Ok(renewed) = certify(client, old.credentials.key, wall).await else { return Ok(()) };
    Config::update(contexts, |config| {
        if let Some(stored) = config.contexts.get_mut(name).filter(|stored| stored.identity == context.identity) {
            stored.identity = renewed.to_pem().to_string();
        }
    })
}

/// Generates a new key and requests a certificate for it, issued to the caller's identity.
///
/// # Errors
/// Fails if no node signs it.
pub async fn issue_new(client: &Client, wall: Timestamp) -> Result<UserIdentity, ApiError> {
    certify(client, PrivateKey::generate().map_err(|error| issue_error(&error))?, wall).await
}

async fn certify(client: &Client, key: PrivateKey, wall: Timestamp) -> Result<UserIdentity, ApiError> {
    request_certificate(client, key, |signing_request| Request::Certify { signing_request }, wall).await
}

/// Requests a certificate for `key`. `request` wraps the signing request.
///
/// # Errors
/// Fails if no node signs it.
pub async fn request_certificate(
    client: &Client,
    key: PrivateKey,
    request: impl FnOnce(Bytes) -> Request,
    wall: Timestamp,
) -> Result<UserIdentity, ApiError> {
    let request = request(key.signing_request().map_err(|error| issue_error(&error))?);
    match client.request(request.clone()).await? {
        Response::Certified { leaf, authority } => {
            UserIdentity::assemble(key, leaf, vec![authority], wall).map_err(|error| issue_error(&error))
        }
        response => Err(unexpected(&request, &response)),
    }
}

/// Converts a failure to create a key or a certificate into an API error.
pub fn issue_error(error: &IdentityError) -> ApiError {
    ApiError::new(Reason::Internal, "failed to issue a certificate", chain(error))
        .hint("compare the clocks of this machine and the node with `date -u`")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::Ordering};

    use super::*;
    use crate::{
        config::Context,
        testing::fake_signer::{FakeSigner, day},
    };

    /// Runs two renewals on day `on` that both read the original context. Returns the identity
    /// before and after.
    async fn renew_on_day(signer: &Arc<FakeSigner>, on: i64) -> (UserIdentity, UserIdentity) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        let context = signer.context();
        Config { current: None, contexts: [("dev".to_owned(), context.clone())].into() }.write(&path).unwrap();
        let selected = SelectedEndpoints { context: Some(&context), name: Some("dev"), endpoints: Vec::new() };
        for client in [signer.client(), signer.client()] {
            renew(&client, &path, &selected, day(on)).await.unwrap();
        }
        let mut written = Config::read(&path).unwrap();
        let after = written.contexts.remove("dev").unwrap();
        assert_eq!(
            Context { identity: context.identity.clone(), ..after.clone() },
            context,
            "other fields are unchanged"
        );
        [context, after].map(|context| UserIdentity::from_pem(&context.identity).unwrap()).into()
    }

    #[tokio::test]
    async fn renews_with_same_key_in_second_half_of_lifetime() {
        let signer = FakeSigner::new(true);
        let (before, after) = renew_on_day(&signer, 180).await;
        assert_eq!((before, signer.signed.load(Ordering::SeqCst)), (after, 0), "renewal is not due yet");

        let (before, after) = renew_on_day(&signer, 200).await;
        assert_eq!(after.credentials.key, before.credentials.key);
        // Of two concurrent renewals, the first one wins.
        assert_eq!((after.credentials.not_after, signer.signed.load(Ordering::SeqCst)), (day(565), 2));
    }

    #[tokio::test]
    async fn refusal_to_sign_is_ignored() {
        let (before, after) = renew_on_day(&FakeSigner::new(false), 200).await;
        assert_eq!(before, after);
    }
}
