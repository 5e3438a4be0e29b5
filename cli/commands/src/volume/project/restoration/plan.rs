//! The choice of the claims that the restore of a project replaces, and of their backups (pure).

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    compose::{PIN_CLAIM, PROJECT_CLAIM},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{BackedUpVolume, BackupSnapshot, VolumeSummary},
};
use quorate_storage::{
    volume_backup::selection::{self, SelectError, SiteMoment, WantedClaim},
    volume_operation::create::Hold,
};
use serde::{Deserialize, Serialize};

use super::{Project, Sources};
use crate::volume::{backups::selection_error, restore::has_data};

/// What the cluster and the backup target have of a project, and what the user asks for.
pub(super) struct Situation<'a> {
    /// The name of the project.
    pub(super) name: &'a str,
    pub(super) project: &'a Project,
    pub(super) sources: &'a Sources,
    /// Empty if the user may not list nodes.
    pub(super) nodes: &'a [Object],
    /// The node that is to get the volumes.
    pub(super) node: Option<&'a str>,
    /// Whether the volumes return to the time of the site backup, instead of their latest backups.
    pub(super) is_point_in_time: bool,
    pub(super) namespace: &'a str,
    /// The time, as a Unix timestamp.
    pub(super) now: i64,
    /// The summary of the errors.
    pub(super) what: &'a str,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The claims to restore, by the ID of their backup.
    pub(super) restores: BTreeMap<String, Vec<String>>,
    /// Those of them whose current data is replaced, and can be brought back.
    pub(super) replaced: BTreeSet<String>,
    /// The ID of the backup of each separate volume, by its claim. One that has files keeps them.
    pub(super) separate: BTreeMap<String, String>,
    /// The claims that have no data and get none.
    pub(super) unrestorable: Vec<ApiError>,
    pub(super) warnings: Vec<String>,
    /// Whether the data on a node that is not Ready is given up.
    pub(super) gives_up_node: bool,
}

impl Plan {
    pub(super) fn new(situation: &Situation<'_>) -> Result<Self, ApiError> {
        let project = situation.project;
        let mut plan = Self::default();
        if let Some(node) = situation.node.filter(|node| !situation.is_ready(node)) {
            let because = format!("node/{node} is not Ready, or does not exist");
            return Err(ApiError::new(Reason::Conflict, situation.what, because).hint("`quorate nodes` lists them"));
        }
        let mut chosen = BTreeMap::new();
        for claim in situation.wanted_claims() {
            match situation.choose(claim) {
                Ok(backup) => drop(chosen.insert(claim, backup)),
                Err(SelectError::NoBackup(_) | SelectError::MissingClaim { .. }) => plan.leave_out(situation, claim),
                Err(error) if situation.is_separate(claim) => {
                    let command = format!("quorate restore claim {claim} -n {}", situation.namespace);
                    plan.warnings.push(format!("volume {claim} needs `{command}`, because {error}"));
                }
                Err(error) => return Err(selection_error(situation.what, &error, situation.namespace)),
            }
        }
        // The release that has written a backup may mount a claim that has been deleted since.
        let ids: BTreeSet<String> = chosen.values().cloned().collect();
        for backup in situation.sources.volumes.iter().filter(|backup| ids.contains(&backup.id)) {
            for volume in backup.volumes.iter().filter(|volume| situation.is_deleted(volume)) {
                chosen.entry(&volume.claim).or_insert_with(|| backup.id.clone());
            }
        }

        let is_lost = |volume: &VolumeSummary| volume.volume.is_some() && !situation.is_on_ready_node(volume);
        let has_lost_claim = chosen.keys().any(|claim| project.volume(claim).is_some_and(is_lost));
        for (claim, backup) in chosen {
            if let Some(volume) = project.volume(claim).filter(|volume| volume.copies > 0) {
                // After the loss of a machine, the data on the others is newer than any backup.
                if has_lost_claim && situation.is_on_ready_node(volume) {
                    plan.warnings.push(format!("volume {claim} is on a node that is Ready, and keeps its data"));
                    continue;
                }
                plan.replace(situation, volume)?;
            }
            if situation.is_separate(claim) {
                plan.replaced.remove(claim);
                plan.separate.insert(claim.to_owned(), backup);
            } else {
                plan.restores.entry(backup).or_default().push(claim.to_owned());
            }
        }
        let creates_objects = situation.sources.objects.as_ref().is_some_and(|objects| !objects.created.is_empty());
        if plan.restores.is_empty() && plan.separate.is_empty() && !creates_objects {
            let hint = format!("`quorate backup list -n {}` lists the backups", situation.namespace);
            return Err(ApiError::new(Reason::NotFound, situation.what, "found no backup of its volumes").hint(hint));
        }
        Ok(plan)
    }

