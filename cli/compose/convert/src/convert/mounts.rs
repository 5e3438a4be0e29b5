//! Parser for the keys that mount something into a container: `volumes`, `volumes_from`, `tmpfs`,
//! `shm_size`, `configs` and `secrets`.

use std::{collections::BTreeMap, path::Path};

use super::{
    anonymous::{AnonymousClaims, Declaration},
    claim_class,
    context::Context,
    directories::{Directories, Local},
    external::external_name,
    file_mount,
    graph::{Group, Member},
    host_path::PER_NODE_VOLUMES,
    mount_source::{Claim, Mount, MountOptions, Nfs, Source},
    mount_syntax::{Entry, EntryKind, MAX_MOUNTS, container_path, entries},
    workload::{Controller, Replication},
};
use crate::{
    cluster::{ClaimRole, Pin},
    diagnostic::Result,
    files::resolve,
    names::dns_label,
    node::Node,
    project::ClaimOrigin,
    site::Site,
    units,
};

/// The tmpfs options that need no warning. The mount has `nosuid` and `nodev`, and is open to every user of its container.
const HARMLESS_TMPFS_OPTIONS: [&str; 12] =
    ["", "rw", "exec", "noexec", "dev", "nodev", "suid", "nosuid", "noatime", "mode", "uid", "gid"];

/// The decisions about storage that all services share.
pub(super) struct Sources<'b> {
    pub(super) directories: Directories,
    pub(super) anonymous: AnonymousClaims,
    /// The project's name in the names of Docker's volumes.
    pub(super) engine_name: &'b str,
}

