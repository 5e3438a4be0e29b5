//! The durable record of what a driver may have done with a volume on this node.
//!
//! Invariant: a record is on disk before the call that it describes, and holds all that is needed
//! to undo the call without the cluster. It holds no secret.

use serde::{Deserialize, Serialize};

/// One volume on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    pub(super) driver: String,
    pub(super) handle: String,
    /// The name under which the volume was staged.
    pub(super) name: String,
    pub(super) is_block: bool,
    pub(super) allows_several_nodes: bool,
    /// Whether the volume was first used without a claim, and so without an entry in `volumesInUse`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_ungranted: bool,
    /// How the volume was connected, if it is an `iscsi` or `fc` volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) disk: Option<DiskSettings>,
    /// The boot in which the node was last allowed to stage the volume.
    pub(super) boot: String,
    /// Whether the volume has a staging directory.
    pub(super) uses_staging: bool,
    pub(super) staging: Progress,
    /// The size in bytes that the volume is known to have on this node.
    pub(super) capacity: u64,
    pub(super) publications: Vec<Publication>,
}

/// The settings of a SAN disk that all of its pods on the node share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DiskSettings {
    /// The disk and the routes to it, as JSON.
    pub(super) description: String,
    pub(super) is_read_only: bool,
}

/// The place of a volume in one pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Target {
    pub(super) pod_uid: String,
    /// The name of the PersistentVolume, or of the inline volume.
    pub(super) name: String,
    /// The volume's driver if it is built in, because it then has a directory of its own in the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) built_in_driver: Option<String>,
}

/// A target at which the volume may be published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Publication {
    pub(super) target: Target,
    pub(super) progress: Progress,
}

/// The outcome of staging or publishing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    /// The call must be repeated before the volume is used, and undone before it is forgotten.
    Uncertain,
    /// The call has succeeded, and left no mount at its path.
    Done,
    /// The call has succeeded, and holds for as long as its path is a mount point.
    Mounted,
}

impl Record {
    pub(super) fn progress_of(&self, target: &Target) -> Option<Progress> {
        self.publications.iter().find(|found| found.target == *target).map(|found| found.progress)
    }

    pub(super) fn set_progress(&mut self, target: &Target, progress: Progress) {
        self.remove_publication(target);
        self.publications.push(Publication { target: target.clone(), progress });
    }

    pub(super) fn remove_publication(&mut self, target: &Target) {
        self.publications.retain(|found| found.target != *target);
    }

    /// Marks every call as one to repeat or undo, because a reboot has ended the mounts.
    pub(super) fn invalidate(&mut self) {
        self.staging = Progress::Uncertain;
        for publication in &mut self.publications {
            publication.progress = Progress::Uncertain;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_keeps_opening() {
        let stored = concat!(
            r#"{"driver":"d","handle":"h","name":"pv","isBlock":false,"allowsSeveralNodes":false,"boot":"b","#,
            r#""usesStaging":true,"staging":"Mounted","capacity":1024,"#,
            r#""publications":[{"target":{"podUid":"u","name":"pv"},"progress":"Uncertain"}]}"#,
        );
        let record: Record = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    }
}
