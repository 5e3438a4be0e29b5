//! Service account tokens: JWTs (RFC 7519) signed with ES256, with the claims of Kubernetes.
//!
//! Invariant: the claims of a token are parsed only after its signature has been verified.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use quorate_proto::{clock::Timestamp, error::ApiError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{identity, object::Object, snapshot::Snapshot};

/// Maximum length of a token in bytes.
pub const MAX_LENGTH: usize = 8 << 10;

/// The lifetime of a token whose request specifies none.
pub const DEFAULT_LIFETIME_SECONDS: u64 = 3600;

/// The shortest lifetime that can be requested.
pub const MIN_LIFETIME_SECONDS: u64 = 600;

/// The longest lifetime that can be requested.
pub const MAX_LIFETIME_SECONDS: u64 = 1 << 32;

/// The `expirationSeconds` of an automounted token. As in Kubernetes, such a token is rotated
/// accordingly but stays valid for a year, for programs that read it only once.
pub const AUTOMOUNT_LIFETIME_SECONDS: u64 = 3607;

/// The actual lifetime of an automounted token. It also outlasts a stopped daemon, whose containers
/// keep running.
const EXTENDED_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the lifetime of a projected token for its `expirationSeconds`.
#[must_use]
pub const fn projected_lifetime(requested_seconds: u64) -> Duration {
    if requested_seconds == AUTOMOUNT_LIFETIME_SECONDS {
        EXTENDED_LIFETIME
    } else {
        Duration::from_secs(requested_seconds)
    }
}

/// Length of each coordinate of a P-256 public key.
const COORDINATE_LENGTH: usize = 32;

/// The ECDSA P-256 key that signs tokens.
pub trait TokenKey: Send + Sync + 'static {
    /// Signs a message. The signature is `r` followed by `s`, as JWS requires.
    ///
    /// # Errors
    /// Fails if this node cannot load the key.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, ApiError>;

    /// Returns the public key as an uncompressed point.
    ///
    /// # Errors
    /// Fails if this node cannot load the key.
    fn public_key(&self) -> Result<Vec<u8>, ApiError>;

    /// Returns the public keys whose tokens are valid. During a rotation, these include the outgoing
    /// one.
    ///
    /// # Errors
    /// Fails if this node cannot load the keys.
    fn trusted_keys(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        Ok(vec![self.public_key()?])
    }
}

/// The claims of a token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claims {
    /// The intended recipients.
    #[serde(rename = "aud")]
    pub audiences: Vec<String>,
    /// The expiry as a Unix timestamp.
    #[serde(rename = "exp")]
    pub expires: i64,
    #[serde(rename = "iat")]
    issued: i64,
    #[serde(rename = "iss")]
    issuer: String,
    /// The token's unique ID.
    #[serde(rename = "jti")]
    pub id: String,
    /// The objects that must exist for the token to be valid.
    #[serde(rename = "kubernetes.io")]
    pub binding: Binding,
    #[serde(rename = "nbf")]
    not_before: i64,
    /// The service account's user name.
    #[serde(rename = "sub")]
    pub subject: String,
}

/// The service account of a token, and the object that the token is bound to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Binding {
    /// The namespace of the service account.
    pub namespace: String,
    /// The bound node. If there is a bound pod, this is the pod's node and is informational.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<BoundObject>,
    /// The bound pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObject>,
    /// The bound Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObject>,
    /// The service account.
    #[serde(rename = "serviceaccount")]
    pub service_account: BoundObject,
}

/// A reference from a token to an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BoundObject {
    /// The object's name.
    pub name: String,
    /// The object's UID.
    pub uid: String,
}

impl From<&Object> for BoundObject {
    fn from(object: &Object) -> Self {
        Self { name: object.name().to_owned(), uid: object.uid().to_owned() }
    }
}

impl Claims {
    /// Creates the claims for a service account, bound to no other object. Empty `audiences` select
    /// the API server. [`Self::sign`] sets the times and the ID.
    #[must_use]
    pub fn new(account: &Object, audiences: Vec<String>, snapshot: &Snapshot) -> Self {
        let (issuer, namespace) = (identity::issuer(snapshot), account.namespace().unwrap_or_default());
        Self {
            audiences: if audiences.is_empty() { vec![issuer.clone()] } else { audiences },
            expires: 0,
            issued: 0,
            issuer,
            id: String::new(),
            binding: Binding {
                namespace: namespace.to_owned(),
                node: None,
                pod: None,
                secret: None,
                service_account: account.into(),
            },
            not_before: 0,
            subject: identity::service_account_user(namespace, account.name()),
        }
    }

    /// Returns a signed token that is valid for `lifetime` from `wall`.
    ///
    /// # Errors
    /// Fails if the key is unavailable.
    pub fn sign(self, key: &dyn TokenKey, id: String, wall: Timestamp, lifetime: Duration) -> Result<String, ApiError> {
        let issued = wall.as_second();
        let claims = Self { expires: issued.saturating_add_unsigned(lifetime.as_secs()), issued, id, ..self };
        let header = json!({"alg": "ES256", "kid": key_id(&key.public_key()?)});
        let encode = |part: Value| BASE64URL_NOPAD.encode(part.to_string().as_bytes());
        let message = format!("{}.{}", encode(header), encode(json!(Self { not_before: issued, ..claims })));
        let signature = BASE64URL_NOPAD.encode(&key.sign(message.as_bytes())?);
        Ok(format!("{message}.{signature}"))
    }

    /// Returns the claims of a token if `verify(message, signature)` accepts it. The header is
    /// ignored, so a token cannot select its own algorithm or key.
    pub fn verify(token: &str, verify: impl FnOnce(&[u8], &[u8]) -> bool) -> Option<Self> {
        let (message, signature) = Some(token).filter(|token| token.len() <= MAX_LENGTH)?.rsplit_once('.')?;
        if !verify(message.as_bytes(), &BASE64URL_NOPAD.decode(signature.as_bytes()).ok()?) {
            return None;
        }
        serde_json::from_slice(&BASE64URL_NOPAD.decode(message.split_once('.')?.1.as_bytes()).ok()?).ok()
    }
}

/// Returns the JSON Web Key Set (RFC 7517) with which other systems verify tokens.
#[must_use]
pub fn key_set(public_keys: &[Vec<u8>]) -> Value {
    let keys = public_keys.iter().map(|key| {
        let [x, y] = [0, 1].map(|index| coordinate(key, index));
        json!({"use": "sig", "kty": "EC", "kid": key_id(key), "crv": "P-256", "alg": "ES256", "x": x, "y": y})
    });
    json!({"keys": keys.collect::<Vec<_>>()})
}

/// The x coordinate identifies a key as well as a digest would.
fn key_id(public_key: &[u8]) -> String {
    coordinate(public_key, 0)
}

fn coordinate(public_key: &[u8], index: usize) -> String {
    let mut coordinates = public_key.get(1..).unwrap_or_default().chunks(COORDINATE_LENGTH);
    BASE64URL_NOPAD.encode(coordinates.nth(index).unwrap_or_default())
}
