//! The files of a commit, with a record of those that its conversion uses.
//!
//! `NAME.age` is decrypted to `NAME` when `NAME` is first requested. If the file is encrypted for another site, `NAME`
//! is created as an unreadable file.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path, PathBuf},
};

use data_encoding::BASE64_NOPAD;
use quorate_backup::encryption::DecryptionKey;
use quorate_client::{error::CliError, input::read_limited, session::Session};
use quorate_commands::resource::compose::LocalFiles;
use quorate_compose::{
    FileSystem, MAX_FILE_BYTES, Metadata, decode_text, env_names, env_values, is_compose_file, merge_env_files,
};
use quorate_objects::diagnosis::enumerate;
use quorate_proto::error::{ApiError, Reason};

/// Maximum number of links in a path, as in Linux.
const MAX_LINKS: usize = 40;

/// The keys of an encrypted manifest whose values are no secret, and are part of many messages.
const MANIFEST_KEYS: [&str; 5] = ["apiVersion", "kind", "name", "namespace", "type"];

/// The checkout of a commit.
pub(super) struct Checkout {
    root: PathBuf,
    /// The paths that Git has written, with everything below them. They are relative to the root.
    fetched: BTreeSet<String>,
    /// The age identities of the namespace.
    pub(super) key: Option<DecryptionKey>,
    /// The site's variables, which the values in env files may use.
    pub(super) environment: BTreeMap<String, String>,
    usage: RefCell<Usage>,
}

/// The paths that a conversion has used.
#[derive(Default)]
struct Usage {
    /// The paths without links, and the links that lead to them. They are relative to the root.
    paths: BTreeSet<PathBuf>,
    /// The paths that have been prepared. `trees` has the directories that have been prepared with everything below
    /// them.
    files: BTreeSet<PathBuf>,
    trees: BTreeSet<PathBuf>,
    /// The variables that each decrypted file defines, under every path that leads to the file.
    decrypted: BTreeMap<PathBuf, BTreeSet<String>>,
    /// The values of each decrypted file.
    values: Vec<BTreeSet<String>>,
    /// The files that the namespace's key does not open, relative to the root.
    foreign: Vec<String>,
    /// The empty directories, which Git writes only for submodules.
    submodules: BTreeSet<String>,
    /// The first failure. A conversion may take a file that it cannot read for a directory with data.
    failure: Option<String>,
}

impl FileSystem for Checkout {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.prepare(path);
        LocalFiles.metadata(path)
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        self.prepare(path);
        LocalFiles.read(path, limit)
    }

    /// A conversion lists only the directories that a service mounts.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let real = self.directory(directory);
        let is_prepared = self.usage.borrow().trees.iter().any(|tree| real.starts_with(tree));
        if !is_prepared && real.starts_with(&self.root) {
            for file in list_files(&real, &|_| true)?.iter().filter(|file| is_encrypted(file)) {
                self.prepare(&file.with_extension(""));
            }
            self.usage.borrow_mut().trees.insert(real);
        }
        LocalFiles.list(directory)
    }
}

impl Checkout {
    pub(super) fn new(root: PathBuf, fetched: BTreeSet<String>) -> Self {
        Self { root, fetched, key: None, environment: BTreeMap::new(), usage: RefCell::default() }
    }

    /// Notes that the deployment uses everything in a directory, and returns its path without links.
    pub(super) fn directory(&self, path: &Path) -> PathBuf {
        let real = self.resolve(&self.root.join(path), &mut 0);
        self.note(&real);
        real
    }

