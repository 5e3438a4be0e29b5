//! Image catalog: the mapping from loaded image names to IDs (pure).
//!
//! Invariant: only a user request changes the ID that a name maps to.

use quorate_agent::ArchivedImage;
use quorate_objects::{kinds::IMAGES, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    kv::txn::Txn,
    random::Random,
    rpc::image::{ImageName, LoadedImage},
};
use serde_json::json;

const LOAD_FAILED: &str = "failed to load images";

/// Builds the transaction that maps each name in an archive to its image ID.
///
/// # Errors
/// Fails if an image has no name or an invalid name.
pub(super) fn load(
    packed: &[ArchivedImage],
    snapshot: &Snapshot,
    random: &dyn Random,
    wall: Timestamp,
) -> Result<(Txn, Vec<LoadedImage>), ApiError> {
    let (mut txn, mut loaded) = (Txn::new(), Vec::new());
    let refuse = |because: String| ApiError::new(Reason::Invalid, LOAD_FAILED, because);
    for image in packed {
        if image.names.is_empty() {
            let because = format!("image {} in the archive has no name, so pods cannot reference it", image.id);
            return Err(refuse(because).hint("save the image by name: `docker save web:1 >web.tar`"));
        }
        for name in &image.names {
            let name: ImageName =
                name.parse().map_err(|error| refuse(format!("invalid image name `{name}`: {error}")))?;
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

/// Lists the loaded images in name order.
pub(super) fn list(snapshot: &Snapshot) -> Vec<LoadedImage> {
    let text = |object: &Object, field: &str| object.text(&["spec", field]).unwrap_or_default().to_owned();
    let image = |object: &Object| LoadedImage { name: text(object, "name"), id: text(object, "id"), nodes: Vec::new() };
    snapshot.list(&IMAGES).map(|stored| image(&stored.object)).collect()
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
    use quorate_proto::testing::ConstantRandom;

    use super::*;

    fn packed(id: &str, names: &[&str]) -> ArchivedImage {
        ArchivedImage { id: id.to_owned(), names: names.iter().map(|name| (*name).to_owned()).collect() }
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

    #[test]
    fn unnamed_image_is_rejected_with_hint() {
        let error = load_and_commit(&mut Snapshot::default(), &[packed("sha256:1", &[])]).unwrap_err();
        assert_eq!(error.because, "image sha256:1 in the archive has no name, so pods cannot reference it");
        assert!(error.hint.unwrap().contains("docker save web:1"));
    }
}
