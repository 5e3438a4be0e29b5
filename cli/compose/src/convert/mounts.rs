//! Parser for the keys that mount something into a container: `volumes`, `volumes_from`, `tmpfs`,
//! `shm_size`, `devices`, `configs` and `secrets`.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use super::{
    context::Context,
    file_mount::{self, Content},
    graph::{Group, Member},
    network::external_name,
};
use crate::{diagnostic::Result, files::resolve, names::dns_label, node::Node, units};

/// Maximum number of mounts of a service.
const MAX_MOUNTS: usize = 256;

/// The storage behind a mount.
#[derive(Debug, Clone)]
pub(super) enum Source<'a> {
    /// A claim that the project creates. `origin` is the volume's name or path in the file.
    Claim { name: String, origin: String, definition: &'a Node, nfs: Option<Nfs<'a>> },
    /// A claim that exists in the namespace.
    ExternalClaim(String),
    /// A volume without a name, which becomes a claim for a single pod.
    Anonymous(String),
    /// A path on the node.
    Host(String),
    /// A tmpfs with an optional size limit.
    Memory(Option<String>),
    /// Files of the project.
    Files(Rc<Content>),
    /// The only key of a ConfigMap or Secret that exists in the namespace.
    ExternalFile { is_secret: bool, name: String, key: &'a str, mode: u32 },
}

/// An NFS export.
#[derive(Debug, Clone)]
pub(super) struct Nfs<'a> {
    pub(super) server: &'a str,
    pub(super) path: &'a str,
    pub(super) options: Vec<&'a str>,
}

#[derive(Debug, Clone)]
pub(super) struct Mount<'a> {
    pub(super) source: Source<'a>,
    /// The absolute path in the container.
    pub(super) target: String,
    pub(super) options: MountOptions<'a>,
    pub(super) node: &'a Node,
}

#[derive(Debug, Clone, Default)]
pub(super) struct MountOptions<'a> {
    pub(super) is_read_only: bool,
    /// Whether a new volume stays empty instead of receiving the image's files.
    pub(super) skips_copy: bool,
    pub(super) sub_path: Option<&'a str>,
    pub(super) propagation: Option<&'static str>,
}

/// Returns the mounts of a service, ordered by target. The last entry for a target wins.
pub(super) fn parse<'a>(
    context: &mut Context<'a>,
    member: &Member<'a>,
    groups: &[Group<'a>],
) -> Result<Vec<Mount<'a>>> {
    let service = member.node;
    // The entries of `volumes` are resolved after overrides, so that replaced files need not exist.
    let mut entries = BTreeMap::new();
    let mut inherited = Vec::new();
    for node in service.items_of("volumes_from")? {
        let (name, access) = node.text()?.split_once(':').unwrap_or((node.text()?, "rw"));
        let other = groups.iter().flat_map(|group| &group.members).find(|other| other.name == name);
        if let Some(nested) = other.and_then(|other| other.node.get("volumes_from")) {
            context.warn(nested.problem(format!("is not passed on to `{}`", member.name)));
        }
        inherited.extend(other.map(|other| (other, access == "ro")));
    }
    for (owner, is_read_only) in inherited.into_iter().chain([(member, false)]) {
        for node in owner.node.items_of("volumes")? {
            let mut entry = if node.is_map() { long_syntax(context, node)? } else { short_syntax(context, node)? };
            entry.options.is_read_only |= is_read_only;
            entries.insert(container_path(node, entry.target)?, (owner, entry, node));
        }
    }
    let others = ["tmpfs", "devices", "configs", "secrets"].iter().map(|key| service.items_of(key).map(<[_]>::len));
    if entries.len() + others.sum::<Result<usize>>()? > MAX_MOUNTS {
        return Err(service.problem(format!("exceeds the limit of {MAX_MOUNTS} mounts")));
    }
    let mut mounts = Vec::new();
    for (target, (owner, mut entry, node)) in entries {
        let source = source(context, owner, &mut entry, &target, node)?;
        mounts.push(Mount { source, target, options: entry.options, node });
    }
    let mut add = |source, target, node| mounts.push(Mount { source, target, options: MountOptions::default(), node });
    for node in service.items_of("tmpfs")? {
        let (target, options) = node.text()?.split_once(':').unwrap_or((node.text()?, ""));
        add(tmpfs(context, node, options)?, container_path(node, target)?, node);
    }
    if let Some(node) = service.get("shm_size") {
        add(Source::Memory(Some(units::size(node)?)), "/dev/shm".to_owned(), node);
    }
    for node in service.items_of("devices")? {
        let parts: Vec<_> = match node.is_map() {
            true => [node.require("source")?.text()?].into_iter().chain(node.text_of("target")?).collect(),
            false => node.text()?.split(':').collect(),
        };
        match parts.as_slice() {
            [source, rest @ ..] if source.starts_with('/') => {
                let target = rest.first().filter(|target| target.starts_with('/')).unwrap_or(source);
                add(Source::Host((*source).to_owned()), container_path(node, target)?, node);
            }
            _ => context.ignore(node, "a device must be a path; to use a GPU, set `gpus`"),
        }
    }
    for (section, directory) in [("configs", "/"), ("secrets", "/run/secrets")] {
        for node in service.items_of(section)? {
            let name = if node.is_map() { node.require("source")? } else { node }.text()?;
            let target = resolve(Path::new(directory), node.text_of("target")?.unwrap_or(name));
            add(file_mount::definition(context, section, name, node)?, target.display().to_string(), node);
        }
    }
    let by_target: BTreeMap<_, _> = mounts.into_iter().map(|mount| (mount.target.clone(), mount)).collect();
    Ok(by_target.into_values().collect())
}

