//! The project claim: the one node of a project's data, and the claims that make that data a unit.
//!
//! A service with local data lists [`PROJECT_CLAIM`], and the claims in place of its bind mounts. These take
//! the place of a node affinity, so the service follows when a move or a restore brings them to another node. A path
//! outside the project's directory that a service writes to is a separate volume, which is not part of that unit.
//!
//! Invariant: a service joins the project claim only if that cannot separate it from its data or from its constraints.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use quorate_storage::{
    in_place::{InPlace, MAX_FILES_BYTES},
    volume_backup::coverage,
};
use serde_json::json;

use super::{
    context::Context,
    directories::{self, Local},
    host_path::{self, PathClass},
    mount_source::{Mount, Source},
    path_choices::{Choice, PathChoices},
    pinning::{Tie, Workload},
};
use crate::{
    cluster::{Cluster, ExistingClaim, MountRecord, PROJECT_CLAIM, Pin, Place},
    files::{FileKind, resolve},
    names::dns_label,
    node::Node,
};

/// A claim that pods list without mounting it.
#[derive(Debug, Clone)]
pub(super) struct ListedClaim {
    /// `None` for a project claim without files, or one whose node is left to the scheduler.
    pub(super) place: Option<InPlace>,
    pub(super) node: Option<String>,
    /// See [`quorate_storage::in_place::SEPARATE`].
    pub(super) is_separate: bool,
}

/// The claims that hold a project together.
#[derive(Debug, Default)]
pub(super) struct DataLayout {
    /// By name.
    pub(super) claims: BTreeMap<String, ListedClaim>,
    /// The claims that each service lists.
    pub(super) listed: BTreeMap<String, BTreeSet<String>>,
    /// The services that these claims keep in place without a pin.
    pub(super) unpinned: BTreeSet<String>,
    /// See [`crate::ProjectStorage::released`].
    pub(super) released: BTreeSet<String>,
    /// See [`MountRecord::unclaimable`].
    pub(super) unclaimable: BTreeSet<String>,
}

/// A mount of a node's data.
struct DataPath<'b> {
    service: &'b str,
    path: &'b str,
    node: Option<&'b str>,
    is_written: bool,
}

/// The decisions about mounts and pins from which the project claim follows.
pub(super) struct Planner<'a, 'b> {
    pub(super) cluster: &'b Cluster,
    pub(super) workloads: &'b [Workload<'a>],
    pub(super) ties: &'b BTreeMap<String, Tie<'a>>,
    pub(super) choices: &'b PathChoices,
    pub(super) record: &'b MountRecord,
}

impl DataLayout {
    /// Returns whether a path on `node` belongs to one of the claims.
    pub(super) fn contains(&self, node: Option<&str>, path: &str) -> bool {
        self.claim_of(node, path).is_some()
    }

    /// Returns whether a path is the whole directory of a claim other than a separate volume.
    pub(super) fn is_root(&self, path: &str) -> bool {
        let mut places =
            self.claims.values().filter(|claim| !claim.is_separate).filter_map(|claim| claim.place.as_ref());
        places.any(|place| place.files.is_none() && place.directory == path)
    }

    /// Returns whether the innermost claim that contains a path on `node` is a separate volume.
    fn is_separate(&self, node: Option<&str>, path: &str) -> bool {
        self.claim_of(node, path).is_some_and(|(name, _)| self.claims[name].is_separate)
    }

    /// Returns the innermost claim that contains a path on `node`, and its place.
    fn claim_of(&self, node: Option<&str>, path: &str) -> Option<(&str, &InPlace)> {
        let containing = self.claims.iter().filter_map(|(name, claim)| {
            let is_on_node = claim.node.as_deref().zip(node).is_none_or(|(own, node)| own == node);
            Some((name.as_str(), claim.place.as_ref().filter(|place| is_on_node && place.contains(path))?))
        });
        containing.max_by_key(|(_, place)| place.directory.len())
    }
}

