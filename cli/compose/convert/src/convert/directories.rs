//! The storage behind relative bind mounts: a copy, a claim, or the directory of the local node.
//!
//! A path gets one place for the whole project, because services share data through it.
//!
//! Invariant: a path to which a service may have written keeps its place until that place is deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Bound,
    path::{Path, PathBuf},
    rc::Rc,
};

use super::{
    context::Context,
    file_mount::{self, CopyResult},
    graph::Group,
    host_path::{self, PathClass},
    mount_source::{Claim, Content, Source},
    mount_syntax::{self, Entry, EntryKind},
    path_choices::{self, Choice, PathChoices},
    placement::Constraints,
};
use crate::{
    cluster::{ClaimRole, Directory, Place, RECORD_LABEL},
    diagnostic::{Diagnostic, Result},
    files::{FileKind, Files, resolve},
    names::dns_label,
    node::Node,
    project::ClaimOrigin,
};

/// What this machine has at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Local {
    Missing,
    EmptyDirectory,
    Directory,
    /// A file, a socket or a device.
    File,
}

impl Local {
    /// A path that the user may not read counts as a directory with files, as that of a database is.
    pub(super) fn inspect(files: Files<'_>, path: &Path) -> Self {
        match files.system.metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::Missing,
            Ok(metadata) if metadata.kind != FileKind::Directory => Self::File,
            _ => match files.system.list(path) {
                Ok(entries) if entries.iter().all(|entry| file_mount::is_placeholder(entry)) => Self::EmptyDirectory,
                _ => Self::Directory,
            },
        }
    }

    pub(super) const fn has_files(self) -> bool {
        matches!(self, Self::Directory | Self::File)
    }
}

/// All mounts of one path.
struct Usage<'a> {
    /// The absolute path on this machine.
    path: PathBuf,
    /// The first mount, and its source as written.
    node: &'a Node,
    given: &'a str,
    /// Whether a service can write to the path, to its parent or to its child.
    is_written: bool,
    /// Whether one of these mounts lacks the option `ro`.
    is_writable: bool,
    /// Whether a mount has the option `rw`.
    insists_on_writing: bool,
    /// Whether a workload in the cluster has a ConfigMap or a Secret in place of one of the mounts.
    is_mounted_as_copy: bool,
    /// Whether the constraints of a service that mounts it exclude this machine's node.
    excludes_local_node: bool,
    choice: Option<Choice>,
}

/// A path that this conversion or an earlier `up` has placed.
struct Known {
    /// The key in the record.
    key: String,
    directory: Directory,
}

pub(super) struct Directories {
    /// By absolute path on this machine.
    known: BTreeMap<PathBuf, Known>,
    /// The paths that the enabled services mount, except global ones.
    mounted: BTreeSet<PathBuf>,
    /// The files of the mounted paths that are copies.
    copies: BTreeMap<PathBuf, Rc<Content>>,
}

