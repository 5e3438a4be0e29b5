//! Manifest loading from files, directories and standard input.
//!
//! Objects are sorted so that dependencies, such as namespaces and config maps, come first.
//!
//! Invariant: if any object in any file is invalid, no object is returned.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use quorate_args::Files;
use quorate_client::{error::CliError, input::read_limited};
use quorate_compose::Project;
use quorate_manifest::manifest::{self, MAX_FILE_BYTES, ManifestObject, ManifestReport};
use quorate_objects::kinds::{KINDS, Kind};
use quorate_proto::error::{ApiError, Reason};

use super::compose;

/// The file name that selects standard input.
const STDIN: &str = "-";

/// The name of standard input in messages.
const STDIN_NAME: &str = "stdin";

/// What a command's files contain.
pub(crate) struct Input<T> {
    /// The objects of all files, including those of `project`.
    pub(crate) objects: Vec<T>,
    /// The project of the Compose files, if there are any.
    pub(crate) project: Option<Project>,
}

/// Reads all objects in the given files. A directory selects its `*.yaml`, `*.yml` and `*.json`
/// files in name order, and `-` selects standard input.
///
/// `verb` names the operation in the error summary, such as `apply`.
///
/// # Errors
/// Returns the errors of all files.
pub fn collect(given: &Files, stdin: &mut dyn Read, verb: &str) -> Result<Vec<ManifestObject>, CliError> {
    Ok(collect_from(given, stdin, verb, None)?.objects)
}

/// Like [`collect`], but also converts the Compose files that are named explicitly, as one project.
/// Prints the warnings of the conversion to `err`.
pub(crate) fn collect_with_compose(
    given: &Files,
    stdin: &mut dyn Read,
    verb: &str,
    err: &mut dyn Write,
) -> Result<Input<ManifestObject>, CliError> {
    collect_from(given, stdin, verb, Some(err))
}

fn collect_from(
    given: &Files,
    stdin: &mut dyn Read,
    verb: &str,
    err: Option<&mut dyn Write>,
) -> Result<Input<ManifestObject>, CliError> {
    let what = &format!("failed to {verb} objects");
    let mut input = read_all(given, stdin, what, err, |bytes, name| {
        manifest::read(bytes, name).map_err(|error| error.to_api_error(verb))
    })?;
    sort_by_dependency(&mut input.objects);
    Ok(input)
}

/// Sorts objects so that dependencies come first. Objects of one kind keep their order.
pub fn sort_by_dependency(objects: &mut [ManifestObject]) {
    objects.sort_by_key(|object| {
        let kind = Kind::from_type_meta(object.object.api_version(), object.object.kind());
        KINDS.iter().position(|row| Some(*row) == kind).unwrap_or(KINDS.len())
    });
}

/// Inspects all objects in the given files, valid or not, in file order.
///
/// # Errors
/// Returns an error for each file that is unreadable or is neither YAML nor JSON.
pub fn survey(given: &Files, stdin: &mut dyn Read, err: &mut dyn Write) -> Result<Vec<ManifestReport>, CliError> {
    let input = read_all(given, stdin, "failed to check the manifests", Some(err), |bytes, name| {
        manifest::survey(bytes, name).map_err(|error| error.to_api_error("check"))
    })?;
    Ok(input.objects)
}

/// Parses every file with `parse`. Compose files are converted first if `err` can take their
/// warnings, and are rejected otherwise.
fn read_all<T>(
    given: &Files,
    stdin: &mut dyn Read,
    what: &str,
    err: Option<&mut dyn Write>,
    parse: impl Fn(&[u8], &str) -> Result<Vec<T>, ApiError>,
) -> Result<Input<T>, CliError> {
    let (mut results, mut compose_files, mut compose_stdin) = (Vec::new(), Vec::new(), Vec::new());
    for path in files(given, what)? {
        match contents(&path, stdin) {
            (name, Err(error)) => results.push(Err(read_error(what, &name, &error))),
            (name, Ok(bytes)) if !quorate_compose::is_compose_file(&bytes) => results.push(parse(&bytes, &name)),
            // The order of files matters for merging, so a directory does not select them.
            (name, Ok(_)) if err.is_none() || !given.filename.contains(&path) => {
                let error = ApiError::new(Reason::BadRequest, what, format!("{name} is a Compose file"));
                results.push(Err(error.hint("use `quorate compose up` and `quorate compose down`")));
            }
            (_, Ok(bytes)) => {
                if path.as_os_str() == STDIN {
                    compose_stdin = bytes;
                }
                compose_files.push(path);
            }
        }
    }
    let mut converted = None;
    if let Some(err) = err.filter(|_| !compose_files.is_empty()) {
        let project = compose::load_objects(&compose::options(compose_files, compose_stdin)?, err)?;
        results.extend(project.resources().map(|it| parse(compose::manifest_text(it).as_bytes(), &it.location.file)));
        converted = Some(project);
    }
    let (mut objects, mut errors) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(found) => objects.extend(found),
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)?;
    if objects.is_empty() { Err(no_objects_error(what).into()) } else { Ok(Input { objects, project: converted }) }
}

