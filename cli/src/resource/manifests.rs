//! Collects manifests: files, directories, standard input → objects, checked before anything is sent.
//!
//! Invariant: either all objects of all files are sound, or none is sent; what others need (namespaces, config maps) comes first.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use quorate_objects::{
    kinds::{KINDS, Kind},
    manifest::{self, MAX_BYTES, ManifestObject, Surveyed},
};
use quorate_proto::error::{Reason, Refusal};

use crate::{args::Files, error::Failure};

/// What stands for standard input.
const STDIN: &str = "-";

/// What standard input is called in messages.
const STDIN_NAME: &str = "stdin";

/// Reads all objects of the files; a directory means its `*.yaml`, `*.yml` and `*.json`, sorted by name, and `-` standard input.
///
/// `done` is what did not happen if this fails: `applied`.
///
/// # Errors
/// With everything that is wrong with any of them.
pub(crate) fn collect(given: &Files, stdin: &mut dyn Read, done: &str) -> Result<Vec<ManifestObject>, Failure> {
    let what = &format!("nothing was {done}");
    let mut objects = Vec::new();
    let mut refusals = Vec::new();
    for path in files(given, what)? {
        let (name, text) = contents(&path, stdin);
        match text {
            Ok(text) => match manifest::read(&text, &name) {
                Ok(found) => objects.extend(found),
                Err(error) => refusals.push(error.refusal(done)),
            },
            Err(error) => refusals.push(unreadable(what, &name, &error)),
        }
    }
    if !refusals.is_empty() {
        return Err(Failure::Refused(refusals));
    }
    if objects.is_empty() {
        return Err(nothing(what).into());
    }
    // Stable: objects of one kind stay in the order in which they were written.
    objects.sort_by_key(|object| {
        let kind = Kind::of(object.object.api_version(), object.object.kind());
        KINDS.iter().position(|row| Some(*row) == kind).unwrap_or(KINDS.len())
    });
    Ok(objects)
}

/// Looks at all objects of the files, acceptable or not, in the order of the files.
///
/// # Errors
/// With every file that cannot be read, or is neither YAML nor JSON.
pub(crate) fn survey(given: &Files, stdin: &mut dyn Read) -> Result<Vec<Surveyed>, Failure> {
    const WHAT: &str = "nothing was checked";
    let (mut objects, mut refusals) = (Vec::new(), Vec::new());
    for path in files(given, WHAT)? {
        let (name, text) = contents(&path, stdin);
        match text {
            Ok(text) => match manifest::survey(&text, &name) {
                Ok(found) => objects.extend(found),
                Err(error) => refusals.push(error.refusal("checked")),
            },
            Err(error) => refusals.push(unreadable(WHAT, &name, &error)),
        }
    }
    match (refusals.is_empty(), objects.is_empty()) {
        (false, _) => Err(Failure::Refused(refusals)),
        (true, true) => Err(nothing(WHAT).into()),
        (true, false) => Ok(objects),
    }
}

/// What a file is called in messages, and its text.
fn contents(path: &Path, stdin: &mut dyn Read) -> (String, io::Result<String>) {
    if path.as_os_str() == STDIN {
        return (STDIN_NAME.to_owned(), text(stdin));
    }
    (path.display().to_string(), fs::File::open(path).and_then(|mut file| text(&mut file)))
}

fn nothing(what: &str) -> Refusal {
    Refusal::new(Reason::BadRequest, what, "there are no objects in what was given")
        .hint("a directory is searched for *.yaml, *.yml and *.json, with -R also those below it")
}

fn files(given: &Files, what: &str) -> Result<Vec<PathBuf>, Refusal> {
    let mut files = Vec::new();
    for name in &given.filename {
        match name.is_dir() {
            true => search(name, given.recursive, what, &mut files)?,
            false => files.push(name.clone()),
        }
    }
    Ok(files)
}

/// Finds the manifests in a directory, and in those below it if these are to be searched, too.
fn search(directory: &Path, recursive: bool, what: &str, found: &mut Vec<PathBuf>) -> Result<(), Refusal> {
    let unreadable = |error| unreadable(what, &directory.display().to_string(), &error);
    let entries: Result<BTreeSet<_>, _> =
        fs::read_dir(directory).map_err(unreadable)?.map(|entry| entry.map(|entry| entry.path())).collect();
    for path in entries.map_err(unreadable)? {
        if is_manifest(&path) {
            found.push(path);
        } else if recursive && path.is_dir() && !path.is_symlink() {
            // A link may lead back to where we come from.
            search(&path, recursive, what, found)?;
        }
    }
    Ok(())
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json")) && path.is_file()
}

/// Reads at most one byte more than a manifest may have: enough for the limit to be named.
fn text(source: &mut dyn Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("it is larger than the limit of {MAX_BYTES} bytes (1.5 MiB) for a manifest"),
        ));
    }
    String::from_utf8(bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("it is not UTF-8: {}", error.utf8_error())))
}

fn unreadable(what: &str, name: &str, error: &io::Error) -> Refusal {
    let is_url = name.starts_with("https://") || name.starts_with("http://");
    let (reason, hint) = match error.kind() {
        io::ErrorKind::NotFound if is_url => {
            (Reason::NotFound, Some(format!("curl -fsSL {name} fetches it, and -f - reads what a pipe brings")))
        }
        io::ErrorKind::NotFound => (Reason::NotFound, None),
        io::ErrorKind::FileTooLarge => (Reason::TooLarge, Some("split it into several files".to_owned())),
        io::ErrorKind::InvalidData => {
            (Reason::BadRequest, Some("if it is UTF-16, iconv -f UTF-16 -t UTF-8 makes it readable".to_owned()))
        }
        _ => (Reason::BadRequest, None),
    };
    Refusal { hint, ..Refusal::new(reason, what, format!("{name}: {error}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_file_here_or_no_text_is_refused_with_a_way_to_read_it() {
        let refused = |name: &str, stdin: &[u8]| {
            let files = Files { filename: vec![name.into()], recursive: false };
            collect(&files, &mut &*stdin, "applied").unwrap_err().to_string()
        };
        let told = refused("https://example.org/web.yaml", b"");
        assert!(told.contains("\n  hint: curl -fsSL https://example.org/web.yaml fetches it"), "{told}");
        let told = refused("-", b"\xff\xfea\0:\0 \0b\0");
        assert!(
            told.contains("it is not UTF-8") && told.ends_with("iconv -f UTF-16 -t UTF-8 makes it readable"),
            "{told}"
        );
    }

    #[test]
    fn directories_below_are_searched_if_that_is_asked_for() {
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
