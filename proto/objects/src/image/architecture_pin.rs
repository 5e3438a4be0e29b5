//! Pins per architecture.
//!
//! One name has another image ID on each architecture, so each has its own pin. They are listed in one
//! annotation next to the template's *first pin*. An architecture without a pin starts from the first
//! pin's digest, so that all run the same release.
//!
//! Invariant: a pin changes only if a member reports that exactly this pin's image is gone.

use quorate_proto::rpc::image::TemplateImage;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    pin::{annotated_pin, is_plausible, pin_annotation, pin_record},
    template_owner,
};
use crate::{
    kinds::{NODES, PODS},
    object::Object,
    snapshot::Snapshot,
};

/// The annotation with the list of pins. No container has this name, because it contains a dot.
const ANNOTATION: &str = "images.quorate.dev/by.architecture";

/// The pin of one container on one architecture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ArchitecturePin {
    container: String,
    architecture: String,
    pub(super) image: TemplateImage,
    /// The ID of the previous pin, whose image was gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces: Option<String>,
}

/// Returns the pins in one object's annotation. As with first pins, a malformed one is ignored.
pub(super) fn listed_pins(holder: &Object) -> Vec<ArchitecturePin> {
    let mut pins: Vec<ArchitecturePin> =
        holder.annotation(ANNOTATION).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    pins.retain(|pin| is_plausible(&pin.image));
    pins
}

/// Identifies the pin that a container follows on one machine.
#[derive(Debug, Clone, Copy)]
pub struct PinSlot<'a> {
    /// The container's name, or the pin name of an image volume.
    pub container: &'a str,
    /// The image's name in the container.
    pub image: &'a str,
    /// The machine's architecture. If it is empty, the machine follows the first pin.
    pub architecture: &'a str,
}

/// The pins that concern one [`PinSlot`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pins {
    /// The pin for the machine's architecture.
    pub own: Option<TemplateImage>,
    /// The ID of the pin that `own` has replaced.
    pub replaced: Option<String>,
    /// The first pin of any architecture.
    pub first: Option<TemplateImage>,
    /// Whether `first` is the pin of another architecture. Earlier releases did not record theirs.
    pub is_first_foreign: bool,
}

impl PinSlot<'_> {
    /// Looks up the pins of a template.
    #[must_use]
    pub fn find(self, template: &Object, snapshot: &Snapshot) -> Pins {
        self.read(template, pin_record(template, snapshot))
    }

    /// Reads the pins from a template and its pin record. Those of the template take precedence.
    #[must_use]
    pub fn read(self, template: &Object, record: Option<&Object>) -> Pins {
        let holders = || [Some(template), record].into_iter().flatten();
        // Removing the first pin from a Job voids the others too.
        let Some(first) = holders().find_map(|holder| annotated_pin(holder, self.container, self.image)) else {
            return Pins::default();
        };
        if self.architecture.is_empty() {
            return Pins { own: Some(first.clone()), first: Some(first), ..Pins::default() };
        }
        let mut listed: Vec<ArchitecturePin> = holders().flat_map(listed_pins).collect();
        listed.retain(|pin| pin.container == self.container && pin.image.name == self.image);
        let own = listed.iter().find(|pin| pin.architecture == self.architecture);
        Pins {
            own: own.map(|pin| pin.image.clone()),
            replaced: own.and_then(|pin| pin.replaces.clone()),
            is_first_foreign: listed.iter().any(|pin| pin.architecture != self.architecture && pin.image == first),
            first: Some(first),
        }
    }

    /// Pins `image` in `holder`, given the `current` pins. `gone` is the pin that it is to replace.
    /// Returns `false`, and changes nothing, if another report was first.
    #[must_use]
    pub fn write(
        self,
        holder: &mut Object,
        current: &Pins,
        image: &TemplateImage,
        gone: Option<&TemplateImage>,
    ) -> bool {
        if current.own.is_some() && current.own.as_ref() != gone {
            return false;
        }
        let is_first_gone = gone.is_some() && current.first.as_ref() == gone && !current.is_first_foreign;
        if current.first.is_none() || is_first_gone {
            holder.set(&["metadata", "annotations", &pin_annotation(self.container)], image.to_string());
        }
        if self.architecture.is_empty() {
            return true;
        }
        let mut listed = listed_pins(holder);
        // Without a first pin, the container's listed pins are left over from another image.
        let stays = |pin: &ArchitecturePin| current.first.is_some() && pin.architecture != self.architecture;
        listed.retain(|pin| pin.container != self.container || stays(pin));
        listed.push(ArchitecturePin {
            container: self.container.to_owned(),
            architecture: self.architecture.to_owned(),
            image: image.clone(),
            replaces: gone.map(|gone| gone.id.clone()).filter(|id| *id != image.id),
        });
        holder.set(&["metadata", "annotations", ANNOTATION], json!(listed).to_string());
        true
    }
}

