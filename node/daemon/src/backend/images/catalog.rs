//! Image catalog: the mapping from loaded image names to one ID per architecture (pure).
//!
//! Invariant: only a user request changes the ID that a name maps to, and an image replaces only the
//! one of its own architecture.

use std::collections::BTreeMap;

use quorate_objects::{
    image::{ANY_ARCHITECTURE, Variants, can_run},
    kinds::IMAGES,
    node_role,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    kv::txn::Txn,
    random::Random,
    rpc::image::{ImageName, LoadedImage},
};
use quorate_runtime::ArchivedImage;
use serde_json::json;

pub(super) const LOAD_FAILED: &str = "failed to load images";

fn invalid_archive(because: String) -> ApiError {
    ApiError::new(Reason::Invalid, LOAD_FAILED, because)
}

/// Returns the architectures of the nodes that run pods. Those with a node of an earlier release come
/// first, because such a node can read only one image of a name.
pub(super) fn machines(snapshot: &Snapshot) -> Vec<&str> {
    let nodes = snapshot.nodes().map(|stored| &stored.object);
    let mut nodes: Vec<&Object> = nodes.filter(|node| !node_role::is_witness(node)).collect();
    nodes.sort_by_key(|node| {
        let version = node.as_node().status().kubelet_version().unwrap_or_default();
        !version.starts_with("v0.1.") && !version.starts_with("v0.2.")
    });
    let mut machines: Vec<&str> = Vec::new();
    for architecture in nodes.into_iter().filter_map(|node| node.as_node().architecture()) {
        if !machines.contains(&architecture) {
            machines.push(architecture);
        }
    }
    machines
}

/// Returns whether any machine can run an architecture. That is assumed until a node reports its own.
pub(super) fn has_machine(machines: &[&str], architecture: &str) -> bool {
    machines.is_empty() || machines.iter().any(|machine| can_run(machine, architecture))
}

