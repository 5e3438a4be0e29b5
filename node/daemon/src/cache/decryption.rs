//! Decrypts Secrets as the object cache reads them from the store.
//!
//! A Secret whose key this node lacks is left out of the snapshot. That applies to all Secrets on a
//! witness, and to the old versions that a new member replays.

use std::borrow::Cow;

use quorate_keys::{envelope, sealer::SecretSealer, state::KeyState};
use quorate_objects::{kinds::CLUSTERS, object::Object};
use quorate_proto::kv::{
    key::Key,
    txn::{Change, Versioned},
};

pub(super) struct Decryptor {
    sealer: SecretSealer,
    has_omitted: bool,
    /// Whether a key has arrived that may open a Secret that was left out.
    pub(super) needs_reload: bool,
}

impl Decryptor {
    pub(super) const fn new(sealer: SecretSealer) -> Self {
        Self { sealer, has_omitted: false, needs_reload: false }
    }

    /// Decrypts all rows of the store.
    pub(super) fn rows(&mut self, mut rows: Vec<(Key, Versioned)>) -> Vec<(Key, Versioned)> {
        rows.iter().for_each(|(key, row)| self.learn_keys(key, row));
        let count = rows.len();
        rows.retain_mut(|(key, row)| envelope::open(key, &mut row.document, &self.sealer).is_ok());
        (self.has_omitted, self.needs_reload) = (rows.len() < count, false);
        rows
    }

    /// Decrypts the next change.
    pub(super) fn change<'a>(&mut self, change: &'a Change) -> Cow<'a, Change> {
        if let Some(row) = &change.now {
            self.learn_keys(&change.key, row);
        }
        envelope::open_change(change, &self.sealer).unwrap_or_else(|error| {
            tracing::debug!(key = %change.key, %error, "leaving out a Secret");
            self.has_omitted = true;
            Cow::Owned(Change { now: None, ..change.clone() })
        })
    }

    fn learn_keys(&mut self, key: &Key, row: &Versioned) {
        if CLUSTERS.matches_key(key)
            && let Ok(cluster) = Object::from_document(&row.document)
            && let Ok(state) = KeyState::of(&cluster)
        {
            self.needs_reload |= self.sealer.learn(&state) && self.has_omitted;
        }
    }
}