impl Directories {
    /// Places every relative path that the services of `groups` mount.
    pub(super) fn new<'a>(context: &mut Context<'a>, groups: &[&'a Group<'a>], choices: &PathChoices) -> Result<Self> {
        let usages = usages(context, groups, choices)?;
        let mounted = usages.keys().cloned().collect();
        let mut directories = Self { known: recorded(context), mounted, copies: BTreeMap::new() };
        // In this order, a directory precedes its children.
        for usage in usages.values() {
            directories.place(context, usage)?;
        }
        Ok(directories)
    }

    /// Returns the entries for the record, with those of paths that are no longer mounted.
    pub(super) fn into_record(self, context: &Context<'_>) -> BTreeMap<String, Directory> {
        let mut entries = context.site.record().map(|record| record.directories.clone()).unwrap_or_default();
        entries.extend(self.known.into_values().map(|known| (known.key, known.directory)));
        entries
    }

    /// Returns the names of the claims that hold directories.
    pub(super) fn claims(&self) -> impl Iterator<Item = &str> {
        self.known.values().filter_map(|known| match &known.directory.place {
            Place::Claim { name, .. } => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns the storage of a mount, and sets its `sub_path`.
    pub(super) fn source<'a>(
        &self,
        context: &mut Context<'_>,
        entry: &mut Entry<'a>,
        is_global: bool,
    ) -> Result<Source<'a>> {
        let path = file_mount::local_path(context, entry.source, entry.node)?;
        let known = self.known.get(&path).filter(|_| !is_global && self.mounted.contains(&path));
        let Some(known) = known else { return on_every_node(context, &path, entry) };
        Ok(match &known.directory.place {
            Place::Copy => {
                entry.options.copied_from = entry.options.is_read_only.then(|| path.clone());
                Source::Files(Rc::clone(&self.copies[&path]))
            }
            Place::Host { node, path } => Source::Host { path: path.clone(), node: Some(node.clone()) },
            Place::Claim { name, sub_path } => {
                let depth = sub_path.as_ref().map_or(0, |sub_path| Path::new(sub_path).components().count());
                entry.options.sub_path.clone_from(sub_path);
                claim(context, name.clone(), path.ancestors().nth(depth).unwrap_or(&path), entry.node)
            }
        })
    }

    fn place(&mut self, context: &mut Context<'_>, usage: &Usage<'_>) -> Result<()> {
        let local = Local::inspect(context.files, &usage.path);
        let previous = self.previous(context, usage, local);
        let place = self.decide(context, usage, local, previous.as_ref())?;
        let is_unchanged = previous.as_ref().is_some_and(|previous| previous.place == place);
        if let Some(previous) = previous.as_ref().filter(|_| !is_unchanged) {
            context.warn(usage.node.report(format!("`{}` changes from {} to {place}", usage.given, previous.place)));
        }
        // One that is deployed already stays. `convert` deploys nothing, and `apply` makes this check itself.
        if !is_unchanged && place == Place::Copy && usage.is_writable && context.site.cluster.is_some() {
            return Err(unwritable_copy(usage.node, usage.given));
        }
        if !is_unchanged {
            self.adopt_children(context, usage, previous.as_ref().map(|previous| &previous.place), &place)?;
        }
        warn_about_place(context, usage, local, &place);
        offer_choice(context, usage, local, &place, previous.is_none());

        let was_written = is_unchanged && previous.is_some_and(|previous| previous.is_written);
        let directory = Directory { place, is_written: usage.is_written || was_written };
        let key = self.known.remove(&usage.path).map_or_else(|| record_key(context, usage), |known| known.key);
        self.known.insert(usage.path.clone(), Known { key, directory });
        Ok(())
    }

    /// Returns the place that the path has in the cluster.
    fn previous(&self, context: &Context<'_>, usage: &Usage<'_>, local: Local) -> Option<Directory> {
        if let Some(known) = self.known.get(&usage.path) {
            return Some(known.directory.clone());
        }
        // Without a record, the objects tell the place, but not whether it has been written to.
        let cluster = context.site.cluster.as_ref()?;
        let in_place = context.site.claim(&claim_name(context, &usage.path)).filter(|claim| claim.is_own);
        let in_place = in_place.and_then(|claim| claim.node.clone().zip(claim.in_place.clone()));
        if let Some((node, place)) = in_place.filter(|_| cluster.record.is_none()) {
            return Some(Directory { place: Place::Host { node, path: place.directory }, is_written: true });
        }
        if usage.is_mounted_as_copy && cluster.record.is_none() {
            return Some(Directory { place: Place::Copy, is_written: usage.is_written });
        }
        let name = existing_claim(context, &usage.path, local)?;
        let is_mounted = cluster.services.values().any(|service| service.claims.contains(&name));
        Some(Directory { place: Place::Claim { name, sub_path: None }, is_written: is_mounted })
    }

    fn decide(
        &mut self,
        context: &mut Context<'_>,
        usage: &Usage<'_>,
        local: Local,
        previous: Option<&Directory>,
    ) -> Result<Place> {
        if usage.choice == Some(Choice::Copy) {
            if usage.is_written || !self.try_copy(context, usage)? {
                let error = format!("`{}` cannot be the copy that `x-quorate.paths` asks for", usage.given);
                return Err(usage.node.report(error).hint("a copy needs files, at most 900 KiB, and `:ro` everywhere"));
            }
            return Ok(Place::Copy);
        }
        match previous {
            Some(Directory { place: Place::Host { node, path }, is_written }) => {
                return follow_host_directory(context, usage, local, node, path, *is_written);
            }
            // A claim is a directory, so it stands for a file only if that was missing by mistake.
            Some(Directory { place: Place::Claim { sub_path: None, .. }, .. }) if local == Local::File => {}
            Some(Directory { place: place @ Place::Claim { .. }, is_written }) => {
                let holds_data = *is_written || usage.is_written;
                let becomes_copy = !holds_data && self.try_copy(context, usage)?;
                return Ok(if becomes_copy { Place::Copy } else { place.clone() });
            }
            Some(Directory { place: Place::Copy, .. }) if local == Local::Missing => {
                let error = format!("`{}` is deployed as a copy, but this machine does not have it", usage.given);
                return Err(usage.node.report(error).hint("restore its files, or create it to start empty"));
            }
            Some(Directory { place: Place::Copy, is_written }) => {
                let becomes_writable = usage.insists_on_writing || usage.is_written && !is_written;
                let becomes_real = usage.choice.is_some() && context.site.local_node.is_some();
                if !becomes_writable && !becomes_real && self.try_copy(context, usage)? {
                    return Ok(Place::Copy);
                }
            }
            None => {}
        }
        self.new_place(context, usage, local)
    }

    fn new_place(&mut self, context: &mut Context<'_>, usage: &Usage<'_>, local: Local) -> Result<Place> {
        let site = context.site;
        // Only `up` fills a claim. Objects that are applied without it need the files inside them.
        let is_offline = site.cluster.is_none() && site.local_node.is_none();
        if let Some(place) = self.inside_parent(usage).filter(|_| !is_offline) {
            if matches!(&place, Place::Host { node, .. } if site.local_node.as_ref() != Some(node)) && local.has_files()
            {
                context
                    .warn(usage.node.report(format!("`{}` is {place}, so the files here are not used", usage.given)));
            }
            return Ok(place);
        }
        let may_be_copy = !usage.is_written && !prefers_real_path(context, usage, local);
        if (may_be_copy || is_offline) && self.try_copy(context, usage)? {
            return Ok(Place::Copy);
        }
        if let Some(name) = existing_claim(context, &usage.path, local) {
            return Ok(Place::Claim { name, sub_path: None });
        }
        if let Some(node) = &site.local_node {
            return Ok(Place::Host { node: node.clone(), path: usage.path.display().to_string() });
        }
        if local == Local::File {
            match file_mount::copy(context, &usage.path, usage.node)? {
                CopyResult::Files(content) => {
                    self.copies.insert(usage.path.clone(), content);
                    return Ok(Place::Copy);
                }
                CopyResult::Impossible(error) => return Err(error),
                CopyResult::NoFiles => {}
            }
        }
        Ok(Place::Claim { name: claim_name(context, &usage.path), sub_path: None })
    }

    /// Reads the files of a path. Returns `false` if there are none, or if they do not fit a ConfigMap.
    fn try_copy(&mut self, context: &mut Context<'_>, usage: &Usage<'_>) -> Result<bool> {
        let CopyResult::Files(content) = file_mount::copy(context, &usage.path, usage.node)? else { return Ok(false) };
        self.copies.insert(usage.path.clone(), content);
        Ok(true)
    }

    /// Returns the place of a path inside the closest parent that holds data.
    fn inside_parent(&self, usage: &Usage<'_>) -> Option<Place> {
        usage.path.ancestors().skip(1).find_map(|parent| {
            let directory = &self.known.get(parent)?.directory;
            if !directory.is_written && !usage.is_written {
                return None;
            }
            child_place(&directory.place, usage.path.strip_prefix(parent).ok()?)
        })
    }

    /// Lets the children of a newly placed directory follow it, and checks that it hides the data of no other.
    fn adopt_children(
        &mut self,
        context: &mut Context<'_>,
        usage: &Usage<'_>,
        previous: Option<&Place>,
        place: &Place,
    ) -> Result<()> {
        let later = self.known.range_mut::<Path, _>((Bound::Excluded(usage.path.as_path()), Bound::Unbounded));
        for (path, Known { key, directory }) in later {
            let Ok(relative) = path.strip_prefix(&usage.path) else { break };
            let inside = child_place(place, relative);
            let was_inside = previous.and_then(|previous| child_place(previous, relative));
            if let Some(inside) = &inside
                && was_inside.as_ref() == Some(&directory.place)
            {
                directory.place.clone_from(inside);
            }
            let holds_data = directory.is_written && directory.place != Place::Copy;
            if !holds_data || inside.as_ref() == Some(&directory.place) {
                continue;
            }
            let message =
                format!("`{}` does not contain the data of `{key}`, which is {}", usage.given, directory.place);
            let problem = usage.node.report(message).hint(format!("mount `{key}` inside it as well"));
            if !self.mounted.contains(path) {
                return Err(problem);
            }
            context.warn(problem);
        }
        Ok(())
    }
}

