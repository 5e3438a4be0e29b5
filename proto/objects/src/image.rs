//! Resolution of image names to image IDs through stored objects.
//!
//! A name is pinned to an ID in two ways. A user imports an image for the whole cluster, or the
//! first pod of a template reports the image that it pulled and the other pods use the same one.

use quorate_proto::{
    kv::key::{Key, KeyError},
    rpc::image::{ImageName, TemplateImage},
};

use crate::{
    kinds::{CONTROLLERREVISIONS, IMAGES, JOBS, PODS, REPLICASETS},
    object::Object,
    snapshot::{Snapshot, Stored},
};

/// The key of what the cluster knows about a name that a user loaded.
///
/// # Errors
/// If the name is too long for one.
pub fn key(name: &ImageName) -> Result<Key, KeyError> {
    IMAGES.key(None, &name.to_string().replace('/', "|"))
}

/// The id of the image that a user loaded under a name.
#[must_use]
pub fn loaded<'a>(name: &ImageName, snapshot: &'a Snapshot) -> Option<&'a str> {
    snapshot.get(&key(name).ok()?)?.object.text(&["spec", "id"])
}

/// What has the template that a pod was made from, and never another: its replica set, its job, or a controller revision of its stateful
/// set or daemon set. All pods of one take the same images.
#[must_use]
pub fn template<'a>(pod: &Object, snapshot: &'a Snapshot) -> Option<&'a Stored> {
    let owner = pod.controller()?;
    if let Some(kind) = [&REPLICASETS, &JOBS].into_iter().find(|kind| kind.kind == owner.kind) {
        let stored = snapshot.find(kind, pod.namespace(), &owner.name)?;
        return (stored.object.uid() == owner.uid).then_some(&**stored);
    }
    let label = pod.label(REVISION)?;
    let mut revisions = snapshot.list_in(&CONTROLLERREVISIONS, pod.namespace()?).map(|stored| &**stored);
    revisions.find(|Stored { object, .. }| {
        let is_named = object.name() == label || object.label(REVISION) == Some(label);
        is_named && object.controller().is_some_and(|of| of.uid == owner.uid)
    })
}

/// Whether a template has another image for a container than a pod that was made from it: then the pod's was changed by hand.
#[must_use]
pub fn was_changed(template: &Object, container: &str, image: &str) -> bool {
    let mut containers = ["containers", "initContainers"].into_iter().flat_map(|list| {
        let kept = template.items(&["data", "spec", "template", "spec", list]);
        template.items(&["spec", "template", "spec", list]).iter().chain(kept)
    });
    containers.any(|of| of["name"] == container && of["image"] != image)
}

/// The label of a pod that tells its controller revision: with a stateful set the revision's name; with a daemon set a hash, which the
/// revision has in the same label.
pub const REVISION: &str = "controller-revision-hash";

/// Annotations begin so that say which image the containers of a template's pods are made from.
pub(crate) const AGREED: &str = "images.quorate.dev/";

/// The annotation for a container.
#[must_use]
pub fn pin_annotation(container: &str) -> String {
    format!("{AGREED}{container}")
}

/// What the pods of a pod's template agreed on for a container with an image of this name.
#[must_use]
pub fn pinned_for_pod(
    namespace: &str,
    pod: &str,
    uid: &str,
    container: &str,
    name: &str,
    snapshot: &Snapshot,
) -> Option<TemplateImage> {
    let pod = snapshot.find(&PODS, Some(namespace), pod).filter(|stored| stored.object.uid() == uid)?;
    pinned(&template(&pod.object, snapshot)?.object, container, name)
}

/// What the pods of a template agreed on for a container with an image of this name.
#[must_use]
pub fn pinned(template: &Object, container: &str, name: &str) -> Option<TemplateImage> {
    parse_pin(template.annotation(&pin_annotation(container))?).filter(|image| image.name == name)
}

/// All that the pods of a template agreed on.
#[must_use]
pub fn all_pinned(template: &Object) -> Vec<TemplateImage> {
    let annotations = template.strings(&["metadata", "annotations"]).into_iter();
    annotations.filter(|(name, _)| name.starts_with(AGREED)).filter_map(|(_, text)| parse_pin(text)).collect()
}

fn parse_pin(text: &str) -> Option<TemplateImage> {
    let mut words = text.split(' ').map(str::to_owned);
    Some(TemplateImage { name: words.next()?, id: words.next()?, source: words.next() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_agreed_on_is_read_again_until_the_name_changes() {
        let source = Some("docker.io/library/web@sha256:00".to_owned());
        for source in [source, None] {
            let image = TemplateImage { name: "web:1".into(), id: "sha256:11".into(), source };
            let annotations = serde_json::json!({(pin_annotation("app")): image.to_string()});
            let set = serde_json::json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "annotations": annotations}});
            let set = Object::from_value(set).unwrap();
            assert_eq!(pinned(&set, "app", "web:1"), Some(image));
            assert_eq!((pinned(&set, "app", "web:2"), pinned(&set, "other", "web:1")), (None, None));
        }
    }
}
