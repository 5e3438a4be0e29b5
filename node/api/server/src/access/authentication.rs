//! Authentication: resolves certificates and service account tokens to users.
//!
//! Invariant: a credential whose User object, service account or bound object has been revoked,
//! deleted or replaced identifies no user.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_objects::{
    compose::project::Identity,
    identity::{
        self, SERVICE_ACCOUNTS, UNAUTHENTICATED,
        token::{Binding, BoundObject, Claims, TokenKey},
    },
    kinds::{Kind, NODES, PODS, SECRETS, SERVICEACCOUNTS, USERS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use ring::{
    digest::{SHA256, digest},
    signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey},
};
use serde_json::Value;

use super::id_tokens;
use crate::backend::{Credential, UserInfo};

/// The user name of a client without credentials.
pub(crate) const ANONYMOUS: &str = "system:anonymous";

/// Number of verified tokens at which the cache is cleared.
const MAX_CACHED_TOKENS: usize = 1024;

/// Seconds after its grace period for which an object that finalizers retain keeps its tokens valid.
const DELETION_LEEWAY_SECONDS: i64 = 60;

/// The claims of recently verified tokens, by the SHA-256 of the token and the trusted keys. It saves
/// an ECDSA verification per request.
#[derive(Default)]
pub(super) struct TokenCache(Mutex<BTreeMap<Vec<u8>, Arc<Claims>>>);

impl TokenCache {
    /// Returns the claims of a token that `key` has signed.
    pub(super) fn verify(&self, token: &str, key: &dyn TokenKey) -> Result<Arc<Claims>, ApiError> {
        let keys = key.trusted_keys()?;
        let hash = digest(&SHA256, &[token.as_bytes(), b" ", &keys.concat()].concat());
        if let Some(claims) = self.0.lock().get(hash.as_ref()) {
            return Ok(Arc::clone(claims));
        }
        let mut keys = keys.iter().map(|key| UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key));
        let claims = Claims::verify(token, |message, signature| keys.any(|key| key.verify(message, signature).is_ok()));
        let claims = Arc::new(claims.ok_or_else(|| unauthorized("the bearer token was not issued by this cluster"))?);
        let mut cache = self.0.lock();
        if cache.len() >= MAX_CACHED_TOKENS {
            cache.clear();
        }
        cache.insert(hash.as_ref().to_vec(), Arc::clone(&claims));
        Ok(claims)
    }
}

/// Checks a token's expiry, and returns those of `audiences` that it is valid for.
///
/// `nbf` is not checked. It is the issuing node's time, which may be ahead of this node's.
pub(crate) fn check_claims(
    claims: &Claims,
    audiences: &[String],
    snapshot: &Snapshot,
    wall: Timestamp,
) -> Result<Vec<String>, ApiError> {
    if claims.expires < wall.as_second() {
        return Err(unauthorized("the service account token has expired"));
    }
    let mut accepted = if audiences.is_empty() { vec![identity::issuer(snapshot)] } else { audiences.to_vec() };
    accepted.retain(|audience| claims.audiences.contains(audience));
    if accepted.is_empty() {
        return Err(unauthorized(format!("the token is valid only for the audiences {:?}", claims.audiences)));
    }
    Ok(accepted)
}

/// Returns the user name that a credential states.
pub(super) fn username(credential: &Credential) -> &str {
    match credential {
        Credential::Anonymous => ANONYMOUS,
        Credential::Local(name) | Credential::Administrator(name) | Credential::Registered { name, .. } => name,
        Credential::Token(claims) => &claims.subject,
        Credential::IdToken(token) => &token.username,
        Credential::Recorded(identity) => &identity.username,
    }
}

