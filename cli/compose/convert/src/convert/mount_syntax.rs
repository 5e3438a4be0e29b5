//! Parser for the short and the long syntax of a service's `volumes`.

use std::{collections::BTreeMap, path::Path};

use super::{context::Context, mount_source::MountOptions};
use crate::{diagnostic::Result, files::resolve, node::Node, units};

/// Maximum number of mounts of a service.
/// Manual: limits/compose
pub(super) const MAX_MOUNTS: usize = 256;

/// An entry of `volumes` before its source is resolved.
pub(super) struct Entry<'a> {
    pub(super) kind: EntryKind,
    /// Empty for an anonymous volume or a tmpfs.
    pub(super) source: &'a str,
    pub(super) target: &'a str,
    pub(super) options: MountOptions,
    pub(super) node: &'a Node,
}

#[derive(PartialEq, Eq)]
pub(super) enum EntryKind {
    Volume,
    /// A `VOLUME` of the image, which the file does not list.
    ImageVolume,
    Bind,
    Tmpfs(Option<String>),
}

/// Returns the entries of a service's own `volumes`, by target.
pub(super) fn entries<'a>(context: &mut Context<'_>, service: &'a Node) -> Result<BTreeMap<String, Entry<'a>>> {
    let mut entries = BTreeMap::new();
    for node in service.items_of("volumes")? {
        let entry = if node.is_map() { long_syntax(context, node)? } else { short_syntax(context, node)? };
        entries.insert(container_path(node, entry.target)?, entry);
    }
    if entries.len() > MAX_MOUNTS {
        return Err(service.problem(format!("exceeds the limit of {MAX_MOUNTS} mounts")));
    }
    Ok(entries)
}

pub(super) fn container_path(node: &Node, path: &str) -> Result<String> {
    let resolved = resolve(Path::new("/"), path);
    match path.starts_with('/') && resolved.parent().is_some() {
        true => Ok(resolved.display().to_string()),
        false => Err(node.problem(format!("has the target `{path}`, which is not an absolute path below `/`"))),
    }
}

/// Splits `[SOURCE:]TARGET[:OPTIONS]`.
fn short_syntax<'a>(context: &mut Context<'_>, node: &'a Node) -> Result<Entry<'a>> {
    let (source, target, flags) = match *node.text()?.trim().split(':').collect::<Vec<_>>() {
        [drive, path, _, ..] if drive.len() == 1 && path.starts_with('\\') => {
            return Err(node.problem("has a Windows path, but nodes run Linux"));
        }
        [target] => ("", target, ""),
        ["", ..] => return Err(node.problem("has an empty source").hint("check that its variable is set")),
        [target, flags] if !flags.starts_with('/') && target.starts_with('/') && is_access_mode(flags) => {
            ("", target, flags)
        }
        [source, target] => (source, target, ""),
        [source, target, flags] => (source, target, flags),
        _ => return Err(node.problem("must have the form SOURCE:TARGET:OPTIONS")),
    };
    let mut options = MountOptions::default();
    for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
        apply_flag(context, &mut options, node, flag);
    }
    let kind = if source.starts_with(['/', '.', '~']) { EntryKind::Bind } else { EntryKind::Volume };
    Ok(Entry { kind, source, target, options, node })
}

fn is_access_mode(flag: &str) -> bool {
    matches!(flag, "ro" | "rw")
}

fn apply_flag(context: &mut Context<'_>, options: &mut MountOptions, node: &Node, flag: &str) {
    match flag {
        "ro" => options.is_read_only = true,
        "rw" => options.insists_on_writing = true,
        "nocopy" => options.skips_copy = true,
        "slave" | "rslave" => options.propagation = Some("HostToContainer"),
        "shared" | "rshared" => options.propagation = Some("Bidirectional"),
        // The consistency modes have an effect only on macOS, and the labels only if the engine uses SELinux.
        "private" | "rprivate" | "cached" | "delegated" | "consistent" | "z" | "Z" => {}
        _ => context.warn(node.report(format!("the mount option `{flag}` is not supported and is ignored"))),
    }
}

fn long_syntax<'a>(context: &mut Context<'_>, node: &'a Node) -> Result<Entry<'a>> {
    let mut options = MountOptions::default();
    if let Some(read_only) = node.get("read_only") {
        options.is_read_only = read_only.boolean()?;
        options.insists_on_writing = !options.is_read_only;
    }
    if let Some(volume) = node.get("volume") {
        options.skips_copy = volume.flag("nocopy")?;
        options.sub_path = volume.text_of("subpath")?.map(str::to_owned);
    }
    let flags = [node.at(&["bind", "propagation"]), node.at(&["bind", "selinux"]), node.get("consistency")];
    for flag in flags.into_iter().flatten() {
        apply_flag(context, &mut options, flag, flag.text()?);
    }
    if let Some(mode) = node.at(&["tmpfs", "mode"]) {
        mode.mark_read();
    }
    let kind = match node.text_of("type")? {
        Some("volume") | None => EntryKind::Volume,
        Some("bind") => node.require("source").map(|_| EntryKind::Bind)?,
        Some("tmpfs") => EntryKind::Tmpfs(node.at(&["tmpfs", "size"]).map(units::size).transpose()?),
        Some(_) => return Err(node.problem("must have the type `volume`, `bind` or `tmpfs`")),
    };
    let source = node.text_of("source")?.unwrap_or_default();
    Ok(Entry { kind, source, target: node.require("target")?.text()?, options, node })
}
