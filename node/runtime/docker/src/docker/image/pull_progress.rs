//! Image pull progress, aggregated from the engine's per-layer messages (pure).
//!
//! Invariant: reported progress never decreases, even if the engine restarts a layer.

use std::{collections::BTreeMap, time::Duration};

use bollard::models::CreateImageInfo;
use quorate_runtime::PullProgress;

/// Idle timeout while downloading.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Idle timeout after all layers are downloaded. The engine is silent while it finishes writing a
/// large layer to a slow disk. Aborting then would repeat the download and time out again.
const UNPACK_IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The bytes that a download must bring to restart the idle timeout. A registry that sends a trickle would
/// otherwise hold the engine's few download slots for ever.
const MIN_ADVANCE_BYTES: u64 = 64 << 10;

/// Tracks the layers of one pull.
#[derive(Debug, Default)]
pub(crate) struct LayerTracker {
    /// Bytes downloaded and completion of each reported layer, by ID.
    known: BTreeMap<String, (u64, bool)>,
    /// Whether the containerd store is used. If an earlier attempt downloaded all layers, the
    /// engine then reports them as pending even while it unpacks them.
    by_containerd: bool,
    /// Whether the engine already had one of the layers.
    has_reused: bool,
    /// The digest that the pulled name refers to.
    digest: Option<String>,
    /// The downloaded bytes when they last restarted the idle timeout.
    bytes_at_last_advance: u64,
}

impl LayerTracker {
    pub(crate) fn new(by_containerd: bool) -> Self {
        Self { by_containerd, ..Self::default() }
    }

    /// Applies a progress message and returns the overall progress.
    pub(crate) fn update(&mut self, step: &CreateImageInfo) -> PullProgress {
        let status = step.status.as_deref().unwrap_or_default();
        if let Some(digest) = status.strip_prefix("Digest: ") {
            self.digest = Some(digest.to_owned());
        }
        // The message about the whole image carries its tag as the ID.
        if let Some(id) = step.id.as_ref().filter(|_| !status.starts_with("Pulling from")) {
            let (bytes, complete) = self.known.entry(id.clone()).or_default();
            let current = step.progress_detail.as_ref().and_then(|detail| u64::try_from(detail.current?).ok());
            if status == "Downloading" {
                *bytes = current.unwrap_or_default().max(*bytes);
            }
            *complete |= matches!(status, "Download complete" | "Pull complete" | "Already exists");
            self.has_reused |= status == "Already exists";
        }
        PullProgress {
            bytes: self.known.values().map(|(bytes, _)| bytes).sum(),
            layers: self.known.len(),
            complete: self.known.values().filter(|(_, complete)| *complete).count(),
            required_space: 0,
        }
    }

    /// Returns whether the message that was just applied restarts the idle timeout.
    pub(crate) fn has_advanced(&mut self, step: &CreateImageInfo) -> bool {
        if step.status.as_deref() != Some("Downloading") {
            return true;
        }
        let bytes: u64 = self.known.values().map(|(bytes, _)| bytes).sum();
        // After a retry, a layer starts again below the bytes that are counted for it.
        let reported = step.progress_detail.as_ref().and_then(|detail| u64::try_from(detail.current?).ok());
        let counted = step.id.as_ref().and_then(|id| self.known.get(id)).map(|(bytes, _)| *bytes);
        let is_catching_up = reported.zip(counted).is_some_and(|(reported, counted)| reported < counted);
        let has_advanced = is_catching_up || bytes >= self.bytes_at_last_advance + MIN_ADVANCE_BYTES;
        if has_advanced {
            self.bytes_at_last_advance = bytes;
        }
        has_advanced
    }

    /// Returns whether a finished pull downloaded every layer. For an image that it already has,
    /// the engine reports no layers.
    pub(crate) fn downloaded_all(&self) -> bool {
        !self.known.is_empty() && !self.has_reused
    }

    /// Returns the digest of a finished pull.
    pub(crate) fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }

    /// Returns the current idle timeout.
    pub(crate) fn idle_timeout(&self) -> Duration {
        let all_complete = self.known.values().all(|(_, complete)| *complete);
        let maybe_cached = self.by_containerd && self.known.values().all(|layer| *layer == (0, false));
        if !self.known.is_empty() && (all_complete || maybe_cached) {
            UNPACK_IDLE_TIMEOUT
        } else {
            DOWNLOAD_IDLE_TIMEOUT
        }
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;

    use super::*;

    #[test]
    fn layer_progress_is_aggregated() {
        let mut layers = LayerTracker::default();
        let mut after = |id: &str, status: &str, current: Option<i64>| {
            let progress_detail = Some(ProgressDetail { current, total: None });
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.update(&CreateImageInfo { id, status, progress_detail, ..CreateImageInfo::default() })
        };
        assert_eq!(after("latest", "Pulling from library/web", None), PullProgress::default());
        after("a", "Already exists", None);
        after("b", "Pulling fs layer", None);
        after("c", "Downloading", Some(7));
        assert_eq!(
            after("b", "Downloading", Some(30)),
            PullProgress { bytes: 37, layers: 3, complete: 1, required_space: 0 }
        );
        after("b", "Downloading", Some(5));
        after("b", "Download complete", None);
        assert_eq!(
            after("b", "Extracting", Some(90)),
            PullProgress { bytes: 37, layers: 3, complete: 2, required_space: 0 }
        );
    }

    #[test]
    fn trickle_does_not_restart_the_idle_timeout() {
        let mut layers = LayerTracker::default();
        let advances = [20, 40, 70_000, 70_020, 500].map(|current| {
            let progress_detail = Some(ProgressDetail { current: Some(current), total: None });
            let (id, status) = (Some("a".to_owned()), Some("Downloading".to_owned()));
            let step = CreateImageInfo { id, status, progress_detail, ..CreateImageInfo::default() };
            layers.update(&step);
            layers.has_advanced(&step)
        });
        assert_eq!(advances, [false, false, true, false, true]);
    }

    #[test]
    fn idle_timeout_is_longer_while_unpacking() {
        let mut layers = LayerTracker::default();
        let mut after = |id: &str, status: &str| {
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.update(&CreateImageInfo { id, status, ..CreateImageInfo::default() });
            layers.idle_timeout()
        };
        for (id, status) in [("a", "Pulling fs layer"), ("b", "Pulling fs layer"), ("a", "Download complete")] {
            assert_eq!(after(id, status), DOWNLOAD_IDLE_TIMEOUT, "{id}: {status}");
        }
        for (id, status) in [("b", "Download complete"), ("a", "Extracting")] {
            assert_eq!(after(id, status), UNPACK_IDLE_TIMEOUT, "{id}: {status}");
        }
    }

    #[test]
    fn cached_containerd_layers_get_unpack_timeout() {
        let mut layers = LayerTracker::new(true);
        let mut after = |id: &str, status: &str| {
            let (id, status) = (Some(id.to_owned()), Some(status.to_owned()));
            layers.update(&CreateImageInfo { id, status, ..CreateImageInfo::default() });
            layers.idle_timeout()
        };
        assert_eq!(after("1", "Pulling from library/web"), DOWNLOAD_IDLE_TIMEOUT);
        for id in ["a", "b"] {
            assert_eq!(after(id, "Pulling fs layer"), UNPACK_IDLE_TIMEOUT, "{id}");
        }
        assert_eq!(
            after("a", "Download complete"),
            DOWNLOAD_IDLE_TIMEOUT,
            "a completed download shows that the other layer is still pending"
        );
    }
}
