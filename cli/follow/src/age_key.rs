//! The age identities of a namespace, which decrypt the files of its sources.
//!
//! Invariant: no command replaces or removes an identity, because commits are encrypted for it.

use data_encoding::BASE64;
use quorate_backup::encryption::{DecryptionKey, generate_identity};
use quorate_client::session::Session;
use quorate_objects::{kinds::SECRETS, object::Object, secret::secret_value};
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;

const NAME: &str = "quorate-age-key";

/// The key of the Secret with the identity file.
const KEY: &str = "identities";

/// Reads the identities of the session's namespace, if it has any.
pub(crate) async fn read(session: &Session<'_>) -> Result<Option<DecryptionKey>, ApiError> {
    let secret = session.find(&SECRETS, NAME).await?;
    secret.map(|secret| parse(&identity_file(&secret), &format!("secret/{NAME}"))).transpose()
}

/// Returns the identities, after generating one if the namespace has none.
pub(crate) async fn ensure(session: &Session<'_>) -> Result<DecryptionKey, ApiError> {
    if let Some(key) = read(session).await? {
        return Ok(key);
    }
    let (file, _) = generate_identity()?;
    create(session, &file).await?;
    parse(file.as_bytes(), NAME)
}

/// Adds the identities of a file, unless the namespace has them.
pub(crate) async fn add(session: &Session<'_>, file: &str) -> Result<(), ApiError> {
    let added = parse(file.as_bytes(), "--identity-file")?.recipients();
    let Some(mut secret) = session.find(&SECRETS, NAME).await? else { return create(session, file).await };
    let stored = identity_file(&secret);
    let known = parse(&stored, &format!("secret/{NAME}"))?.recipients();
    if added.iter().all(|recipient| known.contains(recipient)) {
        return Ok(());
    }
    secret.set(&["data", KEY], BASE64.encode(&[&stored, &b"\n"[..], file.as_bytes()].concat()));
    session.replace(&secret).await
}

async fn create(session: &Session<'_>, file: &str) -> Result<(), ApiError> {
    let metadata = json!({"name": NAME, "namespace": session.namespace()});
    let data = json!({KEY: BASE64.encode(file.as_bytes())});
    session.create(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})).await.map(drop)
}

fn identity_file(secret: &Object) -> Vec<u8> {
    secret_value(secret, KEY).unwrap_or_default()
}

fn parse(file: &[u8], origin: &str) -> Result<DecryptionKey, ApiError> {
    DecryptionKey::from_identity_file(file).map_err(|error| {
        ApiError::new(Reason::Invalid, "failed to read the age identity", format!("{origin}: {error}"))
            .hint("use a file that `age-keygen` or `quorate backup keygen` has written")
    })
}
