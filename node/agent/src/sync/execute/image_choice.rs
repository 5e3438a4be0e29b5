//! The choice of a container's image: its pin, the first pin's release, a loaded image or the tag.
//!
//! Invariant: a pin is given up only if no reachable node has its image and the registry has answered
//! that it does not have the digest. An image that is named by digest has no tag to fall back to.

use quorate_objects::image::can_run;
use quorate_proto::rpc::image::{ImageName, TemplateImage};
use quorate_runtime::{FailureCause, Image, RuntimeError};

use super::{
    ActionError, ActionExecutor,
    image_pull::{ImageRequest, PinnedImageMiss, PinnedLookup, pull_failure},
};
use crate::{
    status::event::Event,
    sync::runtime_spec::{ImageSource, PullPolicy},
};

/// Why neither the registry nor a node provided a pinned image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MissCause {
    /// A source may still have it, so the next attempt asks again.
    Undecided,
    /// It exists only for other architectures.
    OtherArchitecture,
    /// No source has it.
    Gone,
}

fn classify(miss: &PinnedImageMiss) -> MissCause {
    let is_on_other_architecture = match miss.peers {
        RuntimeError::NotFound(_) => false,
        RuntimeError::ArchitectureMismatch { .. } => true,
        // A node was busy, or its transfer broke off.
        _ => return MissCause::Undecided,
    };
    match miss.registry.as_ref().map(RuntimeError::cause) {
        Some(Some(FailureCause::PlatformNotFound)) => MissCause::OtherArchitecture,
        None if is_on_other_architecture => MissCause::OtherArchitecture,
        None | Some(Some(FailureCause::ImageNotFound)) => MissCause::Gone,
        Some(_) => MissCause::Undecided,
    }
}

impl ActionExecutor {
    /// Obtains the image that the container must run, and pins it if this node is the first to know it.
    pub(super) async fn choose_image(&self, request: ImageRequest<'_>) -> Result<Image, ActionError> {
        let source = request.source;
        if let Some(pin) = &source.pinned {
            return match self.look_up_pinned(request, pin).await? {
                PinnedLookup::Found(image) => Ok(image),
                PinnedLookup::Missing(miss) => self.recover(request, pin, *miss).await,
            };
        }
        if let Some(first) = &source.first_pin {
            return self.follow_first_pin(request, first).await;
        }
        if let Some(pin) = Box::pin(self.await_shared_pull(request)).await?
            && let PinnedLookup::Found(image) = self.look_up_pinned(request, &pin).await?
        {
            return Ok(image);
        }
        let image = self.resolve_unpinned(request).await?;
        // During a long pull, another architecture may have pinned another release.
        let first = self.images.pins(request.pod, request.pin_name, request.image).first;
        match first.filter(|first| source.can_pin && first.source.is_some() && first.source != image.source) {
            Some(first) => self.follow_first_pin(request, &first).await,
            None => self.propose(request, as_pin(request, &image), image, None).await,
        }
    }

    /// Obtains this architecture's image of the release that the template pinned first. If that
    /// release has none, the name is resolved again.
    async fn follow_first_pin(&self, request: ImageRequest<'_>, first: &TemplateImage) -> Result<Image, ActionError> {
        let image = match self.look_up_pinned(request, first).await? {
            PinnedLookup::Found(image) => image,
            PinnedLookup::Missing(miss) => return self.recover(request, first, *miss).await,
        };
        if !can_run(&request.source.machine, &image.architecture) {
            let image = self.resolve_unpinned(request).await?;
            return self.propose(request, as_pin(request, &image), image, None).await;
        }
        // Keep the pinned ID if it finds the image here, because engines report different IDs.
        let is_same = self.runtime.image(&first.id).await.map_err(ActionError::without_event)?.is_some();
        let id = if is_same { first.id.clone() } else { image.id.clone() };
        self.propose(request, TemplateImage { id, ..first.clone() }, image, None).await
    }