/// Returns whether a new read-only path is mounted as it is on this node. The copy of a directory would miss what
/// others write to it.
fn prefers_real_path(context: &Context<'_>, usage: &Usage<'_>, local: Local) -> bool {
    let site = context.site;
    let Some(local_node) = &site.local_node else { return false };
    if usage.choice.is_some() {
        return true;
    }
    let mut own_claims = site.cluster.iter().flat_map(|cluster| cluster.claims.values()).filter(|claim| claim.is_own);
    let has_data_elsewhere = own_claims.any(|claim| claim.node.as_ref().is_some_and(|node| node != local_node));
    local == Local::Directory && site.allows_paths_in_place() && !usage.excludes_local_node && !has_data_elsewhere
}

/// Tells the user on a node how to choose between a read-only directory and its copy.
fn offer_choice(context: &mut Context<'_>, usage: &Usage<'_>, local: Local, place: &Place, is_new: bool) {
    if usage.choice.is_some() || usage.is_written || !prefers_real_path(context, usage, local) {
        return;
    }
    let given = usage.given;
    let standby = context.root.at(&["x-quorate", "standby"]);
    let has_standby = standby.is_some_and(|setting| setting.is_map() || matches!(setting.boolean(), Ok(true)));
    let (message, hint) = match place {
        Place::Host { .. } if has_standby => return,
        Place::Copy => (
            format!("`{given}` stays a copy for services that can fail over, so they see changes only after a restart"),
            format!("{} mounts the directory itself, and `copy` keeps this", path_choices::example(given, "volume")),
        ),
        Place::Host { node, .. } if is_new && context.site.cluster.as_ref().is_some_and(|it| it.node_count > 1) => (
            format!("`{given}` keeps the services that mount it on node {node}"),
            format!("{} lets them fail over with a copy", path_choices::example(given, "copy")),
        ),
        Place::Host { .. } | Place::Claim { .. } => return,
    };
    context.warn(usage.node.report(message).hint(hint));
}