/// Returns the mounts of a service, ordered by target. The last entry for a target wins.
pub(super) fn parse<'a>(
    context: &mut Context<'a>,
    sources: &mut Sources<'_>,
    member: &Member<'a>,
    groups: &[Group<'a>],
    replication: &Replication,
) -> Result<Vec<Mount<'a>>> {
    let service = member.node;
    let mut inherited = Vec::new();
    for node in service.items_of("volumes_from")? {
        let (name, access) = node.text()?.split_once(':').unwrap_or((node.text()?, "rw"));
        let other = groups.iter().flat_map(|group| &group.members).find(|other| other.name == name);
        if let Some(nested) = other.and_then(|other| other.node.get("volumes_from")) {
            context.warn(nested.problem(format!("is not passed on to `{}`", member.name)));
        }
        inherited.extend(other.map(|other| (other, access == "ro")));
    }

    // The entries are resolved after overrides, so that replaced files need not exist.
    let mut by_target = BTreeMap::new();
    for (owner, is_read_only) in inherited.into_iter().chain([(member, false)]) {
        // An image's `VOLUME` applies only where nothing else is mounted.
        for target in sources.anonymous.image_volumes(context, owner)? {
            let options = MountOptions { is_read_only, ..MountOptions::default() };
            let entry = Entry { kind: EntryKind::ImageVolume, source: "", target: "", options, node: owner.node };
            by_target.entry(target).or_insert((owner, entry));
        }
        for (target, mut entry) in entries(context, owner.node)? {
            entry.options.is_read_only |= is_read_only;
            by_target.insert(target, (owner, entry));
        }
    }
    let others = ["tmpfs", "devices", "configs", "secrets"].iter().map(|key| service.items_of(key).map(<[_]>::len));
    if by_target.len() + others.sum::<Result<usize>>()? > MAX_MOUNTS {
        return Err(service.problem(format!("exceeds the limit of {MAX_MOUNTS} mounts")));
    }

    let is_global = replication.controller == Controller::DaemonSet;
    let mut mounts = Vec::new();
    for (target, (owner, mut entry)) in by_target {
        let source = match (&entry.kind, entry.source) {
            (EntryKind::Tmpfs(size), _) => Source::Memory { size: size.clone(), no_exec: false },
            (EntryKind::Volume | EntryKind::ImageVolume, "") => {
                let is_per_pod = is_global || replication.replicas > 1 && owner.name == member.name;
                anonymous_volume(context, &mut sources.anonymous, owner, &entry, &target, is_per_pod)?
            }
            (EntryKind::Volume | EntryKind::ImageVolume, key) => {
                named_volume(context, sources.engine_name, key, entry.node)?
            }
            (EntryKind::Bind, _) => bind_mount(context, &sources.directories, &mut entry, is_global)?,
        };
        let source = if is_global { on_each_node(context, source, entry.node) } else { source };
        mounts.push(Mount { source, target, options: entry.options, node: entry.node });
    }
    let mut add = |source, target, node| mounts.push(Mount { source, target, options: MountOptions::default(), node });
    for node in service.items_of("tmpfs")? {
        let (target, options) = node.text()?.split_once(':').unwrap_or((node.text()?, ""));
        add(tmpfs(context, node, options)?, container_path(node, target)?, node);
    }
    if let Some(node) = service.get("shm_size") {
        add(Source::Memory { size: Some(units::size(node)?), no_exec: false }, "/dev/shm".to_owned(), node);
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

/// Returns the storage of an anonymous volume.
fn anonymous_volume<'a>(
    context: &mut Context<'_>,
    claims: &mut AnonymousClaims,
    owner: &Member<'a>,
    entry: &Entry<'a>,
    target: &str,
    is_per_pod: bool,
) -> Result<Source<'a>> {
    let declaration = if entry.kind == EntryKind::ImageVolume { Declaration::Image } else { Declaration::File };
    if is_per_pod && declaration == Declaration::Image {
        let error = format!("the image keeps data in its VOLUME {target}, which several replicas lose with each pod");
        let hint = format!("mount a named volume there; if each pod may start empty, list `{target}` under `volumes`");
        return Err(entry.node.report(error).hint(hint));
    }
    if is_per_pod {
        let message = format!("the anonymous volume {target} of several replicas starts anew in each pod");
        let hint = match claims.find(&owner.label, target) {
            Some(name) => format!("its data stays in the volume `{name}`, which a single replica mounts again"),
            None => "mount a named volume there to keep the data, or a tmpfs if it is not needed".to_owned(),
        };
        context.warn(entry.node.report(message).hint(hint));
        return Ok(Source::PerPod(dns_label(&format!("{}{target}", owner.label))));
    }
    Ok(Source::Claim(Claim {
        name: claims.name(context, &owner.label, target, declaration),
        origin: ClaimOrigin::Anonymous { service: owner.name.to_owned() },
        role: Some(ClaimRole::Anonymous { service: owner.label.clone(), path: target.to_owned() }),
        description: target.to_owned(),
        definition: entry.node,
        nfs: None,
        replicated_size: None,
    }))
}

fn bind_mount<'a>(
    context: &mut Context<'_>,
    directories: &Directories,
    entry: &mut Entry<'a>,
    is_global: bool,
) -> Result<Source<'a>> {
    // Docker copies nothing into a bind mount.
    entry.options.skips_copy = true;
    let is_absolute = entry.source.starts_with('/');
    let source = if is_absolute { host_path(entry.source) } else { directories.source(context, entry, is_global)? };

    let is_on_node = context.site.local_node.is_some();
    let path = file_mount::local_path(context, entry.source, entry.node)?;
    let local = (is_on_node || !is_absolute).then(|| Local::inspect(context.files, &path));
    entry.options.is_file = local == Some(Local::File);
    if let Some(create) = entry.node.at(&["bind", "create_host_path"])
        && !create.boolean()?
    {
        match local {
            Some(Local::Missing) if comes_from_here(context.site, &source, &path) => {
                let error = format!("{} does not exist, and `create_host_path` is false", path.display());
                return Err(create.report(error).hint("create it, or run `up` on the node that has it"));
            }
            Some(Local::Missing) | None => {
                context.ignore(create, "the path is checked only on the machine that supplies it");
            }
            Some(_) => {}
        }
    }
    Ok(source)
}

