//! Fuzz targets for age keys, encrypted Secrets, packages, a worker's local copy, and backup targets.

use std::sync::Arc;

use data_encoding::BASE64;
use quorate_age::{EncryptTo, Identity, Recipient};
use quorate_backup::encryption::{DecryptionKey, KeyError, decrypt};
use quorate_host::clock::SystemRandom;
use quorate_keys::{
    envelope,
    sealer::SecretSealer,
    state::{DataKey, Encryption, KeyState, SealedAuthority},
};
use quorate_launcher::package::signature;
use quorate_mesh::ClusterKey;
use quorate_objects::kinds::{CONFIGMAPS, SECRETS};
use quorate_proto::kv::txn::{Document, Revision, Versioned};
use quorate_storage::backup_target::location::Location;
use quorate_volume::repository::{self, RepositoryError};
use quorate_worker_sync::protocol::Entry;

use crate::worker::local_copy;

const AGE_IDENTITY: &str = "AGE-SECRET-KEY-1EC84UG7PJ9ESQLJPPQCLKKHEKD0PZLU653L7PW3F56ML2M8TW4TQ4ZJD2S";
const DATA_KEY_ID: &str = "fuzz";
const PLAINTEXT: &str = r#"{"kind":"Secret"}"#;

/// Parses the input as an age recipient and as an identity file, and decrypts it as an age file.
///
/// # Panics
/// If a recipient does not round-trip, an error names a line that does not exist, or a forged file decrypts.
pub fn parse_age_keys(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(recipient) = text.parse::<Recipient>() {
        assert_eq!(recipient.to_string().parse(), Ok(recipient));
    }
    if let Err(KeyError::Identity(line)) = DecryptionKey::from_identity_file(bytes) {
        assert!((1..=bytes.split(|byte| *byte == b'\n').count()).contains(&line), "line {line} does not exist");
    }
    let is_encrypted = bytes.starts_with(b"age-encryption.org/");
    assert!(!is_encrypted || decrypt(bytes, None).is_err(), "an encrypted backup must need a key");
    if let Ok(key) = DecryptionKey::from_identity_file(AGE_IDENTITY.as_bytes()) {
        let plaintext = key.decrypt_file(bytes).ok();
        assert!(plaintext.is_none_or(|plaintext| plaintext == PLAINTEXT.as_bytes()), "a changed file has decrypted");
    }
}

/// Returns inputs for [`parse_age_keys`].
#[must_use]
pub fn age_key_seeds() -> Vec<Vec<u8>> {
    let recipients: Vec<Recipient> = AGE_IDENTITY.parse().iter().map(Identity::recipient).collect();
    let mut seeds = vec![AGE_IDENTITY.into()];
    seeds.extend(recipients.iter().map(|recipient| recipient.to_string().into()));
    if let Ok(file) = quorate_age::encrypt(PLAINTEXT.as_bytes(), EncryptTo::Recipients(&recipients)) {
        let body = data_encoding::BASE64.encode(&file);
        seeds.push(format!("-----BEGIN AGE ENCRYPTED FILE-----\n{body}\n-----END AGE ENCRYPTED FILE-----\n").into());
        seeds.push(file);
    }
    seeds
}

/// Decrypts the input as a stored Secret.
///
/// # Panics
/// If it decrypts to anything but the plaintext of [`secret_seeds`].
pub fn open_secret(bytes: &[u8]) {
    let mut document = Document(bytes.to_vec().into());
    if SECRETS.key(Some("default"), "a").is_ok_and(|key| envelope::open(&key, &mut document, &sealer()).is_ok()) {
        assert!([bytes, PLAINTEXT.as_bytes()].contains(&&*document.0));
    }
}

/// Returns inputs for [`open_secret`]. The second belongs to another Secret.
#[must_use]
pub fn secret_seeds() -> Vec<Vec<u8>> {
    let keys = ["a", "b"].into_iter().flat_map(|name| SECRETS.key(Some("default"), name));
    let sealed = keys.flat_map(|key| envelope::seal(&key, &Document(PLAINTEXT.into()), DATA_KEY_ID, &sealer()));
    sealed.map(|document| document.0.to_vec()).collect()
}

/// Reads the input as the uncompressed archive of a package.
///
/// # Panics
/// If it yields a program that is larger than the input or no ELF file.
pub fn read_package(bytes: &[u8]) {
    let mut program = Vec::new();
    if quorate_launcher::package::contents::read_tarball(&mut &*bytes, &mut program).is_ok() {
        assert!(program.starts_with(b"\x7fELF") && program.len() < bytes.len());
    }
    let armored = format!("-----BEGIN SSH SIGNATURE-----{}-----END SSH SIGNATURE-----", BASE64.encode(bytes));
    if let Ok(key) = signature::signer(bytes, &armored) {
        assert_eq!(signature::ReleaseKey::parse(&key.to_string()), Ok(key));
    }
}