    /// Notes that the deployment uses a path, and decrypts its file.
    pub(super) fn prepare(&self, path: &Path) {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return };
        if !path.starts_with(&self.root) || !self.usage.borrow_mut().files.insert(path.to_owned()) {
            return;
        }
        let entry = self.resolve(parent, &mut 0).join(name);
        let (real, encrypted) = (self.resolve(&entry, &mut 0), entry.with_added_extension("age"));
        // An existing directory does not count as used, because it may only be the parent of a used path.
        if !real.is_dir() {
            self.note(&real);
        }
        if encrypted.is_symlink() {
            self.note(&self.resolve(&encrypted, &mut 0));
        }
        // A link may lead to another link, and the encrypted file may be beside that second link.
        let target = fs::read_link(&entry).ok().filter(|_| !encrypted.is_file());
        let origin = target.map_or_else(|| entry.clone(), |target| entry.with_file_name(target));
        if origin != path {
            self.prepare(&origin);
            let mut usage = self.usage.borrow_mut();
            let variables = usage.decrypted.get(&origin).cloned();
            usage.decrypted.extend(variables.map(|variables| (path.to_owned(), variables)));
        } else if encrypted.is_file()
            && let Err(error) = self.decrypt(&encrypted)
        {
            self.usage.borrow_mut().failure.get_or_insert_with(|| format!("{}: {error}", self.name(&encrypted)));
        }
    }

    /// Returns a path without links, even if it does not exist. `links` counts the links that have been followed.
    fn resolve(&self, path: &Path, links: &mut usize) -> PathBuf {
        let mut real = PathBuf::new();
        for component in path.components() {
            if component == Component::ParentDir {
                real.pop();
                continue;
            }
            real.push(component);
            if let Some(target) = fs::read_link(&real).ok().filter(|_| *links < MAX_LINKS) {
                *links += 1;
                self.note(&real);
                real.pop();
                real = self.resolve(&real.join(target), links);
            }
        }
        real
    }

    fn note(&self, real: &Path) {
        let Ok(relative) = real.strip_prefix(&self.root) else { return };
        let mut usage = self.usage.borrow_mut();
        usage.paths.insert(relative.to_owned());
        let is_empty = |it: &&Path| *it != self.root && it.read_dir().is_ok_and(|mut entries| entries.next().is_none());
        usage.submodules.extend(real.ancestors().find(|it| it.exists()).filter(is_empty).map(|it| self.name(it)));
    }

    fn name(&self, path: &Path) -> String {
        path.strip_prefix(&self.root).unwrap_or(path).display().to_string()
    }

    /// Writes the plain file.
    fn decrypt(&self, path: &Path) -> io::Result<()> {
        let encrypted = read_limited(File::open(path)?, MAX_FILE_BYTES)?;
        // Maximum size of a file that is encrypted with age.
        // Manual: limits/sources; value: {files::MAX_FILE_BYTES:bytes}
        if encrypted.len() > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("it exceeds the limit of {} MiB", MAX_FILE_BYTES >> 20)));
        }
        let (target, mut usage) = (path.with_extension(""), self.usage.borrow_mut());
        let Some(mut plain) = self.key.as_ref().and_then(|key| key.decrypt_file(&encrypted).ok()) else {
            usage.foreign.push(self.name(path));
            return replace(&target, b"", 0o000);
        };
        if is_compose_file(&plain) {
            return Err(io::Error::other("viewers would read the values of a Compose file; put them in `.env.age`"));
        }
        let (name, mut variables) = (target.file_name().unwrap_or_default().to_string_lossy(), BTreeSet::new());
        let mut values = BTreeSet::new();
        // A binary file has no lines that a message could quote.
        if let Ok(text) = decode_text(&plain, &name) {
            values.extend(values_in(&text).into_iter().map(str::to_owned));
            // The `data` of a Secret's manifest reaches a container decoded.
            let decoded = values_in(&text)
                .into_iter()
                .filter_map(|value| BASE64_NOPAD.decode(value.trim_end_matches('=').as_bytes()).ok());
            for decoded in decoded.filter_map(|bytes| String::from_utf8(bytes).ok()) {
                values.extend(decoded.lines().map(str::to_owned));
            }
            variables = env_names(&text);
            if name.contains(".env") && target.is_file() {
                let public = decode_text(&fs::read(&target)?, &name).map_err(io::Error::other)?;
                plain = merge_env_files(&public, &text).map_err(io::Error::other)?.into_bytes();
            }
        }
        // A container gets a value without its quotes and escapes.
        let mut parsed = env_values(&decode_text(&plain, &name).unwrap_or_default(), &self.environment);
        parsed.retain(|name, _| variables.contains(name) && !MANIFEST_KEYS.contains(&name.as_str()));
        values.extend(parsed.values().flat_map(|value| value.lines()).map(str::to_owned));
        usage.values.push(values);
        // The mode becomes that of the file in a container, whose user may be any.
        replace(&target, &plain, 0o644)?;
        usage.decrypted.insert(target, variables);
        Ok(())
    }

    /// Returns the used paths that Git has not written. If there are any, the result of the conversion is invalid.
    pub(super) fn missing_paths(&self) -> BTreeSet<String> {
        self.paths_not_below(&Vec::from_iter(self.fetched.iter().map(String::as_str)))
    }

    /// Returns the used paths outside a directory.
    pub(super) fn paths_outside(&self, directory: &str) -> BTreeSet<String> {
        self.paths_not_below(&[directory])
    }

    fn paths_not_below(&self, parents: &[&str]) -> BTreeSet<String> {
        let usage = self.usage.borrow();
        let mut outermost: Vec<&Path> = Vec::new();
        for path in usage.paths.iter().filter(|path| !parents.iter().any(|parent| path.starts_with(parent))) {
            if !outermost.last().is_some_and(|last| path.starts_with(last)) {
                outermost.push(path);
            }
        }
        // If no pattern of Git can express a path, the empty path is used, which fetches the whole repository.
        let pattern =
            |path: &Path| path.to_str().filter(|it| !it.contains(char::is_control)).unwrap_or_default().to_owned();
        outermost.into_iter().map(pattern).collect()
    }

    pub(super) fn is_decrypted(&self, path: &Path) -> bool {
        self.usage.borrow().decrypted.contains_key(path)
    }

    /// Returns the variables of each decrypted file.
    pub(super) fn variables(&self) -> BTreeMap<PathBuf, BTreeSet<String>> {
        self.usage.borrow().decrypted.clone()
    }

    /// Returns the values in the decrypted files. Only a limited number of values is stored, so the files with the most
    /// values come last.
    pub(super) fn values(&self) -> Vec<String> {
        let mut of_files = self.usage.borrow().values.clone();
        of_files.sort_by_key(BTreeSet::len);
        of_files.into_iter().flatten().collect()
    }

    /// Warns of the used submodules, and fails if a used file could not be decrypted.
    pub(super) fn report(&self, session: &mut Session<'_>) -> Result<(), CliError> {
        let usage = self.usage.borrow();
        for directory in &usage.submodules {
            session.warn(&[format!("{directory} is empty, because submodules are not fetched")])?;
        }
        let failure =
            usage.failure.clone().map(|it| ApiError::new(Reason::Invalid, "failed to decrypt the commit", it));
        CliError::if_any(Vec::from_iter(failure))
    }

    /// If an error may be caused by files that could not be decrypted, adds their names to the error.
    pub(super) fn explain(&self, mut error: CliError, source: &str) -> CliError {
        let is_named = |error: &ApiError, file: &String| {
            let plain = Path::new(file).file_stem().unwrap_or_default();
            error.because.contains(&*plain.to_string_lossy())
        };
        let foreign = &self.usage.borrow().foreign;
        if let CliError::Api(errors) = &mut error
            && let Some(first) = errors.first_mut()
            && foreign.iter().any(|file| is_named(first, file))
        {
            let files = enumerate(foreign.iter().filter(|file| is_named(first, file)).cloned());
            let effect = first.because.trim_end_matches(": Permission denied (os error 13)");
            first.because = format!("{files} is not encrypted for this site, or is damaged: {effect}");
            first.hint = Some(format!("encrypt it also for the recipient that `quorate follow key {source}` prints"));
        }
        error
    }
}

