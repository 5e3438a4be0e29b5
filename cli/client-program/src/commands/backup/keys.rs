//! The keys of encrypted backups: `quorate backup keygen`, and the flags that specify a key.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    path::Path,
};

use quorate_args::{BackupKey, SaveBackup};
use quorate_backup::encryption::{DecryptionKey, EncryptionKey, generate_identity};
use quorate_client::{error::CliError, output::Console, passphrase};
use quorate_fs::atomic_file;
use quorate_proto::error::{ApiError, Reason};

const PROMPT: &str = "Backup passphrase";

/// Maximum number of bytes read from an identity file.
const MAX_IDENTITY_FILE: u64 = 1 << 20;

/// Returns the key that the flags of `backup save` specify. May prompt for a passphrase.
pub(super) fn encryption_key(arguments: &SaveBackup) -> Result<Option<EncryptionKey>, CliError> {
    Ok(match &arguments.passphrase_file {
        Some(source) => Some(EncryptionKey::Passphrase(passphrase::read(source, PROMPT, true)?)),
        None if arguments.recipient.is_empty() => None,
        None => Some(EncryptionKey::Recipients(arguments.recipient.clone())),
    })
}

/// Returns the key that the flags of `backup inspect` or `backup restore` specify for `backup`. May
/// prompt for a passphrase.
pub fn decryption_key(backup: &Path, arguments: &BackupKey) -> Result<Option<DecryptionKey>, CliError> {
    if let Some(source) = &arguments.passphrase_file {
        let key = DecryptionKey::from_passphrase(passphrase::read(source, PROMPT, false)?);
        // A member under autolock keeps the identity of its backup beside it, encrypted with the passphrase.
        let sealed = backup.with_extension("key");
        let is_sealed = backup.extension().is_some_and(|extension| extension == "age") && sealed.is_file();
        return Ok(Some(if is_sealed { unseal_identity(&sealed, &key)? } else { key }));
    }
    let Some(path) = &arguments.identity else { return Ok(None) };
    let failed = |cause: String| {
        ApiError::new(Reason::Invalid, "failed to read the identity", format!("{}: {cause}", path.display()))
            .hint("specify a file that `quorate backup keygen` or `age-keygen` wrote")
    };
    let mut contents = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_IDENTITY_FILE).read_to_end(&mut contents));
    read.map_err(|error| failed(error.to_string()))?;
    Ok(Some(DecryptionKey::from_identity_file(&contents).map_err(|error| failed(error.to_string()))?))
}

fn unseal_identity(path: &Path, passphrase: &DecryptionKey) -> Result<DecryptionKey, ApiError> {
    let failed = |cause: String| {
        ApiError::new(Reason::Invalid, "failed to read the identity", format!("{}: {cause}", path.display()))
            .hint("use the autolock passphrase of the member that has saved the backup")
    };
    let sealed = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let identity = passphrase.decrypt_file(&sealed).map_err(|error| failed(error.to_string()))?;
    DecryptionKey::from_identity_file(&identity).map_err(|error| failed(error.to_string()))
}

/// Runs `backup keygen`.
pub(crate) fn generate(file: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    const WHAT: &str = "failed to generate an identity";
    if file == Path::new("-") {
        return Err(CliError::usage(WHAT, "standard output is reserved for the recipient", "specify a file name"));
    }
    let (contents, recipient) = generate_identity()?;
    create_private_file(file, contents.as_bytes()).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            ApiError::new(Reason::AlreadyExists, WHAT, format!("{} already exists", file.display()))
                .hint("choose another name; existing backups may need that file")
        }
        _ => ApiError::new(Reason::Invalid, WHAT, format!("{}: {error}", file.display()))
            .hint("choose a file in an existing, writable directory"),
    })?;
    writeln!(console.out, "{recipient}")?;
    writeln!(
        console.err,
        "Keep {} outside the cluster: backups for this recipient cannot be restored without it",
        file.display()
    )?;
    Ok(())
}

/// Atomically and durably creates a file with mode 0600, unless it exists.
fn create_private_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(atomic_file::directory_of(path))?;
    file.write_all(contents)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path).map_err(|error| error.error)?;
    atomic_file::sync_parent(path)
}
