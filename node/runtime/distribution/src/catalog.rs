//! Image catalog: the mapping from loaded image names to one ID per architecture (pure).
//!
//! Invariant: only a user request changes the ID that a name maps to, and an image replaces only the
//! one of its own architecture. A request for a namespace changes no name of another one, nor of the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
};

use quorate_objects::{
    image::{ANY_ARCHITECTURE, Variants, all_pinned, can_run, namespace_of, new_record},
    kinds::{CONTROLLERREVISIONS, IMAGES, JOBS, NAMESPACES, REPLICASETS},
    node_role,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    kv::txn::Txn,
    random::Random,
    rpc::image::{ImageName, LoadedImage},
};
use quorate_runtime::ArchivedImage;
use serde_json::json;

pub(super) const LOAD_FAILED: &str = "failed to load images";

/// Maximum number of names that are loaded or retained for one namespace.
const MAX_NAMESPACE_NAMES: usize = 1000;

fn invalid_archive(because: String) -> ApiError {
    ApiError::new(Reason::Invalid, LOAD_FAILED, because)
}

/// Returns the architectures of the nodes that run pods.
pub(super) fn machines(snapshot: &Snapshot) -> Vec<&str> {
    let nodes = snapshot.nodes().map(|stored| &stored.object);
    let nodes = nodes.filter(|node| !node_role::is_witness(node));
    let mut machines: Vec<&str> = Vec::new();
    for architecture in nodes.filter_map(|node| node.as_node().architecture()) {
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
/// are left out. A load for the cluster replaces the name in every namespace, so the latest load always counts.
///
/// # Errors
/// Fails if an image has no name or an invalid name, or if no node can run any image of a name.
pub(super) fn load(
    packed: &[ArchivedImage],
    namespace: Option<&str>,
    snapshot: &Snapshot,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(Txn, Vec<LoadedImage>), ApiError> {
    let (mut txn, mut loaded) = (Txn::new(), Vec::new());
    let machines = machines(snapshot);
    let names = by_name(packed)?;
    let owner = namespace.map(|namespace| admit(namespace, names.keys(), snapshot)).transpose()?;
    for (name, mut added) in names {
        let offered = added.architectures();
        added.ids.retain(|architecture, _| has_machine(&machines, architecture));
        if added.ids.is_empty() {
            let because = format!("{name} in the archive is for {offered}, but the nodes are {}", machines.join(", "));
            return Err(invalid_archive(because).hint("build the image for the platform of the nodes"));
        }
        loaded.extend(rows(&name.to_string(), &added));

        let key = quorate_objects::image::key(&name, namespace).map_err(|error| invalid_archive(error.to_string()))?;
        if namespace.is_none() {
            let text = name.to_string();
            let is_override = |record: &Object| namespace_of(record).is_some() && name_of(record) == text;
            for stored in snapshot.list(&IMAGES).filter(|stored| is_override(&stored.object)) {
                txn = txn.remove(stored.key.clone(), stored.modified);
            }
        }
        txn = match snapshot.get(&key) {
            Some(stored) => {
                let before = Variants::from_record(&stored.object);
                let after = merge(before.clone(), added, &machines);
                if after == before {
                    continue;
                }
                let mut record = stored.object.clone();
                write_variants(&mut record, &after);
                txn.update(key, stored.modified, record.to_document())
            }
            None => {
                let record = new_record(&key, &name, owner, &random.uid(), wall);
                let mut record = record.map_err(|error| invalid_archive(error.to_string()))?;
                write_variants(&mut record, &added);
                txn.create(key, record.to_document())
            }
        };
    }
    Ok((txn, loaded))
}

/// Checks that a namespace may have these names, and returns it.
fn admit<'a, 'n>(
    namespace: &str,
    names: impl Iterator<Item = &'n ImageName>,
    snapshot: &'a Snapshot,
) -> Result<&'a Object, ApiError> {
    let owner = snapshot.find(&NAMESPACES, None, namespace).filter(|stored| !stored.object.is_terminating());
    let owner = owner.ok_or_else(|| {
        ApiError::new(Reason::NotFound, LOAD_FAILED, format!("namespace {namespace:.64} does not exist"))
    })?;
    let mut all: BTreeSet<String> =
        records(Some(namespace), snapshot).map(|record| name_of(record).to_owned()).collect();
    all.extend(names.map(ImageName::to_string));
    if all.len() > MAX_NAMESPACE_NAMES {
        let because = format!("namespace {namespace} would exceed the limit of {MAX_NAMESPACE_NAMES} image names");
        return Err(
            ApiError::new(Reason::TooLarge, LOAD_FAILED, because).hint("remove some with `quorate image remove`")
        );
    }
    Ok(&owner.object)
}

/// Builds the transaction that keeps the images of a name for a namespace as `REPOSITORY@ID`.
///
/// # Errors
/// Fails if no image is loaded under the name.
pub(super) fn retain(
    name: &str,
    namespace: &str,
    snapshot: &Snapshot,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(Txn, Vec<LoadedImage>), ApiError> {
    let refuse = |reason, because: String| ApiError::new(reason, format!("failed to keep image {name:.300}"), because);
    let invalid = |error: &dyn Error| refuse(Reason::Invalid, error.to_string());
    let parsed = name.parse::<ImageName>().map_err(|error| invalid(&error))?;
    let variants = Variants::find(&parsed, namespace, snapshot).or_else(|| with_id(name, namespace, snapshot));
    let variants = variants.ok_or_else(|| refuse(Reason::NotFound, "no image is loaded under this name".to_owned()))?;
    let first_id = variants.ids.values().next().map_or("", String::as_str);
    let alias = parsed.with_digest(first_id).map_err(|error| invalid(&error))?;
    let key = quorate_objects::image::key(&alias, Some(namespace)).map_err(|error| invalid(&error))?;
    let retained = rows(&alias.to_string(), &variants);
    if snapshot.get(&key).is_some() {
        return Ok((Txn::new(), retained));
    }
    let owner = admit(namespace, [&alias].into_iter(), snapshot)?;
    let mut record = new_record(&key, &alias, Some(owner), &random.uid(), wall).map_err(|error| invalid(&error))?;
    write_variants(&mut record, &variants);
    Ok((Txn::new().create(key, record.to_document()), retained))
}

/// Returns the images of `NAME@ID`: those of the name if it still has that ID, or else the one that a workload pins.
fn with_id(reference: &str, namespace: &str, snapshot: &Snapshot) -> Option<Variants> {
    let (name, id) = reference.split_once('@')?;
    let named = Variants::find(&name.parse().ok()?, namespace, snapshot);
    named.filter(|variants| variants.ids.values().any(|known| known == id)).or_else(|| {
        let templates =
            [&REPLICASETS, &JOBS, &CONTROLLERREVISIONS].into_iter().flat_map(|kind| snapshot.list_in(kind, namespace));
        let mut pins = templates.flat_map(|stored| all_pinned(&stored.object, snapshot));
        let pin = pins.find(|pin| pin.id == id)?;
        Some(Variants { ids: BTreeMap::from([(ANY_ARCHITECTURE.to_owned(), pin.id)]) })
    })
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

fn write_variants(record: &mut Object, variants: &Variants) {
    let id = variants.ids.values().next().map(String::as_str);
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

fn name_of(record: &Object) -> &str {
    record.text(&["spec", "name"]).unwrap_or_default()
}

/// Iterates over the records of a namespace, or else over those of the cluster.
pub(super) fn records<'a>(namespace: Option<&'a str>, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Object> {
    snapshot.list(&IMAGES).map(|stored| &stored.object).filter(move |record| namespace_of(record) == namespace)
}

/// Lists the images of records in the order of their names and architectures.
pub(super) fn list<'a>(records: impl Iterator<Item = &'a Object>) -> Vec<LoadedImage> {
    records.flat_map(|record| rows(name_of(record), &Variants::from_record(record))).collect()
}

/// Builds the transaction that removes a name from the catalog.
///
/// # Errors
/// Fails if no image was loaded under the name.
pub(super) fn remove(name: &str, namespace: Option<&str>, snapshot: &Snapshot) -> Result<Txn, ApiError> {
    let refuse = |reason, because: String| ApiError::new(reason, format!("failed to remove image {name}"), because);
    let parsed: ImageName =
        name.parse().map_err(|error| refuse(Reason::BadRequest, format!("invalid image name: {error}")))?;
    let stored = quorate_objects::image::key(&parsed, namespace).ok().and_then(|key| snapshot.get(&key));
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
        let (txn, _) = load(packed, None, snapshot, &ConstantRandom(0), Timestamp::UNIX_EPOCH)?;
        snapshot.commit(&txn).unwrap();
        Ok(txn.writes.len())
    }

    fn listing(snapshot: &Snapshot) -> Vec<String> {
        list(records(None, snapshot)).into_iter().map(|image| format!("{} {}", image.name, image.id)).collect()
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
        snapshot.commit(&remove("web", None, &snapshot).unwrap()).unwrap();
        assert_eq!(listing(&snapshot), ["docker.io/library/web:1 sha256:1"]);
        assert_eq!(remove("web", None, &snapshot).unwrap_err().because, "no image was loaded under this name");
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
            let variants = Variants::find(&"web:1".parse().unwrap(), "shop", &snapshot).unwrap();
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

    #[test]
    fn namespace_has_its_own_names_until_an_administrator_loads_them_again() {
        let mut snapshot = Snapshot::default();
        for name in ["shop", "other"] {
            let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": name}});
            let document = Object::from_value(namespace).unwrap().to_document();
            snapshot.commit(&Txn::new().create(NAMESPACES.key(None, name).unwrap(), document)).unwrap();
        }
        let id = |digit: char| format!("sha256:{}", String::from(digit).repeat(64));
        let seen = |snapshot: &Snapshot, name: &str| {
            ["shop", "other"]
                .map(|it| Some(Variants::find(&name.parse().unwrap(), it, snapshot)?.id_for("")?.to_owned()))
        };
        load_and_commit(&mut snapshot, &[packed(&id('1'), &["web:1"])]).unwrap();
        let own = [packed(&id('2'), &["web:1"])];
        let (txn, _) = load(&own, Some("shop"), &snapshot, &ConstantRandom(0), Timestamp::UNIX_EPOCH).unwrap();
        snapshot.commit(&txn).unwrap();
        assert_eq!(seen(&snapshot, "web:1"), [Some(id('2')), Some(id('1'))]);
        assert_eq!(listing(&snapshot), [format!("docker.io/library/web:1 {}", id('1'))]);
        assert_eq!(remove("web:1", Some("other"), &snapshot).unwrap_err().reason, Reason::NotFound);

        let (txn, retained) = retain("web:1", "shop", &snapshot, &ConstantRandom(0), Timestamp::UNIX_EPOCH).unwrap();
        snapshot.commit(&txn).unwrap();
        load_and_commit(&mut snapshot, &[packed(&id('3'), &["web:1"])]).unwrap();
        assert_eq!(seen(&snapshot, "web:1"), [Some(id('3')), Some(id('3'))]);
        assert_eq!(seen(&snapshot, &retained[0].name), [Some(id('2')), None]);
    }
}