/// Returns inputs for [`read_package`].
#[must_use]
pub fn package_seeds() -> Vec<Vec<u8>> {
    let program = b"\x7fELF\x02\x01............\x3e\0\x04\0\0\0\x06\0\0\0\x03\0\0\0GNU\0abcdef";
    let mut archive = quorate_tar::Writer::new(Vec::new());
    let appended = archive.append_file("quorate-1.2.3-linux-amd64/bin/quorate", 0o755, program);
    let signature = [&b"SSHSIG\0\0\0\x01\0\0\0\x33\0\0\0\x0bssh-ed25519\0\0\0\x20"[..], &[0; 48]].concat();
    appended.and_then(|()| archive.finish()).into_iter().chain([signature]).collect()
}

/// Returns a sealer with a fixed data key.
fn sealer() -> SecretSealer {
    let key = DataKey { id: DATA_KEY_ID.to_owned(), sealed_key: String::new(), key: Some(BASE64.encode(&[1; 32])) };
    let sealer = SecretSealer::new(ClusterKey::from_bytes([7; 32]), Arc::new(SystemRandom));
    sealer.learn(&KeyState {
        authority: SealedAuthority { certificate: String::new(), sealed_key: String::new(), previous_expiry: None },
        bridges: Vec::new(),
        rotation: None,
        encryption: Some(Encryption { keys: vec![key], paused: false, settled: true, erase_before: Revision(0) }),
    });
    sealer
}

/// Decodes a file of a worker's local copy.
///
/// # Panics
/// If the decoded contents do not round-trip.
pub fn decode_local_copy(bytes: &[u8]) {
    let Ok(update) = local_copy::decode(bytes) else { return };
    let file = local_copy::encode(update.revision, update.entries.iter().cloned());
    assert_eq!(file.and_then(|file| local_copy::decode(&file)).ok(), Some(update));
}

/// Returns inputs for [`decode_local_copy`].
#[must_use]
pub fn local_copy_seeds() -> Vec<Vec<u8>> {
    let value = Versioned { document: Document("{}".into()), created: Revision(1), modified: Revision(2) };
    let keys = ["a", "b"].into_iter().flat_map(|name| CONFIGMAPS.key(Some("default"), name));
    Vec::from_iter(local_copy::encode(Revision(7), keys.map(|key| Entry::new(key, value.clone(), true))))
}

/// Reads the input as restic's list of snapshots with their tags, and as its error messages.
///
/// # Panics
/// If a backup has a directory that is not a plain name, or an error has a control character.
pub fn read_restic_output(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let snapshots = repository::parse_list(&text).unwrap_or_default();
    for volume in snapshots.iter().filter_map(repository::Snapshot::to_backup).flat_map(|backup| backup.volumes) {
        let name = volume.directory;
        assert!(!name.is_empty() && !name.starts_with(['.', '-']) && !name.contains(['/', '*', '?', '[']), "{name}");
    }
    let error = RepositoryError::from_exit("/mnt/backups", 1, &text).to_string();
    assert!(!error.contains(char::is_control), "{error:?}");
}

/// Returns inputs for [`read_restic_output`].
#[must_use]
pub fn restic_output_seeds() -> Vec<Vec<u8>> {
    let list = r#"[{"id":"a961bc90","time":"2026-01-02T03:04:05.6Z","tags":["complete","volume=data:pvc-1:5"]}]"#;
    let error = r#"{"message_type":"exit_error","code":1,"message":"failed to load snapshot 888d4f75"}"#;
    vec![list.into(), error.into(), "Fatal: unable to open config file: Stat: Access Denied.\n".into()]
}

/// Parses the input as the location of a backup target.
///
/// # Panics
/// If an accepted location has a control character, or it or its site repository does not round-trip.
pub fn parse_backup_location(bytes: &[u8]) {
    let Ok(target) = Location::parse(&String::from_utf8_lossy(bytes)) else { return };
    assert!(!target.as_str().contains(char::is_control));
    for location in [target.site_repository(), target] {
        assert_eq!(Location::try_from(location.to_string()), Ok(location));
    }
}

/// Returns inputs for [`parse_backup_location`].
#[must_use]
pub fn backup_location_seeds() -> Vec<Vec<u8>> {
    let seeds = ["/mnt/backups/", "sftp:me@nas:/a", "sftp://me@[2001:db8::1]:22//a", "s3:https://s3.example:9000/b/a"];
    seeds.into_iter().map(Vec::from).collect()
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;

    #[test]
    fn targets_survive_seeds_and_mutations() {
        run_mutations(parse_age_keys, age_key_seeds());
        assert_eq!(secret_seeds().len(), 2);
        run_mutations(open_secret, secret_seeds());
        run_mutations(decode_local_copy, local_copy_seeds());
        assert_eq!(package_seeds().len(), 2);
        run_mutations(read_package, package_seeds());
        run_mutations(read_restic_output, restic_output_seeds());
        run_mutations(parse_backup_location, backup_location_seeds());
    }
}
