//! Verification of a password against each hash format of htpasswd files.

use md5::{Digest as _, Md5};
use quorate_routing::ingress::htpasswd::{CRYPT_ALPHABET, PasswordHash, ShaCrypt};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};
use yescrypt::{PasswordVerifier, Yescrypt};

/// Maximum length of a password for SHA-crypt in bytes, as in musl. Each round hashes the password.
const MAX_SHA_CRYPT_PASSWORD: usize = 256;

/// Returns whether a password has a hash. It may block for about a second.
pub(super) fn verify_password(password: &[u8], hash: &PasswordHash) -> bool {
    match hash {
        PasswordHash::Plain(expected) => is_equal(password, expected),
        PasswordHash::Sha1 { digest: expected, salt } => {
            is_equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt.as_slice()].concat()).as_ref(), expected)
        }
        PasswordHash::Md5Crypt { prefix, salt, checksum } => {
            is_equal(md5_crypt(password, prefix, salt.as_bytes()).as_bytes(), checksum.as_bytes())
        }
        PasswordHash::Sha256Crypt(hash) => verify_sha_crypt(password, hash, sha256_crypt),
        PasswordHash::Sha512Crypt(hash) => verify_sha_crypt(password, hash, sha512_crypt),
        PasswordHash::Bcrypt(hash) => matches!(bcrypt::verify(password, hash), Ok(true)),
        PasswordHash::Yescrypt(hash) => {
            PasswordVerifier::<str>::verify_password(&Yescrypt::default(), password, hash.as_str()).is_ok()
        }
        PasswordHash::Des(hash) => crypt3_rs::unix::verify(password, hash),
    }
}

/// Compares digests, which keeps the duration independent of the common prefix.
fn is_equal(first: &[u8], second: &[u8]) -> bool {
    digest(&SHA256, first).as_ref() == digest(&SHA256, second).as_ref()
}

/// Computes the checksum of MD5-crypt. `crypt3_rs` refuses salts with characters such as `+`, which
/// OpenSSL writes and nginx accepts.
fn md5_crypt(password: &[u8], prefix: &str, salt: &[u8]) -> String {
    let salt = &salt[..salt.len().min(8)];
    let mut input = [password, prefix.as_bytes(), salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        input.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    let mut sum = Md5::digest(input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        sum = Md5::digest([first, salt, middle, last].concat());
    }
    let mut encoded = String::new();
    for group in [&[0, 6, 12][..], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]] {
        encode_group(&sum[..], group, &mut encoded);
    }
    encoded
}

/// Verifies a SHA-crypt hash. The libraries' own parsers refuse the same salts here as for MD5-crypt.
fn verify_sha_crypt<const SIZE: usize>(
    password: &[u8],
    hash: &ShaCrypt,
    crypt: fn(&[u8], &[u8], Params) -> [u8; SIZE],
) -> bool {
    let rounds = u32::try_from(hash.rounds).ok().and_then(|rounds| Params::new(rounds).ok());
    let Some(rounds) = rounds.filter(|_| password.len() <= MAX_SHA_CRYPT_PASSWORD) else { return false };
    let sum = crypt(password, hash.salt.as_bytes(), rounds);
    is_equal(encode_sha_crypt(&sum).as_bytes(), hash.checksum.as_bytes())
}

/// Encodes the digest of SHA-crypt. Each group has one byte from each third of the digest, and the two
/// variants rotate the groups in opposite directions.
fn encode_sha_crypt(sum: &[u8]) -> String {
    let third = sum.len() / 3;
    let mut encoded = String::new();
    for index in 0..third {
        let mut group = [index, index + third, index + 2 * third];
        if sum.len() == SHA256.output_len() {
            group.rotate_right(index % 3);
        } else {
            group.rotate_left(index % 3);
        }
        encode_group(sum, &group, &mut encoded);
    }
    let rest: Vec<usize> = (3 * third..sum.len()).rev().collect();
    encode_group(sum, &rest, &mut encoded);
    encoded
}

/// Appends up to three bytes of `sum`, selected by the indices in `group`, in crypt(3)'s base 64.
fn encode_group(sum: &[u8], group: &[usize], encoded: &mut String) {
    let bits = group.iter().fold(0_usize, |bits, index| (bits << 8) | usize::from(sum[*index]));
    encoded.extend((0..=group.len()).map(|digit| char::from(CRYPT_ALPHABET[(bits >> (6 * digit)) & 63])));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hash_format_accepts_only_its_password() {
        // The crypt hashes are from libxcrypt and OpenSSL.
        for text in [
            "{PLAIN}secret",
            "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
            "{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0",
            "$apr1$abcd1234$KISB.4aBzP4pecxr2tTpg1",
            "$apr1$a+b-c_d=$vuHF.Lgpqvev5V6DZ8pQj/",
            "$1$abcd1234$7UDmmrvkSWiZ25tt6ubAq/",
            "$5$abcd1234$Uz11vQeGavbUmx5JjT8FEEKGFqNe6tgqZIWaYiokbA9",
            "$5$rounds=2000$abcdefghijklmnop$kDESbnk6kuB4ziTjp5A1VqS6FVaoWT.tbGYQNkV1ZFA",
            "$6$abcd1234$3V4m6cC6zFX2tUj22hbD.XU8ZDvYKUWl87SxosEyYV3eGZlA9sOsMuPgXKDVX.pQ/mGl4jxW17126ZVzDPLma1",
            "$5$my-salt$ybwJmMp/juUzTosSDTY4m7b4TCPhyeMaBFyAFWuQmQ8",
            "$6$a+b_c=$t7OPlDsMwqV.pwcIGL7ZO1TBlD64PbcwB73MP/rJpsHlQaQKN9SGFMfwaf6LkKWvGYtz/prBEBPhRNEl2NprR.",
            "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            "$y$j9T$abcdefghijklmnopqrstu.$7uryFExhLbAhrpK1WytVzeNObCUVaK3VoKccP3fJEIB",
            "abNANd1rDfiNc",
            "_J9..abcd/H6HLCcf7nw",
        ] {
            let hash = PasswordHash::parse(text.as_bytes()).unwrap();
            assert!(verify_password(b"secret", &hash), "{text}");
            assert!(!verify_password(b"Secret", &hash), "{text}");
            assert!(!verify_password(b"", &hash), "{text}");
        }
    }

    #[test]
    fn sha_crypt_accepts_a_password_that_is_longer_than_its_digest() {
        let hash = PasswordHash::parse(b"$5$salt$jYlgzEVgnTgL50NdmMaZgOu1vnhfXU.OqPWHO.5QS7A").unwrap();
        assert!(verify_password(&b"secret".repeat(12), &hash));
    }
}