    /// Returns whether the restored Compose files need not be those of the release that has written the restored data.
    /// `backups` is oldest first.
    pub(super) fn has_other_files(&self, backups: &[BackupSnapshot]) -> bool {
        let has_files = |backup: &&BackupSnapshot| {
            self.restores.get(&backup.id).is_some_and(|it| it.iter().any(|name| name == PROJECT_CLAIM))
        };
        let of_data = backups.iter().rfind(|backup| self.restores.contains_key(&backup.id));
        let Some((of_files, of_data)) = backups.iter().find(has_files).zip(of_data) else { return false };
        let release =
            |backup: &BackupSnapshot| backup.volumes.iter().find_map(|it| Some(it.release.as_ref()?.id.clone()));
        // The `up` that has made a copy had already read the next release's files.
        let are_of_next = of_files.is_before_release && !self.replaced.contains(PROJECT_CLAIM);
        are_of_next || release(of_files) != release(of_data)
    }

    /// Records what becomes of the data that a claim has, unless the restore must not give it up.
    fn replace(&mut self, situation: &Situation<'_>, volume: &VolumeSummary) -> Result<(), ApiError> {
        let (claim, Some(current)) = (&volume.claim, volume.node.as_deref()) else { return Ok(()) };
        let (because, hint) = match (situation.is_ready(current), situation.node) {
            (true, Some(node)) if node != current => (
                format!("node/{current} has the data of volume {claim} and is Ready"),
                format!("`quorate compose move {node}` moves the project, and loses nothing"),
            ),
            (false, None) => (
                format!("node/{current} has the data of volume {claim} and is not Ready"),
                "wait for it; or, if the machine is lost for good, name another one with `--node NODE`".to_owned(),
            ),
            (true, _) => {
                self.replaced.insert(claim.clone());
                return Ok(());
            }
            (false, Some(_)) => {
                self.gives_up_node = true;
                self.warnings
                    .push(format!("the copy of volume {claim} on node/{current} is given up, even if it returns"));
                return Ok(());
            }
        };
        Err(ApiError::new(Reason::Conflict, situation.what, because).hint(hint))
    }

    /// Records a claim that has no backup.
    fn leave_out(&mut self, situation: &Situation<'_>, claim: &str) {
        let volume = situation.project.volume(claim);
        if volume.is_some_and(|volume| volume.copies > 0 && situation.is_on_ready_node(volume)) {
            self.warnings.push(format!("volume {claim} is not in the backup, and keeps its data"));
            return;
        }
        let stored = situation.project.claims.iter().find(|stored| stored.name() == claim);
        if stored.is_some_and(|stored| stored.as_claim().bound_volume().is_none() && !Hold::awaits_data(stored)) {
            return; // It has never had data.
        }
        let error =
            ApiError::new(Reason::NotFound, format!("cannot restore volume {claim}"), "it is not in the backup");
        let hint = "its services wait; to start with an empty volume, delete the claim and run `quorate compose up`";
        self.unrestorable.push(error.hint(hint));
    }
}

