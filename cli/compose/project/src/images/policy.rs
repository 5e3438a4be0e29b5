//! The decisions about an image name: which present image counts, and whether to pull or build (pure).

use quorate_compose::PullPolicy;
use quorate_proto::rpc::image::ImageName;

use super::entry::{Entry, Origin};

/// What is known about a name before any node is asked.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts<'a> {
    pub(super) recorded: Option<&'a Entry>,
    /// The IDs that are loaded under the name.
    pub(super) loaded_ids: &'a [String],
    /// The ID of this machine's engine, if it has one.
    pub(super) engine_id: Option<&'a str>,
    /// The ID of the image that this engine has under the name.
    pub(super) local_id: Option<&'a str>,
    /// Whether running pods are pinned to a digest for the name.
    pub(super) is_deployed: bool,
}

/// The place whose image a name refers to, unless a pull supersedes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// This machine's engine.
    Engine,
    /// The project's record.
    Record,
    /// The pin of the running pods.
    Deployment,
    /// The loaded images, or else the engine of a node.
    Cluster,
}

/// Selects the source that the user has changed last.
pub(super) fn source(facts: &Facts<'_>) -> Source {
    if let Some(entry) = facts.recorded {
        // An engine that the project has not seen may hold any old image, which must not cause a downgrade.
        let seen = facts.engine_id.and_then(|engine| entry.engines.get(engine));
        let has_moved = seen.is_some_and(|seen| seen.as_deref() != facts.local_id);
        // A node's tag also moves when another machine pulls for the project.
        let is_other_image = facts.local_id.is_some_and(|id| id != entry.id);
        // If the user has loaded the engine's image since, it counts as loaded, and needs no registry.
        let is_loaded = facts.loaded_ids.iter().any(|id| Some(id.as_str()) == facts.local_id);
        let is_newly_loaded = is_loaded && entry.loaded_ids != facts.loaded_ids;
        if has_moved && is_other_image && !is_newly_loaded {
            return Source::Engine;
        }
        let is_load_removed_after_pull = facts.loaded_ids.is_empty() && entry.origin == Origin::Registry;
        if entry.loaded_ids == facts.loaded_ids || is_load_removed_after_pull {
            return Source::Record;
        }
        return Source::Cluster;
    }
    if !facts.loaded_ids.is_empty() {
        Source::Cluster
    } else if facts.is_deployed {
        Source::Deployment
    } else if facts.local_id.is_some() {
        Source::Engine
    } else {
        Source::Cluster
    }
}

/// Whether a name is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pull {
    Skip,
    /// If the pull fails, the present image is used.
    Attempt,
    Require,
}

/// Applies a policy. `present` is the origin of the present image, and `age` the number of seconds since
/// the last pull.
pub(super) fn pull(policy: PullPolicy, name: &ImageName, present: Option<Origin>, age: Option<u64>) -> Pull {
    let is_due = match (policy, present) {
        (PullPolicy::Never | PullPolicy::Build, _) => false,
        (_, None) => return Pull::Require,
        _ if name.digest().is_some() => false,
        // A user may have loaded the image because no registry has it.
        (policy, Some(Origin::Loaded)) => policy == PullPolicy::Always,
        (PullPolicy::Always, _) => return Pull::Require,
        (PullPolicy::Missing, _) => name.is_latest(),
        (PullPolicy::Every { seconds }, _) => age.is_none_or(|age| age >= u64::from(seconds)),
    };
    if is_due { Pull::Attempt } else { Pull::Skip }
}

/// Returns whether an image that has a `build` is built without trying a pull first.
pub(super) fn prefers_build(policy: Option<PullPolicy>, has_dockerfile: bool, is_loaded: bool) -> bool {
    match policy {
        Some(PullPolicy::Build | PullPolicy::Never) => true,
        None => has_dockerfile,
        // An earlier `up` has built the loaded image, and its sources may have changed.
        Some(PullPolicy::Missing) => has_dockerfile && is_loaded,
        Some(PullPolicy::Always | PullPolicy::Every { .. }) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_change_selects_the_source() {
        let mut entry = Entry { origin: Origin::Registry, id: "recorded".to_owned(), ..Entry::default() };
        entry.remember_engine("laptop", Some("old".to_owned()));
        let loaded = ["loaded".to_owned()];
        let new = Facts { engine_id: Some("laptop"), local_id: Some("old"), ..Facts::default() };
        let known = Facts { recorded: Some(&entry), ..new };
        for (facts, expected) in [
            (Facts::default(), Source::Cluster),
            (new, Source::Engine),
            (Facts { loaded_ids: &loaded, ..new }, Source::Cluster),
            (Facts { is_deployed: true, ..new }, Source::Deployment),
            (known, Source::Record),
            (Facts { local_id: Some("rebuilt"), ..known }, Source::Engine),
            (Facts { local_id: Some("recorded"), ..known }, Source::Record),
            (Facts { local_id: None, ..known }, Source::Record),
            (Facts { engine_id: Some("other"), local_id: Some("ancient"), ..known }, Source::Record),
            (Facts { loaded_ids: &loaded, ..known }, Source::Cluster),
            (Facts { loaded_ids: &loaded, local_id: Some("loaded"), ..known }, Source::Cluster),
            (Facts { loaded_ids: &loaded, local_id: Some("rebuilt"), ..known }, Source::Engine),
        ] {
            assert_eq!(source(&facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn pulls_follow_the_specification() {
        use Origin::{Engine, Loaded, Registry};
        use PullPolicy::{Always, Missing, Never};
        let hourly = PullPolicy::Every { seconds: 3600 };
        let by_digest = format!("web:latest@sha256:{}", "0".repeat(64));
        for (policy, name, present, age, expected) in [
            (Missing, "web:1", None, None, Pull::Require),
            (Missing, "web:1", Some(Registry), None, Pull::Skip),
            (Missing, "web", Some(Registry), Some(0), Pull::Attempt),
            (Missing, "web:latest", Some(Engine), None, Pull::Attempt),
            (Missing, "web", Some(Loaded), None, Pull::Skip),
            (Always, "web:1", Some(Registry), Some(0), Pull::Require),
            (Always, "web:1", Some(Loaded), None, Pull::Attempt),
            (Always, by_digest.as_str(), Some(Registry), None, Pull::Skip),
            (Never, "web", None, None, Pull::Skip),
            (hourly, "web", Some(Registry), Some(3599), Pull::Skip),
            (hourly, "web:1", Some(Registry), Some(3600), Pull::Attempt),
        ] {
            assert_eq!(pull(policy, &name.parse().unwrap(), present, age), expected, "{policy:?} {name} {present:?}");
        }
    }

    #[test]
    fn image_is_pulled_if_there_is_nothing_to_build_from() {
        assert!(prefers_build(None, true, false));
        assert!(!prefers_build(None, false, false));
        assert!(!prefers_build(Some(PullPolicy::Always), true, true));
        assert!(prefers_build(Some(PullPolicy::Build), false, false));
    }
}
