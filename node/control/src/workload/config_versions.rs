//! Whether what configures pods has changed since they were started, if the user of their deployment, stateful set or daemon set asked to have
//! them replaced then.
//!
//! What keeps a template (a deployment's replica set, or else a controller revision) notes the versions of the config maps and secrets that the
//! template names: which object it was, and how often its contents had changed. When one has another version, the template gets a new keeper.
//!
//! Invariant: what is in a config map or a secret is written nowhere, nor is any digest of it. Turning this on or off replaces no pod, nor
//! does an object that is deleted: what runs keeps what it read.

use std::collections::BTreeMap;

use quorate_objects::{
    k8s::api::core::v1::PodSpec,
    kinds::{CONFIGMAPS, Kind, SECRETS},
    object::Object,
    snapshot::{Snapshot, Stored},
    workload::rollout::{CONFIG_VERSIONS, RESTART_ON_CONFIG_CHANGE},
};

use crate::object::edit::view;

/// The version of what may be missing, and is.
const MISSING: &str = "none";

/// What a pod template names, by `configmap/settings`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Versions(BTreeMap<String, Named>);

#[derive(Debug, PartialEq, Eq)]
struct Named {
    /// Pods start without it.
    optional: bool,
    /// `None` if it is not there.
    version: Option<String>,
}

impl Versions {
    /// What the pods of an owner are configured by now; `None` if that does not count.
    ///
    /// # Errors
    /// In words, if its template cannot be read.
    pub(crate) fn of(owner: &Object, objects: &Snapshot) -> Result<Option<Self>, String> {
        if owner.annotation(RESTART_ON_CONFIG_CHANGE) != Some("true") {
            return Ok(None);
        }
        let spec: PodSpec = view(owner, &["spec", "template", "spec"])
            .map_err(|error| format!("its pod template cannot be read: {error}"))?;
        let mut versions = BTreeMap::new();
        for (kind, name, optional) in named(&spec) {
            let found = objects.find(kind, owner.namespace(), name);
            let named = versions
                .entry(format!("{}/{name}", kind.singular))
                .or_insert_with(|| Named { optional: true, version: found.map(|stored| version(stored)) });
            named.optional &= optional == Some(true);
        }
        Ok(Some(Self(versions)))
    }

    /// Whether something has another version than a keeper's pods were started with. What it does not know is not held against it: its
    /// pods could not start before that was there.
    pub(crate) fn changed_since(&self, keeper: &Object) -> bool {
        let known = known(keeper);
        let mut present = self.0.iter().filter_map(|(name, named)| Some((name, named.version.as_deref()?)));
        present.any(|(name, version)| known.get(name.as_str()).is_some_and(|known| *known != version))
    }

    /// What a keeper notes whose pods are started from now on.
    pub(crate) fn note(&self, keeper: &Object) -> String {
        let known = known(keeper);
        let version = |name: &str, named: &Named| {
            let missing = || known.get(name).copied().or(named.optional.then_some(MISSING)).map(str::to_owned);
            named.version.clone().or_else(missing)
        };
        let notes = self.0.iter().filter_map(|(name, named)| Some(format!("{name}={}", version(name, named)?)));
        notes.collect::<Vec<_>>().join(",")
    }
}

/// Which object it is, and how often its contents changed.
fn version(stored: &Stored) -> String {
    format!("{}.{}", stored.object.uid(), stored.object.generation())
}

fn known(keeper: &Object) -> BTreeMap<&str, &str> {
    let notes = keeper.annotation(CONFIG_VERSIONS).unwrap_or_default();
    notes.split(',').filter_map(|note| note.split_once('=')).collect()
}

/// The config maps and secrets that a pod reads, and whether it starts without them.
fn named(spec: &PodSpec) -> Vec<(&'static Kind, &str, Option<bool>)> {
    let mut named = Vec::new();
    for volume in spec.volumes.iter().flatten() {
        named.extend(volume.config_map.as_ref().map(|map| (&CONFIGMAPS, map.name.as_str(), map.optional)));
        let secret = volume.secret.as_ref();
        named.extend(secret.and_then(|secret| Some((&SECRETS, secret.secret_name.as_deref()?, secret.optional))));
        for source in volume.projected.iter().filter_map(|projected| projected.sources.as_ref()).flatten() {
            named.extend(source.config_map.as_ref().map(|map| (&CONFIGMAPS, map.name.as_str(), map.optional)));
            named.extend(source.secret.as_ref().map(|secret| (&SECRETS, secret.name.as_str(), secret.optional)));
        }
    }
    for container in spec.init_containers.iter().flatten().chain(&spec.containers) {
        for source in container.env_from.iter().flatten() {
            named.extend(source.config_map_ref.as_ref().map(|map| (&CONFIGMAPS, map.name.as_str(), map.optional)));
            named.extend(source.secret_ref.as_ref().map(|secret| (&SECRETS, secret.name.as_str(), secret.optional)));
        }
        for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            named.extend(source.config_map_key_ref.as_ref().map(|key| (&CONFIGMAPS, key.name.as_str(), key.optional)));
            named.extend(source.secret_key_ref.as_ref().map(|key| (&SECRETS, key.name.as_str(), key.optional)));
        }
    }
    named
}