impl Situation<'_> {
    /// A user who may not list nodes knows only those of the volumes. The cluster decides about the others.
    fn is_ready(&self, name: &str) -> bool {
        if self.nodes.is_empty() {
            return !self.project.volumes.iter().any(|it| it.node.as_deref() == Some(name) && it.is_node_unready);
        }
        self.nodes.iter().any(|node| node.name() == name && node.as_node().is_ready())
    }

    /// Returns whether the project has volumes, and has lost none of them.
    fn has_all_data(&self) -> bool {
        let mut bound = self.project.volumes.iter().filter(|volume| volume.volume.is_some()).peekable();
        bound.peek().is_some() && bound.all(|volume| volume.copies > 0 && self.is_on_ready_node(volume))
    }

    fn is_on_ready_node(&self, volume: &VolumeSummary) -> bool {
        volume.node.as_deref().is_some_and(|node| self.is_ready(node))
    }

    /// Returns whether a volume of a backup was the project's, and has no claim any longer.
    fn is_deleted(&self, volume: &BackedUpVolume) -> bool {
        let mut claims = self.project.claims.iter().chain(&self.project.other_claims);
        volume.release.as_ref().is_some_and(|release| release.project == self.name)
            && volume.claim != PIN_CLAIM
            && claims.all(|claim| claim.name() != volume.claim)
    }

    /// The latest backup of a claim tells this once the claim is deleted.
    fn is_separate(&self, claim: &str) -> bool {
        if self.project.volume(claim).is_some() {
            return self.project.separate_path(claim).is_some();
        }
        let latest = self.sources.volumes.iter().rev().find_map(|backup| selection::volume_of(backup, claim));
        latest.is_some_and(|volume| volume.is_separate)
    }

    /// Returns the project's claims, with those that only its backups still know.
    fn wanted_claims(&self) -> BTreeSet<&str> {
        let Sources { volumes: backups, named, objects, .. } = self.sources;
        let mut wanted: BTreeSet<&str> = self.project.volumes.iter().map(|volume| volume.claim.as_str()).collect();
        wanted.extend(objects.iter().flat_map(|objects| objects.claims.keys()).map(String::as_str));
        if self.project.workloads.is_empty() && !self.is_point_in_time {
            // A backup with the project claim has the whole project. Without one, each service was backed up apart.
            let mut relevant: Vec<&BackupSnapshot> = backups.iter().collect();
            let identity = objects.as_ref().and_then(|objects| objects.namespace_identity.as_deref());
            let is_own = |backup: &&BackupSnapshot| !backup.is_of_earlier_namespace && backup.may_be_of(identity);
            // The claims of other namespaces serve only to tell the user that a backup must be chosen.
            if relevant.iter().any(is_own) {
                relevant.retain(is_own);
            }
            let whole = relevant.iter().copied().rfind(|backup| selection::volume_of(backup, PROJECT_CLAIM).is_some());
            let of_project = relevant.iter().flat_map(|backup| &backup.volumes).filter(|volume| {
                volume.is_separate && volume.release.as_ref().is_some_and(|release| release.project == self.name)
            });
            wanted.extend(of_project.map(|volume| volume.claim.as_str()));
            if let Some(backup) = named.as_ref().or(whole) {
                relevant = vec![backup];
            }
            wanted.extend(relevant.iter().flat_map(|backup| &backup.volumes).map(|volume| volume.claim.as_str()));
        }
        // On another node, the services of a pin claim would start with empty directories.
        wanted.remove(PIN_CLAIM);
        for other in self.project.other_claims.iter().filter(|other| has_data(other) && !other.is_terminating()) {
            wanted.remove(other.name());
        }
        wanted
    }

    /// Returns the ID of a claim's backup.
    fn choose(&self, claim: &str) -> Result<String, SelectError> {
        let Sources { volumes: backups, named, objects, .. } = self.sources;
        // The backup of the project's other data lacks a separate volume.
        let named =
            named.as_ref().filter(|named| !self.is_separate(claim) || selection::volume_of(named, claim).is_some());
        let current = self.project.volume(claim).and_then(|volume| volume.volume.as_deref());
        // The site backup tells which volume a deleted claim had.
        if let Some(objects) = objects
            && let Some(earlier) = objects.claims.get(claim)
            && named.is_none()
            && (current.is_none() || self.is_point_in_time)
        {
            let moment = SiteMoment::new(objects, self.is_point_in_time);
            let wanted = WantedClaim { name: claim, volume: Some(earlier.as_str()) };
            return selection::select_for_site(backups, wanted, moment, self.now).map(|backup| backup.id);
        }
        let wanted = [WantedClaim { name: claim, volume: current }];
        let selected = match named {
            None if self.has_all_data() => selection::select_over_data(backups, &wanted, self.now),
            _ => selection::select(backups, &wanted, named.map(|backup| backup.id.as_str()), self.now),
        };
        selected.map(|backup| backup.id.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Plans the restore of claims that are on these nodes. Of `n1`, `n2` and `n3`, only `n1` is not Ready.
    fn plan(placed: &[(&str, &str)], node: Option<&str>) -> Result<Plan, ApiError> {
        plan_as(true, placed, node)
    }

    fn plan_as(lists_nodes: bool, placed: &[(&str, &str)], node: Option<&str>) -> Result<Plan, ApiError> {
        let summary = |(claim, node): &(&str, &str)| VolumeSummary {
            claim: (*claim).to_owned(),
            volume: Some((*claim).to_owned()),
            node: Some((*node).to_owned()),
            copies: 1,
            is_node_unready: *node == "n1",
            ..VolumeSummary::default()
        };
        let project = Project { volumes: placed.iter().map(summary).collect(), ..Project::default() };
        let backup = |id: &str, claims: &[&str]| {
            let volume = |claim: &&str| BackedUpVolume {
                claim: (*claim).to_owned(),
                directory: (*claim).to_owned(),
                ..BackedUpVolume::default()
            };
            BackupSnapshot {
                id: id.to_owned(),
                volumes: claims.iter().map(volume).collect(),
                ..BackupSnapshot::default()
            }
        };
        let mut volumes =
            vec![backup("a", &[PROJECT_CLAIM, "db", "removed"]), backup("b", &[PROJECT_CLAIM, PIN_CLAIM, "db"])];
        volumes[1].is_before_release = true;
        let sources = Sources { volumes, named: None, objects: None, is_tenant: false };
        let nodes = [("n1", "Unknown"), ("n2", "True"), ("n3", "True")].map(|(name, ready)| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            Object::from_value(
                json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}),
            )
            .unwrap()
        });
        Plan::new(&Situation {
            name: "shop",
            project: &project,
            sources: &sources,
            nodes: if lists_nodes { &nodes } else { &[] },
            node,
            is_point_in_time: false,
            namespace: "shop",
            now: 0,
            what: "failed",
        })
    }

    #[test]
    fn deleted_project_gets_the_claims_of_its_latest_backup() {
        assert_eq!(json!(plan(&[], None).unwrap().restores), json!({"b": [PROJECT_CLAIM, "db"]}));
    }

    #[test]
    fn copy_before_a_release_is_chosen_only_if_data_is_lost() {
        let chosen = |on: &str, node| Vec::from_iter(plan(&[("db", on)], node).unwrap().restores.into_keys());
        assert_eq!([chosen("n2", None), chosen("n1", Some("n2"))], [["a"], ["b"]]);
    }

    #[test]
    fn files_from_the_copy_before_a_release_come_with_a_warning() {
        let copy = BackupSnapshot { id: "b".to_owned(), is_before_release: true, ..BackupSnapshot::default() };
        let lost = plan(&[(PROJECT_CLAIM, "n1"), ("db", "n1")], Some("n2")).unwrap();
        assert!(lost.has_other_files(std::slice::from_ref(&copy)));
        assert!(!lost.has_other_files(&[BackupSnapshot { is_before_release: false, ..copy }]));
    }

    #[test]
    fn user_of_one_namespace_is_refused_too_while_the_node_is_off() {
        assert!(plan_as(false, &[("db", "n1")], None).unwrap_err().because.contains("is not Ready"));
        assert!(plan_as(false, &[("db", "n2")], None).is_ok());
    }

    #[test]
    fn only_a_named_node_gives_up_data_and_only_on_a_node_that_is_not_ready() {
        let on = |node| [(PROJECT_CLAIM, node), ("db", node)];
        assert!(plan(&on("n1"), None).unwrap_err().hint.unwrap().contains("--node"));
        assert!(plan(&on("n3"), Some("n2")).unwrap_err().hint.unwrap().contains("compose move n2"));
        assert_eq!(plan(&on("n2"), None).unwrap().replaced.len(), 2);

        let lost = plan(&on("n1"), Some("n2")).unwrap();
        assert_eq!((lost.restores["b"].len(), lost.replaced.len(), lost.warnings.len()), (2, 0, 2));
        let spread = plan(&[(PROJECT_CLAIM, "n1"), ("db", "n3")], Some("n2")).unwrap();
        assert_eq!(json!(spread.restores), json!({"b": [PROJECT_CLAIM]}));
    }
}