/// Builds the transaction that maps each name in an archive to its images. Those that no node can run
/// are left out.
///
/// # Errors
/// Fails if an image has no name or an invalid name, or if no node can run any image of a name.
pub(super) fn load(
    packed: &[ArchivedImage],
    snapshot: &Snapshot,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(Txn, Vec<LoadedImage>), ApiError> {
    let (mut txn, mut loaded) = (Txn::new(), Vec::new());
    let machines = machines(snapshot);
    for (name, mut added) in by_name(packed)? {
        let offered = added.architectures();
        added.ids.retain(|architecture, _| has_machine(&machines, architecture));
        if added.ids.is_empty() {
            let because = format!("{name} in the archive is for {offered}, but the nodes are {}", machines.join(", "));
            return Err(invalid_archive(because).hint("build the image for the platform of the nodes"));
        }
        loaded.extend(rows(&name.to_string(), &added));

        let key = quorate_objects::image::key(&name).map_err(|error| invalid_archive(error.to_string()))?;
        txn = match snapshot.get(&key) {
            Some(stored) => {
                let before = Variants::from_record(&stored.object);
                let after = merge(before.clone(), added, &machines);
                if after == before {
                    continue;
                }
                let mut record = stored.object.clone();
                write_variants(&mut record, &after, &machines);
                txn.update(key, stored.modified, record.to_document())
            }
            None => {
                let record = Object::from_value(json!({
                    "apiVersion": IMAGES.api_version(),
                    "kind": IMAGES.kind,
                    "metadata": {"name": key.name(), "uid": random.uid(), "creationTimestamp": rfc3339(wall), "generation": 1},
                    "spec": {"name": name.to_string()},
                }));
                let mut record = record.map_err(|error| invalid_archive(error.to_string()))?;
                write_variants(&mut record, &added, &machines);
                txn.create(key, record.to_document())
            }
        };
    }
    Ok((txn, loaded))
}

/// Groups the images of an archive by name.
fn by_name(packed: &[ArchivedImage]) -> Result<BTreeMap<ImageName, Variants>, ApiError> {
    let mut names: BTreeMap<ImageName, Variants> = BTreeMap::new();
    for image in packed {
        if image.names.is_empty() {
            let because = format!("image {} in the archive has no name, so pods cannot reference it", image.id);
            return Err(invalid_archive(because).hint("save the image by name: `docker save web:1 >web.tar`"));
        }
        let architecture = if image.architecture.is_empty() { ANY_ARCHITECTURE } else { image.architecture.as_str() };
        for name in &image.names {
            let name: ImageName =
                name.parse().map_err(|error| invalid_archive(format!("invalid image name `{name}`: {error}")))?;
            names.entry(name).or_default().ids.insert(architecture.to_owned(), image.id.clone());
        }
    }
    Ok(names)
}

/// Returns the variants of a name after a load.
fn merge(mut variants: Variants, added: Variants, machines: &[&str]) -> Variants {
    if added.ids.contains_key(ANY_ARCHITECTURE) {
        return added;
    }
    // An earlier release did not record its image's architecture. That image stays while some node
    // has no other, unless this load has revealed its architecture.
    let unknown = variants.ids.remove(ANY_ARCHITECTURE);
    variants.ids.extend(added.ids);
    let is_complete = machines.iter().all(|machine| variants.id_for(machine).is_some());
    if let Some(id) = unknown.filter(|id| !is_complete && !variants.ids.values().any(|known| known == id)) {
        variants.ids.insert(ANY_ARCHITECTURE.to_owned(), id);
    }
    variants
}

fn write_variants(record: &mut Object, variants: &Variants, machines: &[&str]) {
    let preferred = machines.iter().find_map(|machine| variants.id_for(machine));
    let id = preferred.or_else(|| variants.ids.values().next().map(String::as_str));
    record.set(&["spec", "id"], id.unwrap_or_default());
    record.set(&["spec", "variants"], json!(variants.ids));
}

/// Returns one row for each image of a name.
fn rows(name: &str, variants: &Variants) -> Vec<LoadedImage> {
    let mut images: Vec<LoadedImage> = Vec::new();
    for id in variants.ids.values() {
        // The variants of a multi-platform index can share an ID.
        if images.iter().all(|image| image.id != *id) {
            images.push(LoadedImage { name: name.to_owned(), id: id.clone(), nodes: Vec::new() });
        }
    }
    images
}

/// Lists the loaded images in the order of their names and architectures.
pub(super) fn list(snapshot: &Snapshot) -> Vec<LoadedImage> {
    let images =
        |record: &Object| rows(record.text(&["spec", "name"]).unwrap_or_default(), &Variants::from_record(record));
    snapshot.list(&IMAGES).flat_map(|stored| images(&stored.object)).collect()
}

/// Builds the transaction that removes a name from the catalog.
///
/// # Errors
/// Fails if no image was loaded under the name.
pub(super) fn remove(name: &str, snapshot: &Snapshot) -> Result<Txn, ApiError> {
    let refuse = |reason, because: String| ApiError::new(reason, format!("failed to remove image {name}"), because);
    let parsed: ImageName =
        name.parse().map_err(|error| refuse(Reason::BadRequest, format!("invalid image name: {error}")))?;
    let stored = quorate_objects::image::key(&parsed).ok().and_then(|key| snapshot.get(&key));
    let stored = stored.ok_or_else(|| {
        refuse(Reason::NotFound, "no image was loaded under this name".to_owned())
            .hint("`quorate image list` lists the loaded images")
    })?;
    Ok(Txn::new().remove(stored.key.clone(), stored.modified))
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::NODES;
    use quorate_proto::testing::ConstantRandom;

    use super::*;

    fn packed(id: &str, names: &[&str]) -> ArchivedImage {
        ArchivedImage {
            id: id.to_owned(),
            architecture: String::new(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        }
    }

    fn load_and_commit(snapshot: &mut Snapshot, packed: &[ArchivedImage]) -> Result<usize, ApiError> {
        let (txn, _) = load(packed, snapshot, &ConstantRandom(0), Timestamp::UNIX_EPOCH)?;
        snapshot.commit(&txn).unwrap();
        Ok(txn.writes.len())
    }

    fn listing(snapshot: &Snapshot) -> Vec<String> {
        list(snapshot).into_iter().map(|image| format!("{} {}", image.name, image.id)).collect()
    }

    #[test]
    fn name_maps_to_last_loaded_image_until_removed() {
        let mut snapshot = Snapshot::default();
        assert_eq!(load_and_commit(&mut snapshot, &[packed("sha256:1", &["web:1", "web"])]), Ok(2));
        assert_eq!(
            load_and_commit(&mut snapshot, &[packed("sha256:1", &["web:1"])]),
            Ok(0),
            "an unchanged catalog is not written"
        );
        assert_eq!(load_and_commit(&mut snapshot, &[packed("sha256:2", &["web"])]), Ok(1));
        assert_eq!(listing(&snapshot), ["docker.io/library/web:1 sha256:1", "docker.io/library/web:latest sha256:2"]);
        snapshot.commit(&remove("web", &snapshot).unwrap()).unwrap();
        assert_eq!(listing(&snapshot), ["docker.io/library/web:1 sha256:1"]);
        assert_eq!(remove("web", &snapshot).unwrap_err().because, "no image was loaded under this name");
    }

    fn variant(id: &str, architecture: &str) -> ArchivedImage {
        ArchivedImage { architecture: architecture.to_owned(), ..packed(id, &["web:1"]) }
    }

    fn with_nodes(architectures: &[&str]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for architecture in architectures {
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": architecture},
                "status": {"nodeInfo": {"architecture": architecture}}});
            let document = Object::from_value(node).unwrap().to_document();
            snapshot.commit(&Txn::new().create(NODES.key(None, architecture).unwrap(), document)).unwrap();
        }
        snapshot
    }

    #[test]
    fn image_replaces_only_the_one_of_its_architecture() {
        let mut snapshot = with_nodes(&["amd64", "arm64"]);
        for (archive, expected) in [
            (vec![variant("old", "")], ["old", "old"]),
            (vec![variant("b", "arm64")], ["old", "b"]),
            (vec![variant("a", "amd64")], ["a", "b"]),
            (vec![variant("c", "arm64"), variant("d", "amd64"), variant("e", "s390x")], ["d", "c"]),
        ] {
            assert_eq!(load_and_commit(&mut snapshot, &archive), Ok(1));
            let variants = Variants::find(&"web:1".parse().unwrap(), &snapshot).unwrap();
            assert_eq!([variants.id_for("amd64"), variants.id_for("arm64")], expected.map(Some));
        }
        assert_eq!(listing(&snapshot), ["docker.io/library/web:1 d", "docker.io/library/web:1 c"]);
    }

    #[test]
    fn name_that_no_node_can_run_fails_the_whole_archive() {
        let archive = [packed("sha256:1", &["db:1"]), variant("sha256:2", "arm64")];
        let error = load_and_commit(&mut with_nodes(&["amd64"]), &archive).unwrap_err();
        assert_eq!(error.because, "docker.io/library/web:1 in the archive is for arm64, but the nodes are amd64");
    }

    #[test]
    fn unnamed_image_is_rejected_with_hint() {
        let error = load_and_commit(&mut Snapshot::default(), &[packed("sha256:1", &[])]).unwrap_err();
        assert_eq!(error.because, "image sha256:1 in the archive has no name, so pods cannot reference it");
        assert!(error.hint.unwrap().contains("docker save web:1"));
    }
}