/// Returns the mounts of each relative path, by its absolute path on this machine.
fn usages<'a>(
    context: &mut Context<'a>,
    groups: &[&'a Group<'a>],
    choices: &PathChoices,
) -> Result<BTreeMap<PathBuf, Usage<'a>>> {
    let written = written_paths(context)?;
    let cluster = context.site.cluster.as_ref();
    let mut usages = BTreeMap::new();
    for group in groups {
        let deployed = cluster.and_then(|cluster| cluster.services.get(group.name()));
        let constraints = Constraints::read(group)?;
        let labels = |node: &str| cluster.and_then(|cluster| cluster.nodes.get(node));
        let local_node = context.site.local_node.as_deref();
        let excludes_local_node = local_node.is_some_and(|node| !constraints.allows(node, labels(node)));
        for member in &group.members {
            let copies = deployed.and_then(|service| service.copies.get(&member.label));
            for (target, entry) in mount_syntax::entries(context, member.node)? {
                if entry.kind != EntryKind::Bind || entry.source.starts_with('/') {
                    continue;
                }
                let path = file_mount::local_path(context, entry.source, entry.node)?;
                let usage = usages.entry(path.clone()).or_insert_with(|| Usage {
                    is_written: overlaps_any(&path, &written),
                    choice: choices.of(&path),
                    excludes_local_node: false,
                    path,
                    node: entry.node,
                    given: entry.source,
                    is_writable: false,
                    insists_on_writing: false,
                    is_mounted_as_copy: false,
                });
                usage.excludes_local_node |= excludes_local_node;
                usage.is_writable |= !entry.options.is_read_only;
                usage.insists_on_writing |= entry.options.insists_on_writing;
                usage.is_mounted_as_copy |= copies.is_some_and(|targets| targets.contains(&target));
            }
        }
    }
    Ok(usages)
}

/// Returns the local paths that any service mounts without `ro`. Disabled services count, so that a
/// profile does not change the place of a path.
fn written_paths(context: &mut Context<'_>) -> Result<BTreeSet<PathBuf>> {
    let root = context.root;
    let warning_count = context.warnings.len();
    let mut written = BTreeSet::new();
    for (_, service) in root.entries_of("services")? {
        // The mistakes of an enabled service are reported when it is converted.
        for entry in mount_syntax::entries(context, service).unwrap_or_default().into_values() {
            if entry.kind != EntryKind::Bind || entry.options.is_read_only {
                continue;
            }
            let is_local_data =
                context.site.local_node.is_some() && host_path::classify(entry.source) == PathClass::Data;
            if is_local_data || !entry.source.starts_with('/') {
                written.extend(file_mount::local_path(context, entry.source, entry.node).ok());
            }
        }
    }
    context.warnings.truncate(warning_count);
    Ok(written)
}

