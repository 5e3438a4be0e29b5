//! The age files of a checkout, and the removal of their plain text from messages.
//!
//! `NAME.age` becomes `NAME`. A file for another site becomes one that cannot be read, so that only its use fails.

use std::{
    collections::BTreeSet,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use quorate_backup::encryption::DecryptionKey;
use quorate_client::{error::CliError, input::read_limited};
use quorate_compose::{MAX_FILE_BYTES, decode_text, is_compose_file};
use quorate_objects::diagnosis::enumerate;
use quorate_proto::error::{ApiError, Reason};

/// The length from which a value is removed from messages. Shorter ones, such as `true`, are part of any text.
const MIN_REDACTED_LEN: usize = 6;

/// The decrypted files and values of a checkout.
#[derive(Default)]
pub(super) struct Secrets {
    /// The plain files.
    pub(super) files: BTreeSet<PathBuf>,
    /// The variables from the files `.env.age`.
    pub(super) variables: BTreeSet<String>,
    values: BTreeSet<String>,
    /// The files that the namespace's key does not open, relative to the repository.
    foreign: Vec<String>,
}

impl Secrets {
    pub(super) fn decrypt_all(&mut self, root: &Path, key: Option<&DecryptionKey>) -> Result<(), ApiError> {
        let failure = |path: &Path, error: io::Error| {
            let name = path.strip_prefix(root).unwrap_or(path).display();
            ApiError::new(Reason::Invalid, "failed to decrypt the commit", format!("{name}: {error}"))
        };
        let mut files = list_files(root, &|_| true).map_err(|error| failure(root, error))?;
        let links: Vec<PathBuf> = files.iter().filter(|path| path.is_symlink()).cloned().collect();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "age") && path.is_file());
        for path in files {
            if !self.decrypt(&path, key).map_err(|error| failure(&path, error))? {
                self.foreign.push(path.strip_prefix(root).unwrap_or(&path).display().to_string());
            }
        }
        for link in links {
            self.mark_if_decrypted(&link).map_err(|error| failure(&link, error))?;
        }
        Ok(())
    }

    /// Makes a link to a plain file count as one. The conversion knows such a file by the age file beside it.
    fn mark_if_decrypted(&mut self, link: &Path) -> io::Result<()> {
        // A link that leads nowhere fails where it is used.
        if link.canonicalize().is_ok_and(|target| self.files.contains(&target)) && self.files.insert(link.to_owned()) {
            replace(&link.with_added_extension("age"), b"", 0o644)?;
        }
        Ok(())
    }

    /// Writes the plain file. Returns whether the key has opened it.
    fn decrypt(&mut self, path: &Path, key: Option<&DecryptionKey>) -> io::Result<bool> {
        let encrypted = read_limited(File::open(path)?, MAX_FILE_BYTES)?;
        if encrypted.len() > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("it exceeds the limit of {} MiB", MAX_FILE_BYTES >> 20)));
        }
        let target = path.with_extension("");
        let Some(mut plain) = key.and_then(|key| key.decrypt_file(&encrypted).ok()) else {
            replace(&target, b"", 0o000)?;
            return Ok(false);
        };
        if is_compose_file(&plain) {
            return Err(io::Error::other("viewers would read the values of a Compose file; put them in `.env.age`"));
        }
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        // A binary file has no lines that a message could quote.
        if let Ok(text) = decode_text(&plain, &name) {
            self.remember(&text, name == ".env");
            if name.contains(".env") && target.is_file() {
                // The plain variables come first, so that none of them can refer to a secret one.
                let public = decode_text(&fs::read(&target)?, &name).map_err(io::Error::other)?;
                plain = format!("{public}\n{text}").into_bytes();
            }
        }
        // The mode becomes that of the file in a container, whose user may be any.
        replace(&target, &plain, 0o644)?;
        self.files.insert(target);
        Ok(true)
    }

    fn remember(&mut self, text: &str, defines_variables: bool) {
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let (name, value) = line.split_once(['=', ':']).unwrap_or(("", line));
            if defines_variables {
                self.variables.extend(name.split_whitespace().last().map(str::to_owned));
            }
            let value = value.trim().trim_matches(['"', '\'']);
            // The first word stands for a value that a comment follows.
            let parts = [value, value.split([' ', '"', '\'']).next().unwrap_or_default()];
            self.values.extend(parts.into_iter().filter(|part| part.len() >= MIN_REDACTED_LEN).map(str::to_owned));
        }
    }

    /// Replaces the decrypted values in a text.
    pub(super) fn redact(&self, text: &str) -> String {
        // In this order, a value precedes its own beginning.
        self.values.iter().rev().fold(text.to_owned(), |text, value| text.replace(value, "***"))
    }

    /// Names the files that stay encrypted in an error that they may have caused.
    pub(super) fn explain(&self, mut error: CliError, source: &str) -> CliError {
        let is_named = |error: &ApiError, file: &String| {
            let plain = Path::new(file).file_stem().unwrap_or_default();
            error.because.contains(&*plain.to_string_lossy())
        };
        if let CliError::Api(errors) = &mut error
            && let Some(first) = errors.first_mut()
            && self.foreign.iter().any(|file| is_named(first, file))
        {
            let files = enumerate(self.foreign.iter().filter(|file| is_named(first, file)).cloned());
            let effect = first.because.trim_end_matches(": Permission denied (os error 13)");
            first.because = format!("{files} is not encrypted for this site, or is damaged: {effect}");
            first.hint = Some(format!("encrypt it also for the recipient that `quorate follow key {source}` prints"));
        }
        error
    }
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
    use std::io::Write as _;

    use quorate_backup::encryption::{EncryptingWriter, EncryptionKey, generate_identity};

    use super::*;

    #[test]
    fn own_files_are_decrypted_and_the_others_cannot_be_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let ((identity, own), (_, other)) = (generate_identity().unwrap(), generate_identity().unwrap());
        for (name, recipients, text) in [
            (".env.age", vec![other.clone(), own], "\u{feff}export PIN='battery staple' # old\r\nDEBUG=true\r\n"),
            ("paris.env.age", vec![other], "PIN=1"),
        ] {
            let key = EncryptionKey::Recipients(recipients);
            let mut writer = EncryptingWriter::new(File::create(path(name)).unwrap(), Some(&key)).unwrap();
            writer.write_all(text.as_bytes()).unwrap();
            writer.finish().unwrap();
        }
        fs::write(path("public"), "TAG=1").unwrap();
        std::os::unix::fs::symlink("public", path(".env")).unwrap();
        std::os::unix::fs::symlink(".env", path("linked")).unwrap();

        let mut secrets = Secrets::default();
        let key = DecryptionKey::from_identity_file(identity.as_bytes()).unwrap();
        secrets.decrypt_all(directory.path(), Some(&key)).unwrap();
        assert_eq!(fs::read_to_string(path(".env")).unwrap(), "TAG=1\nexport PIN='battery staple' # old\nDEBUG=true\n");
        assert_eq!(fs::read_to_string(path("public")).unwrap(), "TAG=1");
        assert!(secrets.files.contains(&path("linked")) && path("linked.age").exists());
        assert_eq!(Vec::from_iter(&secrets.variables), ["DEBUG", "PIN"]);
        assert_eq!(secrets.redact("battery is not true"), "*** is not true");

        assert_eq!(fs::metadata(path("paris.env")).unwrap().permissions().mode() & 0o777, 0);
        let error = ApiError::new(Reason::Invalid, "failed", "failed to read paris.env");
        assert!(secrets.explain(error.into(), "shop").cause().starts_with("paris.env.age is not encrypted"));
    }
}