impl<'a, 'b> Planner<'a, 'b> {
    pub(super) fn plan(&self, context: &mut Context<'_>) -> DataLayout {
        let mut layout = DataLayout::default();
        let paths = self.data_paths();
        for mounted in &paths {
            self.place_path(context, mounted, &mut layout);
        }

        let node = self.project_node(context, &paths);
        let members = self.members(node.as_deref(), &paths);
        if !members.is_empty() {
            let place = self.project_files(context, node.as_deref(), &paths, &layout);
            layout.claims.insert(PROJECT_CLAIM.to_owned(), ListedClaim { place, node, is_separate: false });
        }
        for DataPath { service, path, node, .. } in &paths {
            let claim =
                layout.claim_of(*node, path).map(|(name, _)| name.to_owned()).filter(|name| name != PROJECT_CLAIM);
            layout.listed.entry((*service).to_owned()).or_default().extend(claim);
        }
        for member in members {
            layout.listed.entry(member.to_owned()).or_default().insert(PROJECT_CLAIM.to_owned());
            let mut own_paths = paths.iter().filter(|path| path.service == member);
            if !self.ties[member].needs_machine && own_paths.all(|it| layout.contains(it.node, it.path)) {
                layout.unpinned.insert(member.to_owned());
            }
        }
        layout
    }

