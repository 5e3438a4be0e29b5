//! The files of the backup from before the last upgrade, in `backups/before-upgrade/`. All I/O here blocks.
//!
//! ```text
//! ID.backup       on a node whose key file is in clear text
//! ID.backup.age   under autolock: encrypted to the key pair that seals the key file
//! ID.backup.key   the private key of that pair, as an age file that the passphrase opens
//! ```
//!
//! Invariant: the backup is no easier to read than the store beside it.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use quorate_backup::{encryption::EncryptionKey, partial_file::PartialBackup};
use quorate_fs::{atomic_file, if_exists, list_paths};

use super::key_file::{self, Seal};

fn directory(data: &Path) -> PathBuf {
    data.join("backups/before-upgrade")
}

/// Returns whether the backup for an upgrade is complete.
pub fn exists(data: &Path, id: &str) -> bool {
    ["backup", "backup.age"].iter().any(|extension| directory(data).join(format!("{id}.{extension}")).exists())
}

/// Saves the backup that `fill` writes, and then deletes the one for an earlier upgrade.
pub fn write(data: &Path, id: &str, fill: impl FnOnce(&mut PartialBackup) -> io::Result<()>) -> io::Result<()> {
    let seal = key_file::read_seal(data).map_err(io::Error::other)?;
    write_with(data, id, seal.as_ref(), fill)
}

fn write_with(
    data: &Path,
    id: &str,
    seal: Option<&Seal>,
    fill: impl FnOnce(&mut PartialBackup) -> io::Result<()>,
) -> io::Result<()> {
    let directory = directory(data);
    atomic_file::create_directory(&directory, 0o700)?;
    let key_path = directory.join(format!("{id}.backup.key"));
    let (path, key) = match seal.map(Seal::key_pair).transpose().map_err(io::Error::other)? {
        None => (directory.join(format!("{id}.backup")), None),
        Some((recipient, Some(private_key))) => {
            atomic_file::write_durable(&key_path, &private_key)?;
            (key_path.with_extension("age"), Some(EncryptionKey::Recipients(vec![recipient])))
        }
        // The seal has no passphrase, so the file could never be decrypted.
        Some((_, None)) => return remove(data),
    };
    let mut file = PartialBackup::create(&directory, key.as_ref())?;
    fill(&mut file)?;
    file.commit(&path, true)?;
    let mut earlier = list_paths(&directory)?.into_iter().filter(|other| *other != path && *other != key_path);
    earlier.try_for_each(|other| atomic_file::remove_durable(&other))
}

/// Encrypts a backup that is in clear text. One that an earlier passphrase opens is deleted, because that passphrase
/// may have been changed for a reason.
pub(super) fn reseal(data: &Path, seal: &Seal) -> io::Result<()> {
    let paths = list_paths(&directory(data))?;
    let clear = paths.iter().find_map(|path| Some((path, path.file_name()?.to_str()?.strip_suffix(".backup")?)));
    match clear {
        Some((path, id)) => write_with(data, id, Some(seal), |file| io::copy(&mut File::open(path)?, file).map(drop)),
        None => remove(data),
    }
}

/// Deletes the backup, if there is one.
pub(super) fn remove(data: &Path) -> io::Result<()> {
    if_exists(fs::remove_dir_all(directory(data))).map(drop)
}
