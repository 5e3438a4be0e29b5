use quorate_age::InvalidRecipient;

use super::*;

/// A test identity, and a file in base64 that the `age` tool encrypted to it.
const AGE_IDENTITY: &str = "AGE-SECRET-KEY-1EC84UG7PJ9ESQLJPPQCLKKHEKD0PZLU653L7PW3F56ML2M8TW4TQ4ZJD2S";
const AGE_FILE: &str = "\
    YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBORXhKVHEyVTZvS1dtTFkzNk5PNnN5QVNZeWJ4QkRzaFpMNndVcjJzREM4\
    Cnp3a3ljNDJHUkJOcTYrTWJFK1NjM1NQNWU1dTFtRmNlbVBSbXcrRGd6YTAKLS0tIDY0RXRid3hmZzB5TzgzblJXU0dBSGovalhL\
    bXVnVXVndUJmeitPMXM2bWMKPJFTposoG5to/yvwFv6ckxN1oaXCtaYjbLHow658v7jkB+Zs8Y4k2+32W9h0lAyV0SVOVQ==";

fn encrypt(payload: &[u8], key: &EncryptionKey) -> (Vec<u8>, DecryptionKey) {
    let mut writer = EncryptingWriter::new(Vec::new(), Some(key)).unwrap();
    writer.write_all(payload).unwrap();
    let (file, key) = writer.finish().unwrap();
    (file, key.unwrap())
}

fn open(file: &[u8], key: Option<&DecryptionKey>) -> Result<Vec<u8>, String> {
    let mut payload = Vec::new();
    let mut reader = decrypt(file, key).map_err(|error| error.to_string())?;
    reader.read_to_end(&mut payload).map_err(|error| error.to_string())?;
    Ok(payload)
}

fn key_pair() -> (DecryptionKey, Recipient) {
    let (contents, recipient) = generate_identity().unwrap();
    (DecryptionKey::from_identity_file(contents.as_bytes()).unwrap(), recipient)
}

fn passphrase(text: &str) -> DecryptionKey {
    DecryptionKey::from_passphrase(Passphrase(text.to_owned()))
}

#[test]
fn each_recipient_and_the_verifier_decrypt() {
    let ((first, one), (second, two)) = (key_pair(), key_pair());
    let (file, verifier) = encrypt(b"state", &EncryptionKey::Recipients(vec![one, two]));
    for key in [first, second, verifier] {
        assert_eq!(open(&file, Some(&key)).unwrap(), b"state");
    }
    assert_eq!(open(&file, Some(&key_pair().0)), Err(DecryptError::WrongIdentity.to_string()));
    for key in [None, Some(&passphrase("a"))] {
        assert_eq!(open(&file, key), Err(DecryptError::NeedsIdentity.to_string()));
    }
}

#[test]
fn only_the_right_passphrase_decrypts() {
    let (file, _) = encrypt(b"state", &EncryptionKey::Passphrase(Passphrase("right".to_owned())));
    assert_eq!(open(&file, Some(&passphrase("right"))).unwrap(), b"state");
    assert_eq!(open(&file, Some(&passphrase("wrong"))), Err(DecryptError::WrongPassphrase.to_string()));
    assert_eq!(open(&file, None), Err(DecryptError::NeedsPassphrase.to_string()));
}

#[test]
fn unencrypted_file_is_read_only_without_a_key() {
    assert_eq!(open(b"short", None).unwrap(), b"short");
    assert_eq!(open(b"short", Some(&passphrase("a"))), Err(DecryptError::NotEncrypted.to_string()));
    assert_eq!(open(b"-----BEGIN AGE ENCRYPTED FILE-----\n", None), Err(DecryptError::Armored.to_string()));
}

#[test]
fn truncated_or_modified_file_is_rejected() {
    let (file, key) = encrypt(&vec![7; 200_000], &EncryptionKey::Recipients(vec![key_pair().1]));
    let mut flipped = file.clone();
    flipped[100_000] ^= 1;
    for damaged in [&flipped[..], &file[..file.len() - 1]] {
        assert_eq!(open(damaged, Some(&key)).unwrap_err(), "the encrypted data is truncated or corrupt");
    }
    assert!(open(&file[..40], Some(&key)).unwrap_err().starts_with("invalid age header"));
}

#[test]
fn file_of_the_age_tool_decrypts_with_crlf_identity() {
    let file = data_encoding::BASE64.decode(AGE_FILE.as_bytes()).unwrap();
    let other = generate_identity().unwrap().0;
    for contents in [format!("\u{feff}{AGE_IDENTITY}"), format!("\u{feff}# a\r\n\r\n{} {AGE_IDENTITY} \r\n", *other)] {
        let key = DecryptionKey::from_identity_file(contents.as_bytes()).unwrap();
        assert_eq!(open(&file, Some(&key)).unwrap(), b"written by age 1.1.1");
    }
}

#[test]
fn invalid_keys_are_rejected() {
    let recipient = key_pair().1;
    assert_eq!(recipient.to_string().to_uppercase().parse(), Ok(recipient.clone()));
    let low_order = "age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq5cu47z";
    for text in ["", "age1", AGE_IDENTITY, low_order] {
        assert_eq!(text.parse::<Recipient>(), Err(InvalidRecipient));
    }
    let parse = |contents: &str| DecryptionKey::from_identity_file(contents.as_bytes()).err();
    assert_eq!(parse("# nothing\n"), Some(KeyError::NoIdentity));
    assert_eq!(parse(&format!("\n{recipient}")), Some(KeyError::Identity(2)));
}
