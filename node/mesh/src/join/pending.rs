//! A join that was begun: the request, and the key that it is for, on the joiner's disk from before anybody is asked until its node runs.
//!
//! A machine that is switched off in between asks by the same bytes again. The cluster knows them by their hash and gives the same answer,
//! which is worth nothing to who does not have the key.
//!
//! Invariant: it is gone for good before the node that came of it runs: an id under which a node has lived is given to nobody again.

use std::path::Path;

use bytes::Bytes;
use pem::Pem;
use quorate_proto::{
    codec::{self, cap},
    error::{Reason, Refusal, chain},
    join_token::Token,
    random::Random,
};
use ring::digest::{Context, SHA256};
use zeroize::Zeroizing;

use super::{JoinRequest, Joiner, Wish, errors};
use crate::pki::identity::{IdentityError, PrivateKey, key_file};

/// The file that it is kept in, inside the data directory.
const FILE: &str = "joining.pem";
/// What the parts of that file are called: the key, the request, and SHA-256 of both.
const KEY: &str = "PRIVATE KEY";
const REQUEST: &str = "JOIN REQUEST";
const DIGEST: &str = "DIGEST";

/// Whether a member may have admitted the machine of this data directory, and the node that would come of it has not run yet.
#[must_use]
pub fn is_begun(home: &Path) -> bool {
    home.join(FILE).exists()
}

/// Ends what was begun in a data directory, if anything was: to be called before the node runs.
///
/// # Errors
/// If the file cannot be removed.
pub fn end(home: &Path) -> Result<(), IdentityError> {
    key_file::remove(home, FILE)
}

/// What is asked by, and the key that is to get a certificate.
pub(super) struct Begun {
    pub(super) key: PrivateKey,
    pub(super) request: Bytes,
}

impl Begun {
    /// The join that was begun with this token under this name, or else another one.
    pub(super) fn of(token: &Token, joiner: Joiner<'_>, random: &dyn Random) -> Result<Self, Refusal> {
        match Self::load(joiner.home) {
            Ok(Some(begun)) if begun.is_for(token, joiner.name) => {
                tracing::info!("this machine goes on with the join that it had begun");
                return Ok(begun);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(error = %chain(&error), "the join that was begun is of no use: it begins anew");
            }
        }
        let key = PrivateKey::generate().map_err(errors::cannot_ask)?;
        let wish = Wish {
            request: random.request_id(),
            token: token.id,
            signing_request: key.signing_request().map_err(errors::cannot_ask)?,
            name: joiner.name.to_owned(),
            addresses: joiner.addresses,
            build: joiner.build.to_owned(),
        };
        let request = codec::encode(&JoinRequest::V1(wish), cap::CONTROL).map_err(errors::cannot_ask)?;
        Ok(Self { key, request })
    }

    fn is_for(&self, token: &Token, name: &str) -> bool {
        let asked = codec::decode::<JoinRequest>(&self.request, cap::CONTROL);
        asked.is_ok_and(|JoinRequest::V1(wish)| wish.token == token.id && wish.name == name)
    }

    /// Writes it down. Whoever is asked may admit this machine, which may not live to hear of it.
    pub(super) fn keep(&self, home: &Path) -> Result<(), Refusal> {
        key_file::write(home, FILE, &self.to_pem()).map_err(|error| errors::cannot_ask(chain(&error)))
    }

    /// Forgets it if the cluster has refused it for good. Who was only sent away, or met with a fault, may have been admitted before.
    pub(super) fn refused(home: &Path, refusal: &Refusal) {
        if matches!(refusal.reason, Reason::TooManyRequests | Reason::Internal) {
            return;
        }
        if let Err(error) = end(home) {
            tracing::warn!(error = %chain(&error), "the join that was refused is still written down");
        }
    }

    fn load(home: &Path) -> Result<Option<Self>, IdentityError> {
        let Some(text) = key_file::read(home, FILE)? else { return Ok(None) };
        let read = Self::from_pem(&text).ok_or(IdentityError::Malformed("request to join"));
        read.map(Some).map_err(|source| IdentityError::Damaged { path: home.join(FILE), source: Box::new(source) })
    }

    fn from_pem(text: &[u8]) -> Option<Self> {
        let mut parts = pem::parse_many(text).ok()?.into_iter();
        let mut next = |label| parts.next().filter(|part| part.tag() == label).map(Pem::into_contents);
        let begun = Self { key: next(KEY).map(PrivateKey::new)?, request: next(REQUEST)?.into() };
        (next(DIGEST)? == begun.digest()).then_some(begun)
    }

    fn to_pem(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(pem::encode(&Pem::new(KEY, self.key.der())));
        text.push_str(&pem::encode(&Pem::new(REQUEST, self.request.as_ref())));
        text.push_str(&pem::encode(&Pem::new(DIGEST, self.digest())));
        text
    }

    fn digest(&self) -> [u8; 32] {
        let mut context = Context::new(&SHA256);
        context.update(self.key.der());
        context.update(&self.request);
        let mut digest = [0; 32];
        digest.copy_from_slice(context.finish().as_ref());
        digest
    }
}