/// An entry of `volumes` before its source is resolved.
struct Entry<'a> {
    kind: EntryKind,
    /// Empty for an anonymous volume or a tmpfs.
    source: &'a str,
    target: &'a str,
    options: MountOptions<'a>,
}

enum EntryKind {
    Volume,
    Bind,
    Tmpfs(Option<String>),
}

fn container_path(node: &Node, path: &str) -> Result<String> {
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
    Ok(Entry { kind, source, target, options })
}

fn is_access_mode(flag: &str) -> bool {
    matches!(flag, "ro" | "rw")
}

fn apply_flag(context: &mut Context<'_>, options: &mut MountOptions<'_>, node: &Node, flag: &str) {
    match flag {
        "ro" => options.is_read_only = true,
        "nocopy" => options.skips_copy = true,
        "slave" | "rslave" => options.propagation = Some("HostToContainer"),
        "shared" | "rshared" => options.propagation = Some("Bidirectional"),
        // The consistency modes have an effect only on macOS.
        "rw" | "private" | "rprivate" | "cached" | "delegated" | "consistent" => {}
        _ => context.warn(node.report(format!("the mount option `{flag}` is not supported and is ignored"))),
    }
}

fn long_syntax<'a>(context: &mut Context<'_>, node: &'a Node) -> Result<Entry<'a>> {
    let mut options = MountOptions { is_read_only: node.flag("read_only")?, ..MountOptions::default() };
    if let Some(volume) = node.get("volume") {
        (options.skips_copy, options.sub_path) = (volume.flag("nocopy")?, volume.text_of("subpath")?);
    }
    for flag in [node.at(&["bind", "propagation"]), node.get("consistency")].into_iter().flatten() {
        apply_flag(context, &mut options, flag, flag.text()?);
    }
    if let Some(create) = node.at(&["bind", "create_host_path"])
        && !create.boolean()?
    {
        context.ignore(create, "a missing path is always created");
    }
    let kind = match node.text_of("type")? {
        Some("volume") | None => EntryKind::Volume,
        Some("bind") => node.require("source").map(|_| EntryKind::Bind)?,
        Some("tmpfs") => EntryKind::Tmpfs(node.at(&["tmpfs", "size"]).map(units::size).transpose()?),
        Some(_) => return Err(node.problem("must have the type `volume`, `bind` or `tmpfs`")),
    };
    let source = node.text_of("source")?.unwrap_or_default();
    Ok(Entry { kind, source, target: node.require("target")?.text()?, options })
}

