//! Envelope encryption of Secrets, between the API server and the store.
//!
//! The whole object is encrypted, because annotations such as `last-applied-configuration` repeat
//! its values. The stored form is still a valid Secret:
//!
//! ```text
//! {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": …, "namespace": …},
//!  "sealed": {"key": DATA KEY ID, "deflated": BOOLEAN, "data": BASE64}}
//! ```
//!
//! The credentials of the backup target and the records of Compose projects are stored in the same way.
//!
//! Invariant: a Secret is written only together with a compare on the `Cluster` object, so a node
//! that has missed a key change cannot write with the wrong key, or with none.

use std::borrow::Cow;

use data_encoding::BASE64;
use quorate_mesh::SealError;
use quorate_objects::{
    kinds::{CLUSTERS, COMPOSEORDERS, COMPOSEPROJECTS, Kind, SECRETS},
    snapshot::Snapshot,
};
use quorate_proto::kv::{
    key::Key,
    txn::{Change, Document, MAX_TXN, Txn, Versioned, Write},
};
use quorate_storage::backup_target;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    sealer::{SecretError, SecretSealer},
    state::{self, Encryption, KeyState, decode},
};

/// Size from which a Secret is compressed, so that base64 does not push it over the store's limit.
const DEFLATE_FROM: usize = 256 << 10;
const DEFLATE_LEVEL: u8 = 6;

#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    sealed: Sealed<'a>,
}

#[derive(Serialize, Deserialize)]
struct Sealed<'a> {
    key: &'a str,
    deflated: bool,
    #[serde(borrow)]
    data: Cow<'a, str>,
}

fn parse(document: &Document) -> Option<Sealed<'_>> {
    serde_json::from_slice::<Envelope<'_>>(&document.0).ok().map(|envelope| envelope.sealed)
}

/// The kinds whose every object is encrypted.
pub const CONFIDENTIAL_KINDS: [&Kind; 3] = [&SECRETS, &COMPOSEPROJECTS, &COMPOSEORDERS];

/// Returns whether the store encrypts the object with this key.
fn is_confidential(key: &Key) -> bool {
    CONFIDENTIAL_KINDS.iter().any(|kind| kind.matches_key(key)) || backup_target::is_credentials_key(key)
}

/// Returns the ID of the data key of a stored Secret, or `None` if it is in clear text.
pub fn key_id(document: &Document) -> Option<&str> {
    parse(document).map(|sealed| sealed.key)
}

/// Encrypts the Secrets that a transaction writes, as the state in `snapshot` calls for.
pub fn seal_writes(mut txn: Txn, snapshot: &Snapshot, sealer: &SecretSealer) -> Result<Txn, SecretError> {
    let is_secret = |write: &Write| matches!(write, Write::Put(key, _) if is_confidential(key));
    let Some(cluster) = state::cluster(snapshot).filter(|_| txn.writes.iter().any(is_secret)) else { return Ok(txn) };
    if cluster.object.at(&["spec", "encryption"]).is_some() {
        let state = KeyState::of(&cluster.object)?;
        if let Some(id) = state.encryption.as_ref().and_then(Encryption::active_key) {
            for write in txn.writes.iter_mut().filter(|write| is_secret(write)) {
                if let Write::Put(key, document) = write {
                    *document = seal(key, document, id, sealer)?;
                }
            }
        }
    }
    if txn.compares.iter().any(|compare| compare.key == cluster.key) {
        return Ok(txn);
    }
    Ok(txn.expect(cluster.key.clone(), Some(cluster.modified)))
}

/// Encrypts a Secret with the data key `id`.
pub fn seal(key: &Key, document: &Document, id: &str, sealer: &SecretSealer) -> Result<Document, SecretError> {
    let data_key = sealer.data_key(id).ok_or(SecretError::Missing("data key"))?;
    let deflated = (document.0.len() >= DEFLATE_FROM)
        .then(|| quorate_offload::offload(|| miniz_oxide::deflate::compress_to_vec(&document.0, DEFLATE_LEVEL)));
    let data = data_key.seal(key.as_str(), deflated.as_deref().unwrap_or(&document.0), &**sealer.random());
    let data = BASE64.encode(&data.map_err(|source| SecretError::Sealed { name: "Secret", source })?);
    let sealed = Sealed { key: id, deflated: deflated.is_some(), data: data.into() };
    let kind = CONFIDENTIAL_KINDS.into_iter().find(|kind| kind.matches_key(key)).unwrap_or(&CLUSTERS);
    let metadata = match key.namespace() {
        Some(namespace) => json!({"name": key.name(), "namespace": namespace}),
        None => json!({"name": key.name()}),
    };
    let envelope = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata, "sealed": sealed});
    Ok(Document(envelope.to_string().into()))
}

