//! The key `x-quorate.paths`, with which a file overrides the treatment of its bind mounts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{context::Context, file_mount, known_keys};
use crate::diagnostic::Result;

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
    pub(super) fn read(context: &Context<'_>) -> Result<Self> {
        let Some(extension) = context.root.get("x-quorate") else { return Ok(Self::default()) };
        known_keys::check_map(extension, "paths")?;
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
            choices.insert(file_mount::local_path(context, given, node)?, choice);
        }
        Ok(Self(choices))
    }

    /// Returns the choice for a path or for its closest parent.
    pub(super) fn of(&self, path: &Path) -> Option<Choice> {
        path.ancestors().find_map(|path| self.0.get(path)).copied()
    }
}

/// Returns the entry that makes a choice, for a hint.
pub(super) fn example(given: &str, choice: &str) -> String {
    format!("`x-quorate: {{paths: {{{given}: {choice}}}}}`")
}
