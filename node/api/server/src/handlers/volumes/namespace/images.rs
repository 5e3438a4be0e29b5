//! The images of a namespace that is restored (pure).
//!
//! A name may refer to a newer image by now, which could migrate the restored data.
//!
//! Invariant: a restored workload names the images that it ran, and no name that exists gets another image.

use std::collections::BTreeMap;

use quorate_objects::{
    image::{self, ANY_ARCHITECTURE, IMAGE_SOURCES, Variants},
    kinds::{CONTROLLERREVISIONS, IMAGES, NAMESPACES, REPLICASETS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::workload::rollout::REVISION;
use quorate_proto::{clock::Timestamp, kv::txn::Txn, random::Random, rpc::image::ImageName};
use serde_json::{Value, json};

/// The paths of a pod's spec in a Pod, in a workload and in a CronJob.
const POD_SPECS: [&[&str]; 3] =
    [&["spec"], &["spec", "template", "spec"], &["spec", "jobTemplate", "spec", "template", "spec"]];

/// The loaded images that a restored namespace needs.
#[derive(Debug)]
pub(super) struct RestoredImages(BTreeMap<ImageName, Variants>);

impl RestoredImages {
    /// Starts with the names that were loaded or retained for the namespace.
    pub(super) fn new(backup: &Snapshot, present: &Snapshot, namespace: &str) -> Self {
        let records = backup.list(&IMAGES).map(|stored| &stored.object);
        let own = records.filter(|record| image::namespace_of(record) == Some(namespace));
        let named = own
            .filter_map(|record| Some((record.text(&["spec", "name"])?.parse().ok()?, Variants::from_record(record))));
        Self(named.filter(|(name, _)| Variants::find(name, namespace, present).is_none()).collect())
    }

    /// Makes the manifest of a backed-up object name the images that it ran.
    pub(super) fn pin(&mut self, object: &Object, manifest: &mut Object, backup: &Snapshot, present: &Snapshot) {
        let namespace = object.namespace().unwrap_or_default();
        for (spec, field) in POD_SPECS.into_iter().flat_map(|spec| [(spec, "containers"), (spec, "initContainers")]) {
            let path = [spec, &[field]].concat();
            let mut containers = manifest.items(&path).to_vec();
            for container in &mut containers {
                let template = current_template(object, backup);
                if let Some(exact) = self.exact_name(container, template, namespace, backup, present) {
                    container["image"] = json!(exact);
                }
            }
            if !containers.is_empty() {
                manifest.set(&path, containers);
            }
        }
    }

    /// Returns the name that a container needs in place of its own.
    fn exact_name(
        &mut self,
        container: &Value,
        template: &Object,
        namespace: &str,
        backup: &Snapshot,
        present: &Snapshot,
    ) -> Option<String> {
        let given = container["image"].as_str()?;
        let name = given.parse::<ImageName>().ok().filter(|name| name.digest().is_none())?;
        let pin = image::pinned(template, container["name"].as_str()?, given, backup);
        let was_loaded = Variants::find(&name, namespace, backup);
        let has = |variants: &Variants, id: &str| variants.ids.values().any(|known| known == id);
        let variants = match pin {
            Some(pin) if !was_loaded.as_ref().is_some_and(|loaded| has(loaded, &pin.id)) => {
                if let Some(source) = pin.source.and_then(|source| source.parse::<ImageName>().ok()) {
                    return Some(format!("{given}@{}", source.digest()?));
                }
                // An image of a node's own engine has no other name. One that was loaded has been replaced since.
                was_loaded.as_ref()?;
                Variants { ids: BTreeMap::from([(ANY_ARCHITECTURE.to_owned(), pin.id)]) }
            }
            _ => was_loaded?,
        };
        let current = Variants::find(&name, namespace, present);
        let current =
            current.as_ref().unwrap_or_else(|| self.0.entry(name.clone()).or_insert_with(|| variants.clone()));
        if variants.ids.values().all(|id| has(current, id)) {
            return None;
        }
        let alias = name.with_digest(variants.ids.values().next()?).ok()?;
        self.0.insert(alias.clone(), variants);
        Some(alias.to_string())
    }

    /// Returns a transaction for each record that the namespace lacks. `sources` are the snapshots of the images by ID.
    pub(super) fn transactions(
        &self,
        namespace: &str,
        sources: &BTreeMap<String, String>,
        present: &Snapshot,
        random: &dyn Random,
        wall: Timestamp,
    ) -> Vec<Txn> {
        let create = |(name, variants): (&ImageName, &Variants)| {
            let owner = present.find(&NAMESPACES, None, namespace)?;
            // Both succeeded when the name was first loaded.
            let key = image::key(name, Some(namespace)).ok().filter(|key| present.get(key).is_none())?;
            let mut record = image::new_record(&key, name, Some(&owner.object), &random.uid(), wall).ok()?;
            let own: BTreeMap<_, _> = variants.ids.values().filter_map(|id| sources.get_key_value(id)).collect();
            record.set(&["spec", "id"], variants.ids.values().next()?.as_str());
            record.set(&["spec", "variants"], json!(variants.ids));
            record.set(&IMAGE_SOURCES, json!(own));
            Some(Txn::new().create(key, record.to_document()))
        };
        self.0.iter().filter_map(create).collect()
    }
}

/// Returns the object with the pins of a workload's newest template.
fn current_template<'a>(workload: &'a Object, backup: &'a Snapshot) -> &'a Object {
    let templates =
        [&REPLICASETS, &CONTROLLERREVISIONS].into_iter().flat_map(|kind| backup.controlled_by(kind, workload));
    let revision = |template: &&Object| {
        let of_set = template.annotation(REVISION).and_then(|text| text.parse::<i64>().ok());
        of_set.or_else(|| template.at(&["revision"])?.as_i64())
    };
    templates.map(|stored| &stored.object).max_by_key(revision).unwrap_or(workload)
}