/// Returns a file's display name and contents.
fn contents(path: &Path, stdin: &mut dyn Read) -> (String, io::Result<Vec<u8>>) {
    if path.as_os_str() == STDIN {
        return (STDIN_NAME.to_owned(), read_limited(stdin, MAX_FILE_BYTES));
    }
    (path.display().to_string(), fs::File::open(path).and_then(|file| read_limited(file, MAX_FILE_BYTES)))
}

fn no_objects_error(what: &str) -> ApiError {
    ApiError::new(Reason::BadRequest, what, "the input contains no objects")
        .hint("directories are searched for *.yaml, *.yml and *.json; use -R to include subdirectories")
}

fn files(given: &Files, what: &str) -> Result<Vec<PathBuf>, ApiError> {
    let mut files = Vec::new();
    for name in &given.filename {
        match name.is_dir() {
            true => search(name, given.recursive, what, &mut files)?,
            false => files.push(name.clone()),
        }
    }
    Ok(files)
}

/// Finds the manifests in a directory and, if `recursive`, in its subdirectories.
fn search(directory: &Path, recursive: bool, what: &str, found: &mut Vec<PathBuf>) -> Result<(), ApiError> {
    let unreadable = |error| read_error(what, &directory.display().to_string(), &error);
    let entries: Result<BTreeSet<_>, _> =
        fs::read_dir(directory).map_err(unreadable)?.map(|entry| entry.map(|entry| entry.path())).collect();
    for path in entries.map_err(unreadable)? {
        if is_manifest(&path) {
            found.push(path);
        } else if recursive && path.is_dir() && !path.is_symlink() {
            // Symlinks are not followed, because they may form a loop.
            search(&path, recursive, what, found)?;
        }
    }
    Ok(())
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json")) && path.is_file()
}

fn read_error(what: &str, name: &str, error: &io::Error) -> ApiError {
    let is_url = name.starts_with("https://") || name.starts_with("http://");
    let (reason, hint) = match error.kind() {
        io::ErrorKind::NotFound if is_url => {
            (Reason::NotFound, Some(format!("URLs are not supported: pipe `curl -fsSL {name}` to -f -")))
        }
        io::ErrorKind::NotFound => (Reason::NotFound, None),
        _ => (Reason::BadRequest, None),
    };
    ApiError { hint, ..ApiError::new(reason, what, format!("{name}: {error}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_and_undetectable_encoding_are_rejected_with_hints() {
        let error_for = |name: &str, stdin: &[u8]| {
            let files = Files { filename: vec![name.into()], recursive: false };
            collect(&files, &mut &*stdin, "applied").unwrap_err().to_string()
        };
        let message = error_for("https://example.org/web.yaml", b"");
        assert!(
            message
                .contains("\n  hint: URLs are not supported: pipe `curl -fsSL https://example.org/web.yaml` to -f -"),
            "{message}"
        );
        let message = error_for("-", b"a\0:\0 \0b\0");
        assert!(message.ends_with("save it as UTF-8, or as UTF-16 with a byte order mark"), "{message}");
    }

    #[test]
    fn recursive_flag_searches_subdirectories() {
        let top = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            let manifest = format!("apiVersion: v1\nkind: Namespace\nmetadata: {{name: {}}}\n", name.replace('/', "-"));
            fs::write(top.path().join(name).with_extension("yaml"), manifest).unwrap();
        };
        fs::create_dir_all(top.path().join("shop/db")).unwrap();
        ["web", "shop/cart", "shop/db/main"].into_iter().for_each(write);
        std::os::unix::fs::symlink(top.path(), top.path().join("shop/loop")).unwrap();
        let names = |recursive: bool| {
            let files = Files { filename: vec![top.path().to_owned()], recursive };
            let objects = collect(&files, &mut io::empty(), "applied").unwrap();
            objects.iter().map(|found| found.object.name().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(names(false), ["web"]);
        assert_eq!(names(true), ["shop-cart", "shop-db-main", "web"]);
    }
}