/// Returns the identity that a credential proves in `snapshot`.
pub(super) fn identify(credential: &Credential, snapshot: &Snapshot, wall: Timestamp) -> Result<UserInfo, ApiError> {
    let revoked = |name: &str| {
        unauthorized(format!("the certificate of user `{name}` has been revoked"))
            .hint("an administrator can issue a new one with `quorate user add`")
    };
    match credential {
        Credential::Anonymous => Ok(UserInfo {
            username: ANONYMOUS.to_owned(),
            groups: vec![UNAUTHENTICATED.to_owned()],
            ..UserInfo::default()
        }),
        Credential::Local(name) => Ok(UserInfo::administrator(name)),
        Credential::Administrator(name) => match snapshot.find(&USERS, None, name) {
            None => Ok(UserInfo::administrator(name)),
            Some(_) => Err(revoked(name)),
        },
        Credential::Registered { name, id } => {
            let user = snapshot.find(&USERS, None, name).filter(|user| credential_id(&user.object) == Some(id));
            user.map(|user| registered_user(&user.object)).ok_or_else(|| revoked(name))
        }
        Credential::Token(claims) => service_account(claims, snapshot, wall),
        Credential::IdToken(token) => id_tokens::identify(token, snapshot),
        Credential::Recorded(identity) => {
            let Identity { username, uid, groups, extra } = Identity::clone(identity);
            Ok(UserInfo { username, uid, groups, extra })
        }
    }
}

/// Returns the ID in the valid certificates of a User object, or `None` if the user is revoked.
pub(crate) fn credential_id(user: &Object) -> Option<&str> {
    user.text(&["spec", "credentialID"])
}

/// Returns the identity that a User object describes.
pub(crate) fn registered_user(user: &Object) -> UserInfo {
    let groups = user.items(&["spec", "groups"]).iter().filter_map(Value::as_str);
    UserInfo { uid: user.uid().to_owned(), ..UserInfo::new(user.name(), groups) }
}

/// Returns the groups of the service accounts in a namespace.
pub(crate) fn service_account_groups(namespace: &str) -> [String; 2] {
    [SERVICE_ACCOUNTS.to_owned(), format!("{SERVICE_ACCOUNTS}:{namespace}")]
}

fn service_account(claims: &Claims, snapshot: &Snapshot, wall: Timestamp) -> Result<UserInfo, ApiError> {
    let Binding { namespace, node, pod, secret, service_account } = &claims.binding;
    let required: [(&Kind, Option<&BoundObject>); 4] = [
        (&SERVICEACCOUNTS, Some(service_account)),
        (&PODS, pod.as_ref()),
        (&SECRETS, secret.as_ref()),
        (&NODES, node.as_ref().filter(|_| pod.is_none())),
    ];
    for (kind, bound) in required {
        let Some(BoundObject { name, uid }) = bound else { continue };
        let found = snapshot.find(kind, Some(namespace), name).map(|stored| &stored.object);
        if !found.is_some_and(|object| object.uid() == uid && !is_past_deletion(object, wall)) {
            return Err(unauthorized(format!(
                "the token is bound to {} `{name}`, which has been deleted",
                kind.singular
            )));
        }
    }
    let mut user = UserInfo::new(&claims.subject, service_account_groups(namespace));
    user.uid.clone_from(&service_account.uid);
    let mut add_extra =
        |key: &str, value: String| user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
    add_extra("credential-id", format!("JTI={}", claims.id));
    for (kind, bound) in [("pod", pod), ("node", node)] {
        if let Some(BoundObject { name, uid }) = bound {
            add_extra(&format!("{kind}-name"), name.clone());
            add_extra(&format!("{kind}-uid"), uid.clone());
        }
    }
    Ok(user)
}

fn is_past_deletion(object: &Object, wall: Timestamp) -> bool {
    let Some(deleted) = object.deletion_timestamp().and_then(|time| time.parse::<Timestamp>().ok()) else {
        return false;
    };
    let grace = object.deletion_grace_seconds().unwrap_or_default();
    wall.as_second() - deleted.as_second() > grace.saturating_add(DELETION_LEEWAY_SECONDS)
}

/// Creates the error for a request that fails authentication.
pub(crate) fn unauthorized(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::Unauthorized, "Unauthorized", because)
}