/// Returns whether `paths` has `path`, a parent of it or a child of it.
fn overlaps_any(path: &Path, paths: &BTreeSet<PathBuf>) -> bool {
    // The children of a path directly follow it.
    let next = paths.range::<Path, _>((Bound::Included(path), Bound::Unbounded)).next();
    next.is_some_and(|next| next.starts_with(path)) || path.ancestors().any(|parent| paths.contains(parent))
}

/// Returns the entries of the record, except those whose claim has been deleted.
fn recorded(context: &Context<'_>) -> BTreeMap<PathBuf, Known> {
    let mut known = BTreeMap::new();
    let Some(cluster) = &context.site.cluster else { return known };
    for (key, directory) in cluster.record.iter().flat_map(|record| &record.directories) {
        if matches!(&directory.place, Place::Claim { name, .. } if !cluster.claims.contains_key(name)) {
            continue;
        }
        // Without HOME, no service can mount a path below it.
        if let Some(path) = file_mount::expand(context, context.directory, key) {
            known.insert(path, Known { key: key.clone(), directory: directory.clone() });
        }
    }
    known
}

/// Returns the spelling of a path that is the same on every machine.
fn record_key(context: &Context<'_>, usage: &Usage<'_>) -> String {
    if usage.given.starts_with('~') && !usage.path.starts_with(context.directory) {
        return usage.given.to_owned();
    }
    let mut key = PathBuf::from(".");
    for base in context.directory.ancestors() {
        if let Ok(relative) = usage.path.strip_prefix(base) {
            key.extend(relative);
            break;
        }
        key.push("..");
    }
    key.display().to_string()
}

/// Returns the name of a path's claim. It must never change, because release 0.2 recorded no names.
pub(super) fn claim_name(context: &Context<'_>, path: &Path) -> String {
    let relative = path.strip_prefix(context.directory).unwrap_or(path);
    dns_label(&format!("bind-{}", relative.display()))
}

/// Returns the name of a directory's claim, if the cluster has it.
fn existing_claim(context: &Context<'_>, path: &Path, local: Local) -> Option<String> {
    let name = claim_name(context, path);
    let claim = context.site.claim(&name)?;
    let is_directory = matches!(claim.role, None | Some(ClaimRole::Directory)) && claim.in_place.is_none();
    (claim.is_own && is_directory && local != Local::File).then_some(name)
}

fn child_place(parent: &Place, relative: &Path) -> Option<Place> {
    let join = |base: &str| resolve(Path::new(base), relative).display().to_string();
    match parent {
        Place::Copy => None,
        Place::Host { node, path } => Some(Place::Host { node: node.clone(), path: join(path) }),
        Place::Claim { name, sub_path } => {
            Some(Place::Claim { name: name.clone(), sub_path: Some(join(sub_path.as_deref().unwrap_or_default())) })
        }
    }
}

/// Returns the place of a path that is deployed as `path` on `node`. Until `down -v`, it changes only if
/// that hides nothing.
fn follow_host_directory(
    context: &mut Context<'_>,
    usage: &Usage<'_>,
    local: Local,
    node: &str,
    path: &str,
    is_written: bool,
) -> Result<Place> {
    let site = context.site;
    let deployed = Place::Host { node: node.to_owned(), path: path.to_owned() };
    let is_same_node = site.local_node.as_deref() == Some(node);
    let in_place = site.cluster.as_ref().and_then(|cluster| cluster.claim_in_place(path));
    if let Some(local_node) = &site.local_node {
        let here = Place::Host { node: local_node.clone(), path: usage.path.display().to_string() };
        // A claim in place that `down -v` has left for another profile keeps its node.
        let is_released = site.record().is_some_and(|record| record.is_released) && in_place.is_none();
        let has_moved = is_same_node && !Local::inspect(context.files, Path::new(path)).has_files();
        let is_replaced = local.has_files() && (is_released || is_same_node && !is_written);
        // After `down -v`, a new copy of the project must not write to the directories of the old one.
        let starts_anew = is_released && is_same_node;
        if here == deployed || has_moved || is_replaced || starts_anew {
            return Ok(here);
        }
    }
    if is_same_node {
        let error = format!("`{}` is deployed as {path}, which is in another copy of the project", usage.given);
        let hint = format!("to run both copies, name this one with -p; to continue with this one, rename {path}");
        return Err(usage.node.report(error).hint(hint));
    }
    let uses_local_files = site.confined_node.as_deref() == Some(node) && usage.path == Path::new(path);
    if site.local_node.is_some() || local.has_files() && !uses_local_files {
        let hint = match in_place {
            Some(_) => format!("edit the files on node {node}, or change the node with `quorate compose move`"),
            None => move_hint(context),
        };
        let warning = format!("`{}` remains {deployed}, so the files here are not used", usage.given);
        context.warn(usage.node.report(warning).hint(hint));
    }
    Ok(deployed)
}

