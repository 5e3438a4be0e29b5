//! The templates that the pods of a stateful set or a daemon set are and were made from, as controller revisions: to go back to, and for
//! pods of a stateful set that a rollout has not reached.
//!
//! A set whose user asked for that gets a new revision of the same template when what configures its pods has changed.
//!
//! Invariant: a revision is found by its template, never by its name: the hash only tells names apart, so that another way of hashing
//! does not replace what runs. One that a pod was made from is kept.

pub(crate) use quorate_objects::image::REVISION;
use quorate_objects::{
    kinds::CONTROLLERREVISIONS,
    object::Object,
    snapshot::{Snapshot, Stored},
    workload::rollout::{CONFIG_VERSIONS, goes_with_revision, is_same_template, revision, template},
};
use quorate_proto::{clock::rfc3339, kv::txn::Txn};
use serde_json::json;

use crate::{
    decision::Moment,
    object::edit::{number, update},
    workload::{config_versions::Versions, owner_index::controlled_by, pod_template::free_hash},
};

/// How many are kept that no pod is made from, unless their set says otherwise.
const HISTORY: usize = 10;

/// The most old revisions that one decision removes.
const CLEAN_UP: usize = 16;

/// The revisions of one set, oldest first.
#[derive(Debug)]
pub(crate) struct Revisions<'a> {
    known: Vec<&'a Stored>,
    /// The one of the present template.
    pub(crate) latest: Object,
    /// What writes that down.
    written: Txn,
    /// How many others are kept that no pod is made from.
    limit: usize,
}

impl<'a> Revisions<'a> {
    /// Finds the revisions among those that `owner` manages. The present template becomes the newest, if it is not; `hash` is what its pods
    /// have in their label, if that is not the revision's name.
    ///
    /// # Errors
    /// In words, if every name that it could have is taken, or its template cannot be read.
    pub(crate) fn of(
        snapshot: &Snapshot,
        owner: &Stored,
        owned: &[&'a Stored],
        hash: Option<&str>,
        moment: &Moment<'_>,
    ) -> Result<Self, String> {
        let mut known = owned.to_vec();
        known.sort_by_key(|stored| (age(&stored.object), stored.created));
        let newest = known.last().map_or(0, |stored| age(&stored.object));
        let config = Versions::of(&owner.object, snapshot)?;
        let is_configured = |kept: &Object| config.as_ref().is_none_or(|config| !config.changed_since(kept));
        let is_of_template = |stored: &&Stored| is_same_template(template(&stored.object), template(&owner.object));
        let same: Vec<&Stored> = known.iter().copied().filter(is_of_template).collect();
        let found = same.iter().copied().rev().find(|stored| is_configured(&stored.object));
        let mut latest = match found {
            Some(found) => found.object.clone(),
            None => {
                // Pods of the same template that were started with other settings must be told from those to come.
                let settings = config.as_ref().filter(|_| !same.is_empty()).map(|config| config.note(&owner.object));
                new_revision(snapshot, &owner.object, hash, settings.as_deref(), moment)
                    .ok_or("every name that a revision of its template could have is taken")?
            }
        };
        if let Some(config) = &config {
            let note = config.note(&latest);
            latest.set(&["metadata", "annotations", CONFIG_VERSIONS], note);
        }
        if found.is_none() || age(&latest) < newest {
            latest.set(&["revision"], newest + 1);
        }
        for (annotation, value) in owner.object.strings(&["metadata", "annotations"]) {
            if goes_with_revision(annotation, &latest) {
                latest.set(&["metadata", "annotations", annotation], value);
            }
        }
        let written = match found {
            Some(found) => update(Txn::new(), found, &latest),
            None => {
                let key = CONTROLLERREVISIONS.key(latest.namespace(), latest.name());
                Txn::new().create(key.map_err(|error| error.to_string())?, latest.to_document())
            }
        };
        let limit = number(&owner.object, &["spec", "revisionHistoryLimit"]);
        let limit = limit.map_or(HISTORY, |limit| usize::try_from(limit).unwrap_or_default());
        Ok(Self { known, latest, written, limit })
    }

    /// The revision of a name; the present one if there is none.
    pub(crate) fn named(&self, name: &str) -> &Object {
        let found = self.known.iter().find(|stored| stored.object.name() == name);
        found.map_or(&self.latest, |stored| &stored.object)
    }

    /// Writes the present one down, and lets go of the oldest of those that nobody uses, beyond those that are kept.
    pub(crate) fn keep(&self, is_used: impl Fn(&Object) -> bool) -> Txn {
        let idle = |stored: &&&Stored| stored.object.name() != self.latest.name() && !is_used(&stored.object);
        let idle: Vec<_> = self.known.iter().filter(idle).collect();
        let surplus = idle.iter().take(idle.len().saturating_sub(self.limit)).take(CLEAN_UP);
        surplus.fold(self.written.clone(), |txn, stored| txn.remove(stored.key.clone(), stored.modified))
    }
}

fn age(kept: &Object) -> i64 {
    revision(kept).unwrap_or_default()
}

/// A revision for the owner's template, without its number yet; `None` if every name it could have is taken. `settings` is what its pods
/// are started with, if there is one already whose pods were started with others.
fn new_revision(
    snapshot: &Snapshot,
    owner: &Object,
    hash: Option<&str>,
    settings: Option<&str>,
    moment: &Moment<'_>,
) -> Option<Object> {
    let template = template(owner);
    let name = |hash: &str| format!("{}-{hash}", owner.name());
    let is_free = |hash: &&str| snapshot.find(&CONTROLLERREVISIONS, owner.namespace(), &name(hash)).is_none();
    let own = hash.filter(|_| settings.is_none());
    let seed = settings.map(|settings| json!([template, settings]));
    let free = own.filter(is_free).map(str::to_owned);
    let free = free.or_else(|| free_hash(snapshot, &CONTROLLERREVISIONS, owner, seed.as_ref().unwrap_or(template)))?;
    let mut made = Object::from_value(json!({
        "apiVersion": CONTROLLERREVISIONS.api_version(),
        "kind": CONTROLLERREVISIONS.kind,
        "metadata": {
            "name": name(&free),
            "namespace": owner.namespace(),
            "uid": moment.random.uid(),
            "creationTimestamp": rfc3339(moment.wall),
            "labels": template.pointer("/metadata/labels"),
            "ownerReferences": [controlled_by(owner)],
        },
        "data": {"spec": {"template": template}},
    }))
    .ok()?;
    if hash.is_some() {
        made.set(&["metadata", "labels", REVISION], own.unwrap_or(&free));
    }
    Some(made)
}

#[cfg(test)]
mod tests;
