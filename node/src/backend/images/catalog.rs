//! What the cluster knows of the images that users loaded: names, and the id each means (pure).
//!
//! Invariant: only a user's request changes what a name means; no node does.

use quorate_agent::Packed;
use quorate_objects::{kinds::IMAGES, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{Reason, Refusal},
    kv::txn::Txn,
    random::Random,
    rpc::image::{ImageName, LoadedImage},
};
use serde_json::json;

const NOT_LOADED: &str = "the images were not loaded";

/// Has the names in an archive mean the images in it.
///
/// # Errors
/// If an image has no name, or one that is none.
pub(super) fn load(
    packed: &[Packed],
    snapshot: &Snapshot,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(Txn, Vec<LoadedImage>), Refusal> {
    let (mut txn, mut loaded) = (Txn::new(), Vec::new());
    let refuse = |because: String| Refusal::new(Reason::Invalid, NOT_LOADED, because);
    for image in packed {
        if image.names.is_empty() {
            let because = format!("the image {} in the archive has no name, so no pod could ask for it", image.id);
            return Err(refuse(because).hint("save it by its name: `docker save web:1 >web.tar`"));
        }
        for name in &image.names {
            let name: ImageName = name.parse().map_err(|error| refuse(format!("`{name}` names no image: {error}")))?;
            let key = quorate_objects::image::key(&name).map_err(|error| refuse(error.to_string()))?;
            txn = match snapshot.get(&key) {
                Some(stored) if stored.object.text(&["spec", "id"]) == Some(&image.id) => txn,
                Some(stored) => {
                    let mut object = stored.object.clone();
                    object.set(&["spec", "id"], image.id.as_str());
                    txn.update(key, stored.modified, object.to_document())
                }
                None => {
                    let object = Object::from_value(json!({
                        "apiVersion": IMAGES.api_version(),
                        "kind": IMAGES.kind,
                        "metadata": {"name": key.name(), "uid": random.uid(), "creationTimestamp": rfc3339(wall), "generation": 1},
                        "spec": {"name": name.to_string(), "id": image.id},
                    }));
                    txn.create(key, object.map_err(|error| refuse(error.to_string()))?.to_document())
                }
            };
            loaded.push(LoadedImage { name: name.to_string(), id: image.id.clone(), nodes: Vec::new() });
        }
    }
    Ok((txn, loaded))
}

/// The images that were loaded, by name.
pub(super) fn list(snapshot: &Snapshot) -> Vec<LoadedImage> {
    let text = |object: &Object, field: &str| object.text(&["spec", field]).unwrap_or_default().to_owned();
    let image = |object: &Object| LoadedImage { name: text(object, "name"), id: text(object, "id"), nodes: Vec::new() };
    snapshot.list(&IMAGES).map(|stored| image(&stored.object)).collect()
}

/// Lets go of a name.
///
/// # Errors
/// If nothing was loaded under it.
pub(super) fn remove(name: &str, snapshot: &Snapshot) -> Result<Txn, Refusal> {
    let refuse = |reason, because: String| Refusal::new(reason, format!("the image {name} was not removed"), because);
    let parsed: ImageName =
        name.parse().map_err(|error| refuse(Reason::BadRequest, format!("that is no name: {error}")))?;
    let stored = quorate_objects::image::key(&parsed).ok().and_then(|key| snapshot.get(&key));
    let stored = stored.ok_or_else(|| {
        refuse(Reason::NotFound, "nothing was loaded under this name".to_owned())
            .hint("`quorate image list` shows what was")
    })?;
    Ok(Txn::new().remove(stored.key.clone(), stored.modified))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Zeros;

    impl Random for Zeros {
        fn fill(&self, buffer: &mut [u8]) {
            buffer.fill(0);
        }
    }

    fn packed(id: &str, names: &[&str]) -> Packed {
        Packed { id: id.to_owned(), names: names.iter().map(|name| (*name).to_owned()).collect() }
    }

    fn loaded(snapshot: &mut Snapshot, packed: &[Packed]) -> Result<usize, Refusal> {
        let (txn, _) = load(packed, snapshot, &Zeros, Timestamp::UNIX_EPOCH)?;
        snapshot.commit(&txn).unwrap();
        Ok(txn.writes.len())
    }

    fn shown(snapshot: &Snapshot) -> Vec<String> {
        list(snapshot).into_iter().map(|image| format!("{} {}", image.name, image.id)).collect()
    }

    #[test]
    fn a_name_means_what_was_loaded_last_under_it_until_it_is_removed() {
        let mut snapshot = Snapshot::default();
        assert_eq!(loaded(&mut snapshot, &[packed("sha256:1", &["web:1", "web"])]), Ok(2));
        assert_eq!(
            loaded(&mut snapshot, &[packed("sha256:1", &["web:1"])]),
            Ok(0),
            "nothing changes, nothing is written"
        );
        assert_eq!(loaded(&mut snapshot, &[packed("sha256:2", &["web"])]), Ok(1));
        assert_eq!(shown(&snapshot), ["docker.io/library/web:1 sha256:1", "docker.io/library/web:latest sha256:2"]);
        snapshot.commit(&remove("web", &snapshot).unwrap()).unwrap();
        assert_eq!(shown(&snapshot), ["docker.io/library/web:1 sha256:1"]);
        assert_eq!(remove("web", &snapshot).unwrap_err().because, "nothing was loaded under this name");
    }

    #[test]
    fn an_image_without_a_name_is_refused_with_what_to_do() {
        let refusal = loaded(&mut Snapshot::default(), &[packed("sha256:1", &[])]).unwrap_err();
        assert_eq!(refusal.because, "the image sha256:1 in the archive has no name, so no pod could ask for it");
        assert!(refusal.hint.unwrap().contains("docker save web:1"));
    }
}
