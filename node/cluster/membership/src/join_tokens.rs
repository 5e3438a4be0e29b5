//! Join token objects: creation, listing and revocation.
//!
//! Pure except for the secret, which is generated once and shown once.
//!
//! Invariant: the secret exists only in the token. The store holds only a sealed verifier.

use std::time::Duration;

use quorate_keys::sealer::SecretSealer;
use quorate_mesh::join::Verifier;
use quorate_objects::{kinds::JOINTOKENS, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    join_token::{Secret, Token, TokenId, TokenKind},
    kv::txn::Txn,
    random::Random,
    rpc::{TokenInfo, cluster::NodeRole},
};
use serde_json::json;

use crate::registration::uses_left;

/// Maximum lifetime of a join token.
/// Manual: limits/store
const MAX_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum number of machines that can join with one token.
/// Manual: limits/store
const MAX_USES: u32 = 1000;

/// A new token and the transaction that stores it.
#[derive(Debug)]
pub struct NewToken {
    /// The token, secret included.
    pub token: Token,
    /// The transaction that stores the verifier.
    pub txn: Txn,
}

/// Creates a join token for `uses` nodes. A worker's token admits no other role.
///
/// # Errors
/// Fails if `lifetime` or `uses` is out of range.
pub fn create(
    pin: [u8; 32],
    addresses: Vec<String>,
    lifetime: Duration,
    (uses, role): (u32, NodeRole),
    sealer: &SecretSealer,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<NewToken, ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Invalid, "failed to create token", because);
    if lifetime.is_zero() || lifetime > MAX_LIFETIME {
        let days = MAX_LIFETIME.as_secs() / 86400;
        return Err(refuse(format!("the token lifetime must be between 1 second and {days} days")));
    }
    if uses == 0 || uses > MAX_USES {
        return Err(refuse(format!("the number of uses must be between 1 and {MAX_USES}, not {uses}")));
    }
    let (mut id, mut secret) = ([0; 5], [0; 16]);
    random.fill(&mut id);
    random.fill(&mut secret);
    let token = Token { kind: TokenKind::Node, pin, id: TokenId(id), secret: Secret(secret), addresses };
    let name = token.id.to_string();
    let verifier = Verifier::from_secret(&token.secret);
    let expires = wall.checked_add(lifetime).map_err(|error| refuse(error.to_string()))?;
    let mut object = Object::from_value(json!({
        "apiVersion": JOINTOKENS.api_version(),
        "kind": JOINTOKENS.kind,
        "metadata": {"name": name, "uid": random.uid(), "creationTimestamp": rfc3339(wall), "generation": 1},
        "spec": {"verifier": sealer.seal_verifier(&name, &verifier)?, "usesLeft": uses, "expires": rfc3339(expires)},
    }))
    .map_err(|error| refuse(error.to_string()))?;
    if role != NodeRole::Member {
        object.set(&["spec", "role"], role.name());
    }
    let key = JOINTOKENS.key(None, &name).map_err(|error| refuse(error.to_string()))?;
    Ok(NewToken { txn: Txn::new().create(key, object.to_document()), token })
}

/// Lists all unexpired tokens, without their secrets.
#[must_use]
pub fn list(snapshot: &Snapshot, wall: Timestamp) -> Vec<TokenInfo> {
    let info = |object: &Object| TokenInfo {
        id: object.name().to_owned(),
        uses_left: u32::try_from(uses_left(object)).unwrap_or_default(),
        expires: object.text(&["spec", "expires"]).unwrap_or_default().to_owned(),
    };
    let usable = |token: &TokenInfo| token.expires.parse::<Timestamp>().is_ok_and(|expires| expires > wall);
    snapshot.list(&JOINTOKENS).map(|stored| info(&stored.object)).filter(usable).collect()
}

/// Builds the transaction that revokes a token.
///
/// # Errors
/// Fails if no token has this ID.
pub fn revoke(snapshot: &Snapshot, id: &str) -> Result<Txn, ApiError> {
    let stored = snapshot.find(&JOINTOKENS, None, id).ok_or_else(|| {
        ApiError::new(Reason::NotFound, format!("failed to revoke token {id}"), "token not found")
            .hint("`quorate token list` lists the token IDs")
    })?;
    Ok(Txn::new().remove(stored.key.clone(), stored.modified))
}
