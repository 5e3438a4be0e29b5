//! Files of the project as Secrets: relative bind mounts, `configs` and `secrets`.
//!
//! The nodes do not share the client's file system, so the files travel inside the objects. Any file may
//! contain a password, which a viewer could read in a ConfigMap.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    rc::Rc,
};

use data_encoding::BASE64;
use quorate_objects::pod::container_options::FileOwner;
use serde_json::{Value, json};

use super::{
    context::{Context, push},
    external::external_name,
    mount_source::{Content, Source},
    pod::Pod,
};
use crate::{
    diagnostic::{Diagnostic, Result},
    files::{FileKind, Files, IS_LFS_POINTER, LFS_POINTER, Metadata, resolve},
    names::dns_label,
    node::Node,
    units,
};

/// Maximum size of the files of a mount that is copied into the cluster. `quorate apply` and `quorate check` accept a
/// generated object of at most {MAX_ANNOTATIONS:bytes}.
/// Manual: limits/compose; unit: bytes
///
/// A Secret holds 1 MiB.
const MAX_BYTES: usize = 900 << 10;

/// Maximum number of files and directories in a mount that is copied into the cluster.
/// Manual: limits/compose
const MAX_ENTRIES: usize = 500;

/// Files that only keep an empty directory in version control.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

/// The mode of a config or a secret that sets none.
const DEFAULT_MODE: u32 = 0o444;

/// The outcome of reading a path for a Secret.
pub(super) enum CopyResult {
    Files(Rc<Content>),
    /// The path is missing, or is a directory without files.
    NoFiles,
    /// The files are too large, unreadable or not regular.
    Impossible(Diagnostic),
}

/// Reads the source of a bind mount. Fails only if the project exceeds its size limit.
pub(super) fn copy(context: &mut Context<'_>, path: &Path, node: &Node) -> Result<CopyResult> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut content = Content { name, is_directory: false, owner: None, files: BTreeMap::new() };
    let collected = match context.files.find(path) {
        Ok(None) => return Ok(CopyResult::NoFiles),
        Ok(Some(metadata)) => collect(context.files, &mut content, path, metadata).map(|()| metadata),
        Err(error) => Err(error),
    };
    let metadata = match collected {
        Ok(metadata) => metadata,
        Err(error) => return Ok(CopyResult::Impossible(error.at(&node.location))),
    };
    if !content.is_directory {
        content.owner = Some(FileOwner { uid: metadata.uid, gid: metadata.gid });
        content.files.values_mut().for_each(|(_, mode)| *mode = metadata.mode);
    }
    if content.is_directory && content.files.keys().all(|file| PLACEHOLDERS.contains(&file.as_str())) {
        return Ok(CopyResult::NoFiles);
    }
    context.budget.charge(content.size()).map_err(|error| error.at(&node.location))?;
    Ok(CopyResult::Files(Rc::new(content)))
}

/// Returns whether a file only keeps its directory in version control.
pub(super) fn is_placeholder(path: &Path) -> bool {
    PLACEHOLDERS.iter().any(|name| path.ends_with(name))
}

/// Returns the absolute form of a path in the file.
pub(super) fn local_path(context: &Context<'_>, given: &str, node: &Node) -> Result<PathBuf> {
    expand(context, &node.directory, given).ok_or_else(|| node.problem("uses `~`, but HOME is not set"))
}

/// Resolves a path against `directory`, or against the home directory. `None` if that is unknown.
pub(super) fn expand(context: &Context<'_>, directory: &Path, given: &str) -> Option<PathBuf> {
    match given.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/')) {
        Some(rest) => Some(resolve(Path::new(context.variables.get("HOME")?), rest.trim_start_matches('/'))),
        None => Some(resolve(directory, given)),
    }
}