fn source<'a>(
    context: &mut Context<'a>,
    owner: &Member<'a>,
    entry: &mut Entry<'a>,
    target: &str,
    node: &'a Node,
) -> Result<Source<'a>> {
    match (&entry.kind, entry.source) {
        (EntryKind::Tmpfs(size), _) => Ok(Source::Memory(size.clone())),
        (EntryKind::Volume, "") => Ok(Source::Anonymous(dns_label(&format!("{}{target}", owner.label)))),
        (EntryKind::Volume, name) => {
            let missing = || {
                node.report(format!("volume `{name}` is not defined under the top-level `volumes`"))
                    .hint("define it there, or start a path with `./`")
            };
            named_volume(context, name, context.root.definition("volumes", name).ok_or_else(missing)?)
        }
        (EntryKind::Bind, path) if path.starts_with('/') => Ok(host_path(path)),
        (EntryKind::Bind, path) => {
            // Docker copies nothing into a bind mount.
            entry.options.skips_copy = true;
            file_mount::bind(context, path, entry.options.is_read_only, node)
        }
    }
}

fn host_path<'a>(path: &str) -> Source<'a> {
    Source::Host(resolve(Path::new("/"), path).display().to_string())
}

fn named_volume<'a>(context: &mut Context<'_>, key: &'a str, definition: &'a Node) -> Result<Source<'a>> {
    if let Some(name) = external_name(key, definition)? {
        return Ok(Source::ExternalClaim(dns_label(name)));
    }
    if let Some(driver) = definition.get("driver")
        && driver.text()? != "local"
    {
        return Err(driver.problem("must be `local`").hint("create a claim yourself, and mark the volume `external`"));
    }
    let origin = definition.text_of("name")?.unwrap_or(key).to_owned();
    let name = dns_label(&origin);
    let Some(settings) = definition.get("driver_opts") else {
        return Ok(Source::Claim { name, origin, definition, nfs: None });
    };
    let text = |key| settings.text_of(key).map(Option::unwrap_or_default);
    let (device, flags) = (text("device")?, text("o")?);
    match text("type")? {
        "tmpfs" => tmpfs(context, settings, flags),
        "nfs" | "nfs4" => {
            let (host, path) = device.rsplit_once(':').unwrap_or(("", device));
            let server = flags.split(',').find_map(|flag| flag.strip_prefix("addr=")).unwrap_or(host);
            if server.is_empty() || !path.starts_with('/') {
                return Err(settings.problem("needs `addr=SERVER` in `o`, and `:/PATH` in `device`"));
            }
            let options = flags.split(',').filter(|flag| !flag.is_empty() && !flag.starts_with("addr=")).collect();
            Ok(Source::Claim { name, origin, definition, nfs: Some(Nfs { server, path, options }) })
        }
        _ if flags.split(',').any(|flag| flag.ends_with("bind")) && device.starts_with('/') => Ok(host_path(device)),
        _ => Err(settings
            .problem("must describe an NFS export, a tmpfs, or a bind mount of an absolute path")
            .hint("mount the file system on the nodes, and bind-mount its path")),
    }
}

fn tmpfs<'a>(context: &mut Context<'_>, node: &Node, options: &str) -> Result<Source<'a>> {
    let mut size = None;
    for option in options.split(',').filter(|option| !matches!(*option, "" | "rw" | "exec" | "mode=1777")) {
        match option.strip_prefix("size=") {
            Some(text) => size = Some(units::parse_size(text).ok_or_else(|| node.problem("has an invalid size"))?),
            None => context.warn(node.report(format!("the tmpfs option `{option}` is not supported and is ignored"))),
        }
    }
    Ok(Source::Memory(size))
}
