//! The key `x-quorate.paths`, with which a file overrides the treatment of its bind mounts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{
    context::Context,
    file_mount,
    host_path::PER_NODE_VOLUMES,
    known_keys,
    mount_syntax::{self, EntryKind},
};
use crate::{diagnostic::Result, files::resolve};

/// The treatment of a path, and of everything below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    /// The node's path, as a volume in place.
    Volume,
    /// The node's path, which is neither backed up nor moved.
    Host,
    /// A read-only copy, which ties no service to a node.
    Copy,
}

/// The choices of a file, by absolute path.
#[derive(Debug, Default)]
pub(super) struct PathChoices(BTreeMap<PathBuf, Choice>);

impl PathChoices {
    pub(super) fn read(context: &mut Context<'_>) -> Result<Self> {
        let root = context.root;
        let Some(extension) = root.get("x-quorate") else { return Ok(Self::default()) };
        known_keys::check_map(extension, "paths no-data-copy on-failure standby")?;
        let mounted = mounted_paths(context)?;
        let mut choices = BTreeMap::new();
        for (given, node) in extension.entries_of("paths")? {
            let choice = node.parse("`volume`, `host` or `copy`", |text| match text {
                "volume" => Some(Choice::Volume),
                "host" => Some(Choice::Host),
                "copy" => Some(Choice::Copy),
                _ => None,
            })?;
            if choice == Choice::Copy && given.starts_with('/') {
                return Err(node.report(format!("{given} is absolute, and only a relative path can be a copy")));
            }
            let path = file_mount::local_path(context, given, node)?;
            if !mounted.iter().any(|mount| mount.starts_with(&path)) && !path.starts_with(PER_NODE_VOLUMES) {
                context.ignore(node, "no service mounts that path, or one below it");
            }
            choices.insert(path, choice);
        }
        Ok(Self(choices))
    }

    /// Returns the choice for a path or for its closest parent.
    pub(super) fn of(&self, path: &Path) -> Option<Choice> {
        path.ancestors().find_map(|path| self.0.get(path)).copied()
    }
}

/// Returns the sources of the bind mounts of all profiles, and the paths to which named volumes are bound.
fn mounted_paths(context: &mut Context<'_>) -> Result<Vec<PathBuf>> {
    let root = context.root;
    let warning_count = context.warnings.len();
    let mut paths = Vec::new();
    for (_, service) in root.entries_of("services")? {
        // The mistakes of an enabled service are reported when it is converted.
        for entry in mount_syntax::entries(context, service).unwrap_or_default().into_values() {
            if entry.kind == EntryKind::Bind {
                paths.extend(file_mount::local_path(context, entry.source, entry.node).ok());
            }
        }
    }
    for (_, definition) in root.entries_of("volumes")? {
        // A copy is read, because the keys of a definition that is never read cause no warnings.
        let definition = definition.clone();
        let device = definition.at(&["driver_opts", "device"]).and_then(|device| device.text().ok());
        paths.extend(device.map(|device| resolve(Path::new("/"), device)));
    }
    context.warnings.truncate(warning_count);
    Ok(paths)
}

/// Returns the entry that makes a choice, for a hint.
pub(super) fn example(given: &str, choice: &str) -> String {
    format!("`x-quorate: {{paths: {{{given}: {choice}}}}}`")
}
