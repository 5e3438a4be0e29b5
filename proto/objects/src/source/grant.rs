//! The record that lets a source act with the rights of a user.
//!
//! Invariant: a grant covers one generation of one Secret. Whoever changes the settings thereby stops the source.

use quorate_proto::{kv::key::Key, rpc::Delegation};
use serde::{Deserialize, Serialize};

use super::object_name;
use crate::{
    kinds::{CLUSTERS, Kind, SECRETS},
    object::Object,
    record::{Record, RecordError, RecordType},
    snapshot::{Snapshot, Stored},
};

const PREFIX: &str = "source.";

/// A source and its author. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The source.
    pub delegation: Delegation,
    /// The user whose rights it has.
    pub author: Author,
}

/// The credential with which a user has set up a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Author {
    /// Root on a node's socket.
    Local {
        /// The user name.
        name: String,
    },
    /// A built-in administrator's certificate.
    Administrator {
        /// The user name.
        name: String,
    },
    /// A registered user's certificate.
    Registered {
        /// The user name.
        name: String,
        /// The credential ID, which a revocation ends.
        id: String,
    },
}

impl Author {
    /// Returns the user name.
    #[must_use]
    pub fn name(&self) -> &str {
        let (Self::Local { name } | Self::Administrator { name } | Self::Registered { name, .. }) = self;
        name
    }
}

impl RecordType for Grant {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "sourceGrant";

    fn name(&self) -> String {
        record_name(&self.delegation.namespace, &self.delegation.source)
    }

    fn uid(&self) -> String {
        self.name()
    }
}

impl Grant {
    /// Reads the grant of a source.
    ///
    /// # Errors
    /// Fails if it exists and cannot be decoded.
    pub fn find(snapshot: &Snapshot, namespace: &str, source: &str) -> Result<Option<Self>, RecordError> {
        Ok(Record::read(snapshot, &record_name(namespace, source))?.map(|(_, grant)| grant))
    }

    /// Iterates over all grants.
    pub fn list(snapshot: &Snapshot) -> impl Iterator<Item = Result<(&Stored, Self), RecordError>> {
        snapshot.list(&CLUSTERS).filter(|stored| is_grant_key(&stored.key)).filter_map(|stored| {
            let decoded = Record::decode(snapshot, stored).transpose()?;
            Some(decoded.map(|grant| (stored.as_ref(), grant)))
        })
    }

    /// Returns the Secret with the source's settings, unless it has changed since the grant.
    #[must_use]
    pub fn secret<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Object> {
        let Delegation { namespace, source, uid, generation } = &self.delegation;
        let secret = &snapshot.find(&SECRETS, Some(namespace), &object_name(source))?.object;
        (secret.uid() == uid && secret.generation() == *generation).then_some(secret)
    }
}

/// Returns whether a key is that of a [`Grant`].
#[must_use]
pub fn is_grant_key(key: &Key) -> bool {
    CLUSTERS.matches_key(key) && key.name().starts_with(PREFIX)
}

/// A namespace has no dot, so different sources have different names.
fn record_name(namespace: &str, source: &str) -> String {
    format!("{PREFIX}{namespace}.{source}")
}
