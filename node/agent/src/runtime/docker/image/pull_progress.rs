//! How far the engine is with an image that it fetches, from what it says of each of its layers (pure).
//!
//! Invariant: what was told never becomes less, also when the engine begins a layer anew.

use std::{collections::BTreeMap, time::Duration};

use bollard::models::CreateImageInfo;

use crate::runtime::Fetched;

/// How long an engine may say nothing while it fetches.
const FETCHING: Duration = Duration::from_secs(120);
/// How long it may when all has come: it tells nothing while it writes the end of a large layer to a slow disk. Whoever gave it up then would
/// have it fetch all of that again, and give it up again.
const UNPACKING: Duration = Duration::from_secs(30 * 60);

/// The layers of an image.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    /// Those that were spoken of, by id: how many bytes have come, and whether that is all.
    known: BTreeMap<String, (u64, bool)>,
    /// Containerd keeps them. Of layers that have all come with an earlier try, the engine then tells only that they are to come, also while it
    /// unpacks them.
    by_containerd: bool,
}

impl Layers {
    pub(crate) fn new(by_containerd: bool) -> Self {
        Self { by_containerd, ..Self::default() }
    }

    /// Takes in what the engine says next, and tells how far it is.
    pub(crate) fn take(&mut self, step: &CreateImageInfo) -> Fetched {
        let status = step.status.as_deref().unwrap_or_default();
        // Of the image as a whole it speaks by its tag.
        if let Some(id) = step.id.as_ref().filter(|_| !status.starts_with("Pulling from")) {
            let (bytes, here) = self.known.entry(id.clone()).or_default();
            let current = step.progress_detail.as_ref().and_then(|detail| u64::try_from(detail.current?).ok());
            if status == "Downloading" {
                *bytes = current.unwrap_or_default().max(*bytes);
            }
            *here |= matches!(status, "Download complete" | "Pull complete" | "Already exists");
        }
        Fetched {
            bytes: self.known.values().map(|(bytes, _)| bytes).sum(),
            layers: self.known.len(),
            here: self.known.values().filter(|(_, here)| *here).count(),
        }
    }

    /// How long the engine may say nothing now.
    pub(crate) fn patience(&self) -> Duration {
        let all_have_come = self.known.values().all(|(_, here)| *here);
        let may_have_come = self.by_containerd && self.known.values().all(|layer| *layer == (0, false));
        if !self.known.is_empty() && (all_have_come || may_have_come) { UNPACKING } else { FETCHING }
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;

    use super::*;

    #[test]
    fn what_the_engine_says_of_each_layer_adds_up() {
        let mut layers = Layers::default();
        let mut after = |id: &str, status: &str, current: Option<i64>| {
            let progress_detail = Some(ProgressDetail { current, total: None });
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.take(&CreateImageInfo { id, status, progress_detail, ..CreateImageInfo::default() })
        };
        assert_eq!(after("latest", "Pulling from library/web", None), Fetched::default());
        after("a", "Already exists", None);
        after("b", "Pulling fs layer", None);
        after("c", "Downloading", Some(7));
        assert_eq!(after("b", "Downloading", Some(30)), Fetched { bytes: 37, layers: 3, here: 1 });
        after("b", "Downloading", Some(5));
        after("b", "Download complete", None);
        assert_eq!(after("b", "Extracting", Some(90)), Fetched { bytes: 37, layers: 3, here: 2 });
    }

    #[test]
    fn an_engine_may_unpack_in_silence_for_longer_than_it_may_fetch() {
        let mut layers = Layers::default();
        let mut after = |id: &str, status: &str| {
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.take(&CreateImageInfo { id, status, ..CreateImageInfo::default() });
            layers.patience()
        };
        for (id, status) in [("a", "Pulling fs layer"), ("b", "Pulling fs layer"), ("a", "Download complete")] {
            assert_eq!(after(id, status), FETCHING, "{id}: {status}");
        }
        for (id, status) in [("b", "Download complete"), ("a", "Extracting")] {
            assert_eq!(after(id, status), UNPACKING, "{id}: {status}");
        }
    }

    #[test]
    fn an_image_that_came_with_an_earlier_try_is_unpacked_in_peace_though_nothing_is_told_of_it() {
        let mut layers = Layers::new(true);
        let mut after = |id: &str, status: &str| {
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.take(&CreateImageInfo { id, status, ..CreateImageInfo::default() });
            layers.patience()
        };
        assert_eq!(after("1", "Pulling from library/web"), FETCHING);
        for id in ["a", "b"] {
            assert_eq!(after(id, "Pulling fs layer"), UNPACKING, "{id}");
        }
        assert_eq!(
            after("a", "Download complete"),
            FETCHING,
            "so it did not come earlier, and the other is yet to come"
        );
    }
}