/// Reads a file, or a directory recursively.
fn collect(files: Files<'_>, content: &mut Content, root: &Path, metadata: Metadata) -> Result<()> {
    content.is_directory = metadata.kind == FileKind::Directory;
    let too_large = || {
        let limit = format!("the limit of {} KiB or {MAX_ENTRIES} files", MAX_BYTES >> 10);
        Diagnostic::new(format!("{} exceeds {limit} for a mount from this machine", files.display(root)))
            .hint("build it into the image, bind-mount its directory, or run `up` on a node")
    };
    let (mut pending, mut entries, mut bytes) = (vec![(root.to_owned(), metadata)], 0, 0);
    while let Some((path, metadata)) = pending.pop() {
        // Docker would resolve the link inside the container, so its target must not be uploaded.
        let kind = if metadata.is_symlink && path != root { FileKind::Other } else { metadata.kind };
        match kind {
            FileKind::Directory => {
                for entry in files.system.list(&path).map_err(|error| files.error(&path, &error))? {
                    entries += 1;
                    if entries > MAX_ENTRIES {
                        return Err(too_large());
                    }
                    // A dangling link has no metadata.
                    let dangling = Metadata { is_symlink: true, ..metadata };
                    pending.push((entry.clone(), files.find(&entry)?.unwrap_or(dangling)));
                }
            }
            FileKind::File => {
                let data = files.read(&path, MAX_BYTES - bytes)?;
                bytes += data.len();
                if bytes > MAX_BYTES {
                    return Err(too_large());
                }
                // A copy without an owner belongs to root. Any user must be able to read what the owner could.
                let owner = metadata.mode >> 6 & 0o5;
                let mode = if metadata.uid == 0 { metadata.mode } else { metadata.mode | owner << 3 | owner };
                let relative = path.strip_prefix(root).ok().filter(|_| content.is_directory);
                let name = relative.map_or_else(|| key_for(&content.name), |path| path.display().to_string());
                content.files.insert(name, (data, mode));
            }
            FileKind::Other => {
                let error = Diagnostic::new(format!("{} is a link, a socket or a device", files.display(&path)));
                return Err(error.hint("only regular files can be copied to the cluster"));
            }
        }
    }
    Ok(())
}

/// Resolves a service's reference to a top-level config or secret.
pub(super) fn definition<'a>(
    context: &mut Context<'a>,
    section: &str,
    name: &'a str,
    node: &'a Node,
) -> Result<Source<'a>> {
    let missing = || node.report(format!("`{name}` is not defined under the top-level `{section}`"));
    let definition = context.root.definition(section, name).ok_or_else(missing)?;
    let is_secret = section == "secrets";
    let mut mode = node.get("mode").map_or(Ok(DEFAULT_MODE), units::mode)?;
    let external = external_name(name, definition)?;
    let is_owner_possible = external.is_none();
    let mut owner = FileOwner::default();
    for (key, id) in [("uid", &mut owner.uid), ("gid", &mut owner.gid)] {
        let Some(given) = node.get(key) else { continue };
        match given.text()?.parse::<u32>() {
            Ok(number) if number == 0 || is_owner_possible => *id = number,
            _ => {
                context.ignore(given, "the file belongs to root, and every user in the container can read it");
                mode |= DEFAULT_MODE;
            }
        }
    }
    if let Some(key) = external {
        return Ok(Source::ExternalFile { is_secret, name: dns_label(key), key, mode });
    }
    // The name matters only to other projects, which cannot use objects of this namespace.
    definition.text_of("name")?;
    let mut content =
        Content { name: name.to_owned(), is_directory: false, owner: Some(owner), files: BTreeMap::new() };
    let text = if let Some(file) = definition.get("file") {
        let path = local_path(context, file.text()?, file)?;
        let metadata = context.files.system.metadata(&path).map_err(|error| context.files.error(&path, &error));
        let metadata = metadata.map_err(|error| error.at(&file.location))?;
        collect(context.files, &mut content, &path, metadata).map_err(|error| error.at(&file.location))?;
        context.budget.charge(content.size()).map_err(|error| error.at(&file.location))?;
        if content.is_directory && owner != FileOwner::default() {
            // Only a single file gets its owner.
            mode |= DEFAULT_MODE;
        }
        // Compose bind-mounts the file, so a script stays executable.
        let keeps_execute = node.get("mode").is_none();
        content.files.values_mut().for_each(|file| file.1 = if keeps_execute { mode | file.1 & 0o111 } else { mode });
        return Ok(Source::Files(Rc::new(content)));
    } else if let Some(variable) = definition.get("environment") {
        let unset =
            || variable.problem("names a variable that is not set").hint("set it in the environment or in .env");
        context.variables.get(variable.text()?).ok_or_else(unset)?
    } else {
        let error = || definition.problem("needs `file`, `environment`, `content` or `external`");
        definition.get("content").ok_or_else(error)?.text()?
    };
    context.budget.charge(text.len()).map_err(|error| error.at(&node.location))?;
    content.files.insert(key_for(name), (text.as_bytes().to_vec(), mode));
    Ok(Source::Files(Rc::new(content)))
}

