//! The password that opens only one repository, and the fingerprint of a master key.

use data_encoding::HEXLOWER;
use ring::{digest, hmac};
use serde::Deserialize;

use super::RepositoryError;

/// The output of `restic cat masterkey`.
#[derive(Deserialize)]
struct MasterKey<'a> {
    encrypt: &'a str,
}

/// Derives the password of a namespace's repository, or with `None` the site's, from the administrator's.
///
/// It reveals no other password. The administrator's opens every repository, so restic would also accept key
/// files that were copied from another one, even right after a check of the fingerprint. This one opens none of them.
#[must_use]
pub fn own_password(password: &str, namespace: Option<&str>) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes());
    let purpose = match namespace {
        Some(namespace) => format!("quorate backup namespace {namespace}"),
        None => "quorate backup site".to_owned(),
    };
    HEXLOWER.encode(hmac::sign(&key, purpose.as_bytes()).as_ref())
}

/// Returns the digest of the master key that restic has printed.
pub(super) fn fingerprint(output: &str) -> Result<String, RepositoryError> {
    // The parser's message could quote the key.
    let unreadable = |_| RepositoryError::Failed { code: 0, detail: "it has printed no master key".to_owned() };
    let key: MasterKey<'_> = serde_json::from_str(output).map_err(unreadable)?;
    Ok(HEXLOWER.encode(digest::digest(&digest::SHA256, key.encrypt.as_bytes()).as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derivation_matches_openssl() {
        // printf 'quorate backup namespace shop' | openssl dgst -sha256 -hmac secret
        assert_eq!(
            own_password("secret", Some("shop")),
            "68460800f1710c06f16c86a011706c87a5cd328165d7e7b3881ae9860272b38d"
        );
        assert_ne!(own_password("secret", Some("blog")), own_password("secret", Some("shop")));
    }
}