pub(super) fn is_encrypted(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "age")
}

/// Returns the parts of a decrypted text that a message could quote.
fn values_in(text: &str) -> Vec<&str> {
    let mut values = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
        // A key in Base64 may end with `=`.
        let (name, value) = line.trim_end_matches('=').split_once(['=', ':']).unwrap_or(("", line));
        if MANIFEST_KEYS.contains(&name) {
            continue;
        }
        let value = value.trim().trim_matches(['"', '\'']);
        // The first word stands for a value that a comment follows.
        values.extend([value, value.split([' ', '"', '\'']).next().unwrap_or_default()]);
    }
    values
}

/// Writes a new file. It does not write through a link, whose target may be a file that is mounted as public.
fn replace(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        fs::remove_file(path)?;
    }
    fs::write(path, contents)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// Returns the paths below a directory that are no directories, sorted. It follows no link.
pub(super) fn list_files(root: &Path, is_wanted: &dyn Fn(&Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let (mut pending, mut files) = (vec![root.to_owned()], Vec::new());
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let list = if entry.file_type()?.is_dir() { &mut pending } else { &mut files };
            list.extend(Some(entry.path()).filter(|path| is_wanted(path)));
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::unix::fs::symlink};

    use quorate_backup::encryption::{EncryptingWriter, EncryptionKey, generate_identity};

    use super::*;

    #[test]
    fn used_files_are_decrypted_and_those_of_other_sites_cannot_be_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let ((identity, own), (_, other)) = (generate_identity().unwrap(), generate_identity().unwrap());
        for (name, recipients, text) in [
            (
                ".env.age",
                vec![other.clone(), own.clone()],
                "\u{feff}export PIN='battery staple' # old\r\nDEBUG=a$$dollar\r\n",
            ),
            ("paris.env.age", vec![other], "PIN=1"),
            ("users.age", vec![own.clone()], "a:000001\nb:000002\nc:000003\nd:000004\ne:000005\nf:000006\ng:000007"),
            ("secret.yaml.age", vec![own.clone()], "data:\n  PIN: aG9yc2UtcGluMQ=="),
            ("unused.age", vec![own], "services: {web: {image: web}}"),
        ] {
            let key = EncryptionKey::Recipients(recipients);
            let mut writer = EncryptingWriter::new(File::create(path(name)).unwrap(), Some(&key)).unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            writer.finish().unwrap();
        }
        fs::write(path("public"), "TAG=1").unwrap();
        symlink("public", path(".env")).unwrap();
        symlink(".env", path("linked")).unwrap();

        let mut checkout = Checkout::new(directory.path().to_owned(), [String::new()].into());
        checkout.key = Some(DecryptionKey::from_identity_file(identity.as_bytes()).unwrap());
        let merged = checkout.read(&path("linked"), 100).unwrap();
        assert_eq!(merged, b"TAG=1\nexport PIN='battery staple' # old\nDEBUG=a$$dollar\n");
        assert_eq!(fs::read_to_string(path("public")).unwrap(), "TAG=1");
        assert_eq!(Vec::from_iter(&checkout.variables()[&path("linked")]), ["DEBUG", "PIN"]);
        assert!(["battery staple", "a$dollar"].iter().all(|it| checkout.values().contains(&(*it).to_owned())));
        ["users", "secret.yaml"].iter().for_each(|name| checkout.prepare(&path(name)));
        assert!(checkout.values().contains(&"horse-pin1".to_owned()));
        assert_eq!(checkout.values().last().unwrap(), "000007");

        assert_eq!(checkout.metadata(&path("paris.env")).unwrap().mode, 0);
        let error = ApiError::new(Reason::Invalid, "failed", "failed to read paris.env");
        assert!(checkout.explain(error.into(), "shop").cause().starts_with("paris.env.age is not encrypted"));
        assert!(!path("unused").exists() && checkout.usage.borrow().failure.is_none());
    }

    #[test]
    fn paths_outside_the_fetched_ones_are_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir_all(path("sites/shop")).unwrap();
        symlink("../../common", path("sites/shop/link")).unwrap();
        symlink("loop", path("sites/shop/loop")).unwrap();
        let checkout = Checkout::new(directory.path().to_owned(), ["sites/shop".to_owned()].into());
        for name in ["sites", "sites/shop/.env", "sites/shop/link/a.env", "sites/shop/loop", "keys", "keys/api"] {
            checkout.prepare(&path(name));
        }
        checkout.prepare(Path::new("/etc/passwd"));
        assert_eq!(Vec::from_iter(checkout.missing_paths()), ["common/a.env", "keys"]);
    }
}