/// Returns a valid key of a Secret for a path.
fn key_for(path: &str) -> String {
    let replace = |letter: char| if letter.is_ascii_alphanumeric() || "-._".contains(letter) { letter } else { '_' };
    let key: String = path.chars().take(200).map(replace).collect();
    if key.starts_with("..") || key.len() < 2 { format!("_{key}") } else { key }
}

/// Adds the object and the volume for `content` to a pod. Returns the volume's name, and the
/// `subPath` of a single file. `mount_points` are the paths of other mounts inside this one.
pub(super) fn add(
    context: &mut Context<'_>,
    pod: &mut Pod,
    content: &Content,
    mount_points: &[String],
    node: &Node,
) -> Result<(String, Option<String>)> {
    // The runtime cannot create a mount point in a read-only volume.
    let empty = (Vec::new(), DEFAULT_MODE);
    let is_missing = |point: &&String| {
        let directory = point.strip_suffix("/.keep").unwrap_or(point);
        content.is_directory && !content.files.keys().any(|path| Path::new(path).starts_with(directory))
    };
    let mount_points = mount_points.iter().filter(is_missing).map(|point| (point, &empty));
    if let Some((path, _)) = content.files.iter().find(|(_, (bytes, _))| bytes.starts_with(LFS_POINTER)) {
        context.warn(node.report(format!("`{path}` {IS_LFS_POINTER}")));
    }
    let (mut body, mut items, mut keys) = (json!({}), Value::Null, Vec::new());
    for (path, (bytes, mode)) in content.files.iter().chain(mount_points) {
        let mut key = key_for(path);
        while keys.contains(&key) {
            key = format!("{}_{key}", keys.len());
        }
        body["data"][&key] = json!(BASE64.encode(bytes));
        push(&mut items, json!({"key": key, "path": path, "mode": mode}));
        keys.push(key);
    }
    let mut name = dns_label(&format!("{}-{}", pod.service, content.name.trim_start_matches('.')));
    while context.has_object("Secret", &name) || name.ends_with("-env") {
        name = dns_label(&format!("{name}-{}", pod.resources.len() + 1));
    }
    pod.resources.push(context.object("Secret", &name, Some(&pod.service), &node.location, body)?);
    let sub_path = content.files.keys().next().filter(|_| !content.is_directory).cloned();
    let volume = pod.add_volume(&name, volume_source(true, &name, &items));
    if let Some(owner) = content.owner.filter(|owner| sub_path.is_some() && *owner != FileOwner::default()) {
        pod.options.file_owners.insert(volume.clone(), owner);
    }
    Ok((volume, sub_path))
}

pub(super) fn volume_source(is_secret: bool, name: &str, items: &Value) -> Value {
    match is_secret {
        true => json!({"secret": {"secretName": name, "items": items}}),
        false => json!({"configMap": {"name": name, "items": items}}),
    }
}