/// Returns the architecture of a pod's node, or an empty string if it is unknown.
#[must_use]
pub fn node_architecture<'a>(pod: &Object, snapshot: &'a Snapshot) -> &'a str {
    let node = pod.as_pod().node_name().and_then(|name| snapshot.find(&NODES, None, name));
    node.and_then(|node| node.object.as_node().architecture()).unwrap_or_default()
}

/// Looks up the pins for a container with image `image` in a pod's template, on the pod's node.
#[must_use]
pub fn pins_for_pod(namespace: &str, pod: &str, uid: &str, container: &str, image: &str, snapshot: &Snapshot) -> Pins {
    let pod = snapshot.find(&PODS, Some(namespace), pod).filter(|stored| stored.object.uid() == uid);
    let Some(pod) = pod else { return Pins::default() };
    let Some(template) = template_owner(&pod.object, snapshot) else { return Pins::default() };
    let architecture = node_architecture(&pod.object, snapshot);
    PinSlot { container, image, architecture }.find(&template.object, snapshot)
}

/// Returns the architectures on which a template has pinned a container's image.
#[must_use]
pub fn pinned_architectures(template: &Object, container: &str, image: &str, snapshot: &Snapshot) -> Vec<String> {
    let listed = [Some(template), pin_record(template, snapshot)].into_iter().flatten().flat_map(listed_pins);
    listed.filter(|pin| pin.container == container && pin.image.name == image).map(|pin| pin.architecture).collect()
}

/// Returns whether any pin of a template has replaced another.
#[must_use]
pub fn has_replaced_pin(template: &Object, snapshot: &Snapshot) -> bool {
    let mut listed = [Some(template), pin_record(template, snapshot)].into_iter().flatten().flat_map(listed_pins);
    listed.any(|pin| pin.replaces.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(architecture: &str) -> PinSlot<'_> {
        PinSlot { container: "app", image: "web:1", architecture }
    }

    fn image(id: &str) -> TemplateImage {
        TemplateImage { name: "web:1".into(), id: format!("sha256:{id}"), source: None }
    }

    fn template() -> Object {
        Object::from_value(json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web"}})).unwrap()
    }

    fn report(template: &mut Object, architecture: &str, id: &str, gone: Option<&str>) -> bool {
        let current = slot(architecture).read(template, None);
        slot(architecture).write(template, &current, &image(id), gone.map(image).as_ref())
    }

    #[test]
    fn first_report_of_each_architecture_wins() {
        let mut template = template();
        assert!(report(&mut template, "amd64", "a", None));
        assert!(!report(&mut template, "amd64", "late", None));
        let unpinned = Pins { first: Some(image("a")), is_first_foreign: true, ..Pins::default() };
        assert_eq!(slot("arm64").read(&template, None), unpinned);
        assert!(report(&mut template, "arm64", "b", None));
        let own = ["amd64", "arm64", ""].map(|machine| slot(machine).read(&template, None).own);
        assert_eq!(own, ["a", "b", "a"].map(|id| Some(image(id))));
    }

    #[test]
    fn only_the_pin_that_is_gone_is_replaced() {
        let mut template = template();
        assert!(report(&mut template, "amd64", "a", None));
        assert!(report(&mut template, "arm64", "b", Some("a")));
        assert_eq!(slot("").read(&template, None).first, Some(image("a")), "amd64 nodes may still have it");
        assert!(report(&mut template, "amd64", "new", Some("a")));
        assert!(!report(&mut template, "amd64", "late", Some("a")));
        let pins = slot("amd64").read(&template, None);
        assert_eq!([pins.own, pins.first], [Some(image("new")), Some(image("new"))]);
        assert_eq!(pins.replaced.as_deref(), Some("sha256:a"));
        assert_eq!(slot("arm64").read(&template, None).own, Some(image("b")));
    }
}