/// Returns the steps that move a bind mount to another node.
pub(super) fn move_hint(context: &Context<'_>) -> String {
    if context.site.allows_paths_in_place() {
        return "to change the node, set the path to `volume` under `x-quorate.paths`, run `up` on its node, and then \
                `quorate compose move`"
            .to_owned();
    }
    let (namespace, project) = (&context.id.namespace, &context.id.name);
    format!(
        "to change the node, run `quorate compose down`, copy the data, run `quorate delete configmap -n {namespace} \
         -l {RECORD_LABEL}={project}`, and run `up` on the new node"
    )
}

/// Warns if a place behaves differently from the directory that Docker would mount.
fn warn_about_place(context: &mut Context<'_>, usage: &Usage<'_>, local: Local, place: &Place) {
    let Usage { given, node, .. } = *usage;
    let site = context.site;
    match place {
        Place::Copy if usage.is_writable => {
            let hint = match (&site.cluster, &site.local_node, local) {
                (_, None, Local::File) => "add `:ro`, or run `quorate compose up` on a node",
                (None, ..) => "add `:ro`, or deploy with `quorate compose up`, which makes it writable",
                _ => "add `:ro`, or `:rw` if the service writes to it",
            };
            context.warn(node.report("this bind mount is copied to the cluster, where it is read-only").hint(hint));
        }
        Place::Claim { .. } if site.cluster.is_none() => {
            let warning = "this bind mount becomes a volume, which only `quorate compose up` fills from this machine";
            context.manifest_warnings.push(node.report(warning));
        }
        // On another machine, a claim follows its directory.
        Place::Claim { name, .. } if site.local_node.is_some() => {
            let warning = node.report(format!("`{given}` remains {place}, so the files here are not used"));
            context.warn(warning.hint(format!("to use them, save the data and delete persistentvolumeclaim/{name}")));
        }
        _ => {}
    }
}

fn unwritable_copy(node: &Node, given: &str) -> Diagnostic {
    let error = node.report(format!("`{given}` would be copied to the cluster, where the service cannot write to it"));
    error.hint("add `:ro`; if the service does write to it, mount its directory or a named volume")
}

/// Returns the storage of a global service's mount, which cannot be on one node.
fn on_every_node<'a>(context: &mut Context<'_>, path: &Path, entry: &Entry<'a>) -> Result<Source<'a>> {
    match file_mount::copy(context, path, entry.node)? {
        CopyResult::Files(content) => {
            if !entry.options.is_read_only && context.site.cluster.is_some() {
                return Err(unwritable_copy(entry.node, entry.source));
            }
            if !entry.options.is_read_only {
                let warning = format!("`{}` is copied to every node, where it is read-only", entry.source);
                context.warn(entry.node.report(warning).hint("add `:ro`, or use a named volume"));
            }
            Ok(Source::Files(content))
        }
        CopyResult::NoFiles => Ok(claim(context, claim_name(context, path), path, entry.node)),
        CopyResult::Impossible(error) => {
            Err(error.hint("a global service needs the files on every node: build them into the image"))
        }
    }
}

fn claim<'a>(context: &Context<'_>, name: String, directory: &Path, node: &'a Node) -> Source<'a> {
    Source::Claim(Claim {
        name,
        origin: ClaimOrigin::Bind { directory: directory.to_owned() },
        role: Some(ClaimRole::Directory),
        description: context.files.display(directory),
        definition: node,
        nfs: None,
        replicated_size: None,
    })
}