/// Decrypts a stored document in place, if it is an encrypted Secret.
pub fn open(key: &Key, document: &mut Document, sealer: &SecretSealer) -> Result<(), SecretError> {
    let Some(sealed) = is_confidential(key).then_some(&*document).and_then(parse) else { return Ok(()) };
    let failed = |source| SecretError::Sealed { name: "Secret", source };
    let data_key = sealer.data_key(sealed.key).ok_or(SecretError::Missing("data key"))?;
    let opened = data_key.open(key.as_str(), &decode("Secret", &sealed.data)?).map_err(failed)?;
    let plain = match sealed.deflated {
        true => miniz_oxide::inflate::decompress_to_vec_with_limit(&opened, MAX_TXN)
            .map_err(|_| failed(SealError::Decryption))?,
        false => opened.to_vec(),
    };
    *document = Document(plain.into());
    Ok(())
}

/// Returns a change with its Secret decrypted.
pub fn open_change<'a>(change: &'a Change, sealer: &SecretSealer) -> Result<Cow<'a, Change>, SecretError> {
    let mut change = Cow::Borrowed(change);
    if is_confidential(&change.key)
        && let Change { key, now: Some(Versioned { document, .. }), .. } = change.to_mut()
    {
        open(key, document, sealer)?;
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use quorate_objects::object::{MAX_OBJECT_WITH_STATUS, Object};
    use quorate_proto::{random::Random as _, testing::SeededRandom};

    use super::*;
    use crate::testing::KeyedCluster;

    fn secret(name: &str, value: &[u8]) -> (Key, Document) {
        let metadata = json!({"name": name, "namespace": "default", "annotations": {"copy": "hunter2"}});
        let object =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"k": BASE64.encode(value)}});
        (SECRETS.key(Some("default"), name).unwrap(), Object::from_value(object).unwrap().to_document())
    }

    fn stored(cluster: &KeyedCluster, (key, document): (Key, Document)) -> (Txn, Document) {
        let txn = seal_writes(Txn::new().create(key, document), &cluster.snapshot, &cluster.sealer).unwrap();
        let Write::Put(_, document) = txn.writes[0].clone() else { panic!("the write must stay a put") };
        (txn, document)
    }

    #[test]
    fn secret_opens_only_under_its_own_key() {
        let (cluster, (key, plain)) = (KeyedCluster::new(), secret("a", b"hunter2"));
        let (_, mut sealed) = stored(&cluster, (key.clone(), plain.clone()));
        assert!(!String::from_utf8_lossy(&sealed.0).contains("hunter2"));
        assert_eq!(Object::from_document(&sealed).unwrap().name(), "a", "the stored form is a valid Secret");
        assert!(open(&secret("b", b"").0, &mut sealed.clone(), &cluster.sealer).is_err());
        open(&key, &mut sealed, &cluster.sealer).unwrap();
        assert_eq!(sealed, plain);
    }

    #[test]
    fn credentials_of_the_backup_target_are_encrypted() {
        let (cluster, key) = (KeyedCluster::new(), backup_target::credentials_key().unwrap());
        let plain = secret("a", b"").1;
        let (_, mut sealed) = stored(&cluster, (key.clone(), plain.clone()));
        assert!(!String::from_utf8_lossy(&sealed.0).contains("hunter2"));
        assert_eq!(Object::from_document(&sealed).unwrap().kind(), CLUSTERS.kind);
        open(&key, &mut sealed, &cluster.sealer).unwrap();
        assert_eq!(sealed, plain);
    }

    #[test]
    fn largest_secret_still_fits_in_a_transaction() {
        let (cluster, mut value) = (KeyedCluster::new(), vec![0; MAX_OBJECT_WITH_STATUS / 4 * 3 - 1024]);
        SeededRandom::new(1).fill(&mut value);
        let (key, plain) = secret("large", &value);
        let (txn, mut sealed) = stored(&cluster, (key.clone(), plain.clone()));
        assert!(txn.size() <= MAX_TXN, "{}", txn.size());
        open(&key, &mut sealed, &cluster.sealer).unwrap();
        assert!(sealed == plain);
    }

    #[test]
    fn write_that_missed_a_key_change_is_stale() {
        let mut cluster = KeyedCluster::new();
        let (txn, _) = stored(&cluster, secret("a", b"x"));
        let rotate = crate::rotation::rotate_data_key(&cluster.snapshot, &cluster.sealer).unwrap();
        cluster.snapshot.commit(&rotate).unwrap();
        assert!(cluster.snapshot.commit(&txn).is_err());
    }
}