    /// Returns the mounts of a node's data, a directory before its children.
    fn data_paths(&self) -> Vec<DataPath<'b>> {
        let mut paths = Vec::new();
        for workload in self.workloads {
            let service = workload.group.name();
            let node = self.ties[service].node.as_deref();
            for mount in &workload.mounts {
                let is_written = !mount.options.is_read_only;
                paths.extend(data_path(mount).map(|path| DataPath { service, path, node, is_written }));
            }
        }
        paths.sort_by_key(|mounted| Path::new(mounted.path));
        paths
    }

    /// Adds the claim in place of a mounted path, if it has one or needs one.
    fn place_path(&self, context: &Context<'_>, mounted: &DataPath<'_>, layout: &mut DataLayout) {
        let &DataPath { service, path, node, is_written } = mounted;
        let site = context.site;
        let is_local = node.is_some() && site.local_node.as_deref() == node;
        let choice = self.choices.of(Path::new(path));
        let is_inside = self.is_in_project_directory(context, path, is_local);
        // Such a path needs a claim of its own even inside a separate volume.
        let joins_project = choice.map_or(is_local && is_inside, |choice| choice == Choice::Volume);
        let is_outside = choice.is_none() && !is_inside && site.supports_separate_volumes;
        let is_unclaimable = if is_local {
            is_outside && is_network_or_special(context, path)
        } else {
            self.record.unclaimable.contains(path)
        };
        if is_unclaimable {
            layout.unclaimable.insert(path.to_owned());
        }
        let may_be_separate = is_outside && !is_unclaimable;

        // A directory has only the link to what is behind one of its symbolic links.
        let holds = |place: &InPlace| {
            let is_own_path = |it: &Path| place.paths().iter().any(|own| own == it);
            let mut between = Path::new(path).ancestors().take_while(|it| !is_own_path(it));
            !is_local || !between.any(|it| context.files.system.metadata(it).is_ok_and(|found| found.is_symlink))
        };
        let existing = self.existing_claim(mounted, joins_project).filter(|(name, _)| !layout.released.contains(*name));
        let existing = existing.filter(|(_, claim)| claim.in_place.as_ref().is_some_and(holds));
        let is_exact = existing.is_some_and(|(_, claim)| is_whole_claim(claim, path));
        let is_covered = layout.claim_of(node, path).is_some_and(|(_, place)| holds(place));
        if !is_exact && is_covered && !(joins_project && layout.is_separate(node, path)) {
            return;
        }
        if let Some((name, claim)) = existing {
            let mut listed = ListedClaim {
                place: claim.in_place.clone(),
                node: claim.node.clone().or_else(|| node.map(str::to_owned)),
                is_separate: claim.is_separate && !joins_project,
            };
            if is_exact && (choice == Some(Choice::Host) || is_outside && !may_be_separate) {
                layout.released.insert(name.to_owned());
                return;
            }
            // Only an `up` on the node knows where the project's directory is, and what is at the path.
            if is_exact && is_local && may_be_separate {
                listed.is_separate = true;
                listed.place = new_place(context, path, is_local).or(listed.place);
            }
            layout.claims.insert(name.to_owned(), listed);
            return;
        }

        let is_separate = may_be_separate && is_written && coverage::is_application_path(Path::new(path));
        // With the pin claim, the scheduler chooses one node. With constraints, each replica may have its own.
        let has_pin_claim = self.ties[service].anchor.as_ref().is_some_and(|anchor| anchor.pin == Pin::Claim);
        if !(joins_project || is_separate) || !(node.is_some() || has_pin_claim) || !site.allows_paths_in_place() {
            return;
        }
        // The project claim holds the single files in the project's directory.
        let Some(place) = new_place(context, path, is_local).filter(|it| it.files.is_none() || !is_inside) else {
            return;
        };
        let name = self.free_name(context, path, node, layout);
        layout.claims.insert(name, ListedClaim { place: Some(place), node: node.map(str::to_owned), is_separate });
    }

    fn is_in_project_directory(&self, context: &Context<'_>, path: &str, is_local: bool) -> bool {
        if is_local {
            return Path::new(path).starts_with(context.directory);
        }
        let place = self.cluster.claims.get(PROJECT_CLAIM).and_then(|claim| claim.in_place.as_ref());
        place.is_some_and(|place| Path::new(path).starts_with(&place.directory))
    }

    /// Returns the project's innermost claim that can hold a mounted path, unless that is the project claim.
    fn existing_claim(&self, mounted: &DataPath<'_>, joins_project: bool) -> Option<(&'b str, &'b ExistingClaim)> {
        let can_hold = |claim: &ExistingClaim| {
            // Services on different nodes use different directories of the same name.
            let is_on_node = claim.node.as_deref().zip(mounted.node).is_none_or(|(own, node)| own == node);
            !claim.is_separate || is_on_node && (!joins_project || is_whole_claim(claim, mounted.path))
        };
        self.cluster.innermost_claim(mounted.path, can_hold).filter(|(name, _)| *name != PROJECT_CLAIM)
    }

    /// Returns the name for a new claim in place. It is that of an existing one whose directory has been renamed.
    fn free_name(&self, context: &Context<'_>, path: &str, node: Option<&str>, layout: &DataLayout) -> String {
        let is_recorded = |place: &InPlace| {
            let mut places = self.record.directories.values().map(|directory| &directory.place);
            places.any(|recorded| matches!(recorded, Place::Host { path, .. } if place.contains(path)))
        };
        let is_free = |name: &str| match self.cluster.claims.get(name) {
            _ if layout.claims.contains_key(name) || self.mounts_claim(name) => false,
            Some(claim) => {
                let is_abandoned = claim.in_place.as_ref().is_some_and(|place| !is_recorded(place));
                claim.is_own && is_abandoned && !claim.is_separate && claim.node.as_deref() == node
            }
            None => true,
        };
        let preferred = directories::claim_name(context, Path::new(path));
        let mut name = preferred.clone();
        let mut number = 1;
        while !is_free(&name) {
            number += 1;
            name = dns_label(&format!("{preferred}-{number}"));
        }
        name
    }

    fn mounts_claim(&self, name: &str) -> bool {
        let mut mounts = self.workloads.iter().flat_map(|workload| &workload.mounts);
        mounts.any(|mount| matches!(&mount.source, Source::Claim(claim) if claim.name == name))
    }

    /// Returns the project's node, unless it is unknown or left to the scheduler.
    fn project_node(&self, context: &Context<'_>, paths: &[DataPath<'_>]) -> Option<String> {
        if let Some(claim) = self.cluster.claims.get(PROJECT_CLAIM).filter(|claim| claim.is_bound) {
            return claim.node.clone();
        }
        let own_claims = self.cluster.claims.values().filter(|it| it.is_own && it.replicated_class.is_none());
        let of_claims = own_claims.filter_map(|claim| claim.node.as_deref());
        let of_ties = self.ties.values().filter(|tie| tie.has_local_claim).filter_map(|tie| tie.node.as_deref());
        let local = context.site.local_node.as_deref().filter(|node| !self.cluster.closed_nodes.contains(*node));
        let mut candidates = paths.iter().filter_map(|path| path.node).chain(of_ties).chain(of_claims).chain(local);
        let exists = |node: &&str| self.cluster.nodes.is_empty() || self.cluster.nodes.contains_key(*node);
        candidates.find(exists).map(str::to_owned)
    }

    /// Returns the services that list the project claim. There are none if none of them would have data.
    fn members(&self, node: Option<&str>, paths: &[DataPath<'_>]) -> Vec<&'b str> {
        let mut members = Vec::new();
        let mut has_data = self.cluster.claims.contains_key(PROJECT_CLAIM);
        for (service, tie) in self.ties {
            let has_own_data = tie.has_local_claim || paths.iter().any(|path| path.service == service);
            if (has_own_data || tie.needs_company) && self.may_join(tie, node, paths) {
                has_data |= has_own_data;
                members.push(service.as_str());
            }
        }
        if has_data { members } else { Vec::new() }
    }

    /// Returns whether a service may list the project claim. The answer must not change once the services have a node,
    /// or the second `up` would replace their pods.
    fn may_join(&self, tie: &Tie<'_>, project_node: Option<&str>, paths: &[DataPath<'_>]) -> bool {
        let is_member = |service: &str| tie.component.iter().any(|name| name == service);
        let mut workloads = self.workloads.iter().filter(|workload| is_member(workload.group.name()));
        let lists_project_claim =
            |name: &String| self.cluster.services.get(name).is_some_and(|it| it.claims.contains(PROJECT_CLAIM));
        let has_joined = tie.component.iter().any(lists_project_claim);
        let has_paths = paths.iter().any(|path| is_member(path.service));
        let has_affinity = tie.anchor.as_ref().is_some_and(|anchor| anchor.pin != Pin::Claim);
        let runs_anywhere = !tie.needs_machine && workloads.all(|workload| self.runs_anywhere(workload));

        if let Some((own, project_node)) = tie.node.as_deref().zip(project_node) {
            return own == project_node && (has_joined || has_paths || has_affinity || runs_anywhere);
        }
        if has_joined {
            // A user who may not read volumes learns no node from the claims of a project without pods.
            return tie.is_bound || project_node.is_none() || runs_anywhere;
        }
        // Otherwise their node is settled or about to be, and nothing tells whether it is the project's.
        let is_open = !tie.is_bound && tie.node.is_none() && !has_paths && !has_affinity;
        is_open && runs_anywhere
    }

    /// Returns whether nothing in the file selects the nodes of a service.
    fn runs_anywhere(&self, workload: &Workload<'a>) -> bool {
        let architectures: BTreeSet<_> = self.cluster.nodes.values().map(|it| it.get("kubernetes.io/arch")).collect();
        let is_selective = |service: &Node| {
            let has_devices = service.get("gpus").or(service.at(&["deploy", "resources", "reservations", "devices"]));
            has_devices.is_some() || service.get("platform").is_some() && architectures.len() != 1
        };
        let mounts_socket =
            |mount: &Mount<'_>| matches!(&mount.source, Source::Host { path, .. } if host_path::is_docker_socket(path));
        let has_selective_member = workload.group.members.iter().any(|member| is_selective(member.node));
        workload.constraints.is_empty() && !has_selective_member && !workload.mounts.iter().any(mounts_socket)
    }

    /// Returns the files that the project needs on its node besides its directories. Only an `up` there knows them.
    fn project_files(
        &self,
        context: &mut Context<'_>,
        node: Option<&str>,
        paths: &[DataPath<'_>],
        layout: &DataLayout,
    ) -> Option<InPlace> {
        let site = context.site;
        let existing = site.claim(PROJECT_CLAIM).and_then(|claim| claim.in_place.clone());
        let local_files = context.files;
        let is_present = |path: &Path| Local::inspect(local_files, path) != Local::Missing;
        // Another directory may hold a second part of the project. If these files have all of it, they take over.
        let services = context.root.entries_of("services").unwrap_or_default();
        let is_defined = |deployed: &String| services.iter().any(|(name, _)| dns_label(name) == *deployed);
        let is_whole = self.cluster.services.keys().all(is_defined);
        // A mounted file of the other directory is data, which only the present claim has.
        let has_data = |place: &InPlace| paths.iter().any(|mounted| place.contains(mounted.path));
        let belongs_to_other = existing.as_ref().filter(|place| !is_whole || has_data(place)).is_some_and(|place| {
            Path::new(&place.directory) != context.directory && place.paths().iter().any(|path| is_present(path))
        });

        if let Some((place, node)) =
            existing.as_ref().zip(node).filter(|(_, it)| site.local_node.as_deref() != Some(it))
            && (site.confined_node.as_deref() != Some(node) || Path::new(&place.directory) != context.directory)
        {
            let message =
                format!("the project's files are in {} on node {node}, and backups have those", place.directory);
            context.warn(context.root.report(message).hint("this command uses the files here; keep both the same"));
        }
        let is_confined = node.is_some() && site.confined_node.as_deref() == node;
        let can_choose = node.is_some() && site.local_node.as_deref() == node && site.allows_paths_in_place();
        if belongs_to_other || !(can_choose || is_confined) {
            return existing;
        }

        // Mounted paths come first, because a service cannot start without them.
        let mut wanted: Vec<PathBuf> = paths.iter().filter(|it| it.node == node).map(|it| it.path.into()).collect();
        let mounts = self.workloads.iter().flat_map(|workload| &workload.mounts);
        wanted.extend(mounts.filter_map(|mount| mount.options.copied_from.clone()));
        wanted.extend(context.recorder.read_paths());
        wanted.extend(env_files(context.root).into_iter().filter(|path| is_present(path)));
        // The services of other profiles need theirs too.
        wanted.extend(existing.iter().flat_map(InPlace::paths).filter(|path| is_present(path)));
        wanted.retain(|path| self.choices.of(path) != Some(Choice::Host));
        wanted.retain(|path| {
            let path = path.to_string_lossy();
            !layout.contains(node, &path) || layout.is_separate(node, &path)
        });
        if is_confined {
            return existing.inspect(|place| warn_of_new_files(context, place, &wanted));
        }

        let mut files = BTreeSet::new();
        for path in &wanted {
            let has_listed_parent = wanted.iter().any(|other| other != path && path.starts_with(other));
            let relative = path.strip_prefix(context.directory).ok().and_then(Path::to_str);
            let Some(relative) = relative.filter(|relative| !relative.is_empty() && !has_listed_parent) else {
                continue;
            };
            files.insert(relative);
            if json!(files).to_string().len() > MAX_FILES_BYTES {
                files.remove(relative);
                let limit = format!("the names of the project's files exceed the limit of {MAX_FILES_BYTES} bytes");
                let warning = context.root.report(format!("{limit}, so backups and moves leave out {relative}"));
                context.warn(warning.hint("mount directories in place of single files"));
            }
        }
        let directory = context.directory.to_str().filter(|_| !files.is_empty())?;
        InPlace::parse(directory, Some(&json!(files).to_string())).ok()
    }
}

/// Names the files of the project that its claim cannot gain, because Pod Security allows no further path.
fn warn_of_new_files(context: &mut Context<'_>, place: &InPlace, wanted: &[PathBuf]) {
    let is_new = |path: &&PathBuf| path.starts_with(&place.directory) && !place.contains(&path.to_string_lossy());
    for path in wanted.iter().filter(is_new).collect::<BTreeSet<_>>() {
        let warning = context.root.report(format!("a restore does not write {} to the node", path.display()));
        context.warn(warning.hint("Pod Security allows no new path; the release has its contents, but keep a copy"));
    }
}

/// Returns whether a path is all that a claim in place holds.
fn is_whole_claim(claim: &ExistingClaim, path: &str) -> bool {
    claim.in_place.as_ref().is_some_and(|place| place.paths() == [Path::new(path)])
}

/// Returns the place that holds exactly one directory or file. `is_local` tells whether it is on this machine.
fn new_place(context: &Context<'_>, path: &str, is_local: bool) -> Option<InPlace> {
    let whole = Path::new(path);
    let is_file = match is_local {
        true => Local::inspect(context.files, whole) == Local::File,
        false => host_path::is_named_like_file(whole),
    };
    if !is_file {
        return InPlace::parse(path, None).ok();
    }
    let files = json!([whole.file_name()?.to_str()?]).to_string();
    InPlace::parse(whole.parent()?.to_str()?, Some(&files)).ok()
}

/// Returns whether a path of this machine is on a network mount, or is a socket, a pipe or a device.
fn is_network_or_special(context: &Context<'_>, path: &str) -> bool {
    let mut existing = Path::new(path).ancestors().filter_map(|path| context.files.system.metadata(path).ok());
    let nearest = existing.find(|found| found.kind != FileKind::File);
    nearest.is_some_and(|found| found.kind == FileKind::Other || found.is_on_network)
}

/// Returns the env files of all services, which the conversion has yet to read. It reports their mistakes then.
pub(super) fn env_files(root: &Node) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for (_, service) in root.entries_of("services").unwrap_or_default() {
        for item in service.items_of("env_file").unwrap_or_default() {
            let path = if item.is_map() { item.get("path") } else { Some(item) };
            paths.extend(path.and_then(|path| Some(resolve(&path.directory, path.text().ok()?))));
        }
    }
    paths
}

/// Returns the path of a mount that holds data of one node.
pub(super) fn data_path<'m>(mount: &'m Mount<'_>) -> Option<&'m str> {
    match &mount.source {
        Source::Host { path, node } if node.is_some() || host_path::classify(path) == PathClass::Data => Some(path),
        _ => None,
    }
}
