//! Compose projects from local files: the file system access and the environment that
//! `quorate_compose` needs, and its results as manifests.

use std::{
    env, fs,
    io::{self, Read as _, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use quorate_client::error::CliError;
use quorate_compose::{Diagnostic, FileKind, FileSystem, Metadata, Options, Project, Resource};
use quorate_fs::mount_table;
use quorate_manifest::manifest::{self, ManifestObject};
use quorate_proto::error::{ApiError, Reason};

const LOAD_FAILED: &str = "failed to load the Compose project";

/// The file system of this machine.
pub struct LocalFiles;

impl FileSystem for LocalFiles {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let metadata = fs::metadata(path)?;
        let kind = match metadata.file_type() {
            kind if kind.is_file() => FileKind::File,
            kind if kind.is_dir() => FileKind::Directory,
            _ => FileKind::Other,
        };
        let is_symlink = path.is_symlink();
        // A machine without a mount table is no node, and only the mounts of a node matter.
        let is_on_network = kind == FileKind::Directory && is_on_network(path).unwrap_or(false);
        let (mode, uid, gid) = (metadata.mode() & 0o777, metadata.uid(), metadata.gid());
        Ok(Metadata { kind, mode, uid, gid, is_symlink, is_on_network })
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(limit as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    }
}

fn is_on_network(path: &Path) -> io::Result<bool> {
    Ok(mount_table::above(&mount_table::read()?, &path.canonicalize()?).is_some_and(|mount| mount.is_network))
}

/// Returns the options for `files` in this process's working directory and environment.
pub fn options(files: Vec<PathBuf>, stdin: Vec<u8>) -> Result<Options, ApiError> {
    let working_directory = env::current_dir().map_err(|error| {
        ApiError::new(Reason::BadRequest, LOAD_FAILED, format!("the working directory is not accessible: {error}"))
    })?;
    let environment = env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    Ok(Options { files, stdin, working_directory, environment, ..Options::default() })
}

/// Converts a project and prints its warnings.
pub fn load(options: &Options, err: &mut dyn Write) -> Result<Project, CliError> {
    let project = quorate_compose::convert(options, &LocalFiles).map_err(load_error)?;
    warn(&project.warnings, err)?;
    Ok(project)
}

/// Converts a project for a command that only handles its objects, and prints its warnings.
pub fn load_objects(options: &Options, err: &mut dyn Write) -> Result<Project, CliError> {
    let project = load(options, err)?;
    warn(&project.manifest_warnings, err)?;
    Ok(project)
}

/// Prints the warnings of a conversion.
pub fn warn(warnings: &[Diagnostic], err: &mut dyn Write) -> io::Result<()> {
    warnings.iter().try_for_each(|warning| {
        let hint = warning.hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
        writeln!(err, "warning: {warning}{hint}")
    })
}

/// Converts an error of the Compose reader to the CLI's format.
pub fn load_error(mut error: Diagnostic) -> ApiError {
    let hint = error.hint.take();
    ApiError { hint, ..ApiError::new(Reason::Invalid, LOAD_FAILED, error.to_string()) }
}

/// Serializes an object on the line of its definition, so that the manifest reader reports that
/// line of the Compose file for every field.
pub(crate) fn manifest_text(resource: &Resource) -> String {
    format!("{}{}", "\n".repeat(resource.location.line.saturating_sub(1)), resource.object)
}

/// Checks an object against the schema of its kind.
pub fn to_manifest(resource: &Resource, verb: &str) -> Result<ManifestObject, ApiError> {
    let read = manifest::read(&manifest_text(resource), &resource.location.file);
    let missing = || ApiError::new(Reason::Internal, LOAD_FAILED, format!("{}: no object", resource.location));
    read.map_err(|error| error.to_api_error(verb))?.pop().ok_or_else(missing)
}

/// Returns the Compose file that a command without `-f` would find in the working directory.
pub fn file_in_working_directory() -> Option<std::path::PathBuf> {
    // A file that cannot be examined is none that the user works with.
    quorate_compose::default_file(&std::env::current_dir().ok()?, &LocalFiles).ok().flatten()
}