/// Returns whether a bind mount gets its files from `local_path` on this machine.
fn comes_from_here(site: &Site, source: &Source<'_>, local_path: &Path) -> bool {
    let cluster = site.cluster.as_ref();
    match (source, &site.local_node) {
        (Source::Claim(claim), _) => cluster.is_some_and(|cluster| !cluster.claims.contains_key(&claim.name)),
        (Source::Host { path, node: Some(node) }, Some(local)) => node == local && Path::new(path) == local_path,
        (Source::Host { path, node: None }, Some(local)) => {
            let pins = cluster.and_then(|cluster| cluster.record.as_ref()?.host_paths.get(path));
            pins.is_none_or(|pins| pins.contains(&Pin::Node(local.clone())))
        }
        _ => false,
    }
}

/// Replaces a claim, which is on one node, with a directory on each node.
fn on_each_node<'a>(context: &mut Context<'_>, source: Source<'a>, node: &Node) -> Source<'a> {
    match source {
        Source::Claim(Claim { name, role: Some(_), nfs: None, .. }) => {
            let path = format!("{PER_NODE_VOLUMES}/{}/{name}", context.id.namespace);
            context
                .warn(node.report(format!("in global mode, the volume is {path} on each node, and is never deleted")));
            Source::PerNode { name, path }
        }
        source => source,
    }
}

fn host_path<'a>(path: &str) -> Source<'a> {
    Source::Host { path: resolve(Path::new("/"), path).display().to_string(), node: None }
}

fn named_volume<'a>(context: &mut Context<'a>, project: &str, key: &'a str, node: &Node) -> Result<Source<'a>> {
    let missing = || {
        node.report(format!("volume `{key}` is not defined under the top-level `volumes`"))
            .hint("define it there, or start a path with `./`")
    };
    let definition = context.root.definition("volumes", key).ok_or_else(missing)?;
    let claim = |name: &str, origin: ClaimOrigin, role: Option<ClaimRole>, nfs: Option<Nfs<'a>>| {
        let description = name.to_owned();
        Claim { name: dns_label(name), origin, role, description, definition, nfs, replicated_size: None }
    };
    // Only tools that talk to a Docker Engine read the labels of a volume.
    if let Some(labels) = definition.get("labels") {
        labels.mark_read();
    }
    if let Some(name) = external_name(key, definition)? {
        return Ok(Source::Claim(claim(name, ClaimOrigin::External { engine_name: name.to_owned() }, None, None)));
    }
    let replicated_size = claim_class::replicated_size(definition)?;
    let own_name = definition.text_of("name")?;
    let name = own_name.unwrap_or(key);
    let Some(settings) = definition.get("driver_opts").filter(|_| replicated_size.is_none()) else {
        let engine_name = own_name.map_or_else(|| format!("{project}_{key}"), str::to_owned);
        let origin = ClaimOrigin::Named { key: key.to_owned(), engine_name };
        return Ok(Source::Claim(Claim { replicated_size, ..claim(name, origin, Some(ClaimRole::Named), None) }));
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
            let export = Nfs { server, path, options };
            Ok(Source::Claim(claim(name, ClaimOrigin::Nfs, Some(ClaimRole::Named), Some(export))))
        }
        _ if flags.split(',').any(|flag| flag.ends_with("bind")) && device.starts_with('/') => Ok(host_path(device)),
        _ => Err(settings
            .problem("must describe an NFS export, a tmpfs, or a bind mount of an absolute path")
            .hint("mount the file system on the nodes, and bind-mount its path")),
    }
}

fn tmpfs<'a>(context: &mut Context<'_>, node: &Node, options: &str) -> Result<Source<'a>> {
    let mut size = None;
    for option in options.split(',') {
        if HARMLESS_TMPFS_OPTIONS.contains(&option.split_once('=').map_or(option, |(name, _)| name)) {
            continue;
        }
        match option.strip_prefix("size=") {
            Some(text) => size = Some(units::parse_size(text).ok_or_else(|| node.problem("has an invalid size"))?),
            None => context.warn(node.report(format!("the tmpfs option `{option}` is not supported and is ignored"))),
        }
    }
    let no_exec = options.rsplit(',').find(|option| option.ends_with("exec")) == Some("noexec");
    Ok(Source::Memory { size, no_exec: no_exec && !context.site.lacks_confining_options })
}
