//! Fuzz targets for age keys and for a worker's local copy.

use quorate_objects::kinds::CONFIGMAPS;
use quorate_proto::kv::txn::{Document, Revision, Versioned};

use crate::{
    recovery::backup_encryption::{DecryptionKey, KeyError, Recipient, decrypt, generate_identity},
    worker::local_copy,
    worker_sync::protocol::Entry,
};

/// Parses the input as an age recipient and as an identity file, and as the header of a backup.
///
/// # Panics
/// If a recipient does not round-trip, or an error names a line that does not exist.
pub fn parse_age_keys(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(recipient) = text.parse::<Recipient>() {
        assert_eq!(recipient.to_string().parse(), Ok(recipient));
    }
    if let Err(KeyError::Identity(line)) = DecryptionKey::from_identity_file(bytes) {
        assert!((1..=text.lines().count()).contains(&line), "line {line} does not exist");
    }
    let is_encrypted = bytes.starts_with(b"age-encryption.org/");
    assert!(!is_encrypted || decrypt(bytes, None).is_err(), "an encrypted backup must need a key");
}

/// Returns inputs for [`parse_age_keys`].
#[must_use]
pub fn age_key_seeds() -> Vec<Vec<u8>> {
    let ((identity, recipient), zeros) = (generate_identity(), "A".repeat(43));
    let header = format!("age-encryption.org/v1\n-> X25519 {zeros}\n{zeros}\n--- {zeros}\n{zeros}");
    vec![identity.as_bytes().to_vec(), recipient.to_string().into(), header.into()]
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

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;

    #[test]
    fn targets_survive_seeds_and_mutations() {
        run_mutations(parse_age_keys, age_key_seeds());
        run_mutations(decode_local_copy, local_copy_seeds());
    }
}