    /// Finds another image for a pin that no source provided, if the cause allows that.
    async fn recover(
        &self,
        request: ImageRequest<'_>,
        pin: &TemplateImage,
        miss: PinnedImageMiss,
    ) -> Result<Image, ActionError> {
        let is_named_by_digest = pin.name.parse::<ImageName>().is_ok_and(|name| name.digest().is_some());
        let cause = if is_named_by_digest { MissCause::Undecided } else { classify(&miss) };
        if cause == MissCause::Undecided {
            if let Some(error) = &miss.registry
                && let Some(image) = self.previous_image(request, error).await?
            {
                return Ok(image);
            }
            return Err(miss.into_error(request, pin));
        }

        // The registry has just answered, and the local tag may be older than the pin.
        let policy = if pin.source.is_some() { PullPolicy::Always } else { request.source.policy };
        let source = ImageSource { policy, last: None, ..request.source.clone() };
        let image = match self.resolve_unpinned(ImageRequest { source: &source, ..request }).await {
            Ok(image) => image,
            // The image never came from a registry, so a registry's error would mislead.
            Err(_) if pin.source.is_none() && source.loaded.is_none() => return Err(miss.into_error(request, pin)),
            Err(error) => return Err(error),
        };
        let own = as_pin(request, &image);
        if own == *pin {
            return Ok(image);
        }
        if cause == MissCause::Gone && own.id != pin.id {
            let message = format!(
                "Pinned image {} is on no reachable node and in no registry; falling back to {:?}, which is now {}",
                pin.id, own.name, own.id
            );
            let event = Event::warning("PinnedImageGone", message).with_field_path(request.field);
            self.record_event(request.pod, event).await;
        }
        // The first pin stays if other architectures still have its image.
        let is_in_use_elsewhere = matches!(miss.peers, RuntimeError::ArchitectureMismatch { .. });
        let is_replaced = request.source.pinned.is_some() || cause == MissCause::Gone && !is_in_use_elsewhere;
        self.propose(request, own, image, is_replaced.then_some(pin)).await
    }

    /// Resolves the name through the loaded images, or else locally or through its registry.
    async fn resolve_unpinned(&self, request: ImageRequest<'_>) -> Result<Image, ActionError> {
        let Some(loaded) = &request.source.loaded else { return self.resolve_by_name(request).await };
        let (name, machine) = (request.image, &request.source.machine);
        let Some(id) = loaded.id_for(machine) else {
            let message = format!(
                "image {name:?} is loaded only for {}, and this node is {machine}; load an archive for {machine} \
                 under the same name, or run the pod on another node",
                loaded.architectures()
            );
            return Err(pull_failure(request, RuntimeError::Rejected(message), false));
        };
        let variant = TemplateImage { name: name.to_owned(), id: id.to_owned(), source: None };
        self.get_pinned(request, &variant).await
    }

    /// Proposes `own`, which describes `image`, as the template's pin in place of `gone`. Returns the
    /// image of the proposal that won.
    async fn propose(
        &self,
        request: ImageRequest<'_>,
        own: TemplateImage,
        image: Image,
        gone: Option<&TemplateImage>,
    ) -> Result<Image, ActionError> {
        // The host may emulate the image's architecture, but the other nodes may not.
        if !request.source.can_pin || !can_run(&request.source.machine, &image.architecture) {
            return Ok(image);
        }
        self.images.record_present(&image.id);
        let pinned = self.images.pin_image(request.pod, request.pin_name, own.clone(), gone).await;
        if pinned.id == own.id {
            return Ok(image);
        }
        self.get_pinned(request, &pinned).await
    }
}

fn as_pin(request: ImageRequest<'_>, image: &Image) -> TemplateImage {
    TemplateImage { name: request.image.to_owned(), id: image.id.clone(), source: image.source.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_is_gone_only_if_every_source_denies_having_it() {
        use FailureCause::{CredentialsRejected, ImageNotFound, PlatformNotFound, RegistryUnreachable};
        use MissCause::{Gone, OtherArchitecture, Undecided};
        let answered = |cause| Some(RuntimeError::diagnosed(cause, "the registry's answer"));
        let absent = RuntimeError::NotFound("no reachable node has the image".to_owned());
        let busy = RuntimeError::Rejected("node n2 is busy".to_owned());
        let unfit = RuntimeError::ArchitectureMismatch { image: "amd64".to_owned(), machine: "arm64".to_owned() };
        for (registry, peers, expected) in [
            (answered(ImageNotFound), &absent, Gone),
            (answered(ImageNotFound), &unfit, Gone),
            (None, &absent, Gone),
            (answered(ImageNotFound), &busy, Undecided),
            (answered(RegistryUnreachable), &absent, Undecided),
            (answered(CredentialsRejected), &absent, Undecided),
            (Some(RuntimeError::Rejected("503 Service Unavailable".to_owned())), &absent, Undecided),
            (answered(PlatformNotFound), &unfit, OtherArchitecture),
            (None, &unfit, OtherArchitecture),
        ] {
            let miss = PinnedImageMiss { registry, peers: peers.clone() };
            assert_eq!(classify(&miss), expected, "{miss:?}");
        }
    }
}
