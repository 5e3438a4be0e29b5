mod program;

use std::io::Write as _;

use data_encoding::BASE64;
use proptest::prelude::*;

use super::*;
use crate::{primitives::TAG_SIZE, stream::CHUNK_SIZE};

/// A test identity and a test passphrase.
const IDENTITY: &str = "AGE-SECRET-KEY-1EC84UG7PJ9ESQLJPPQCLKKHEKD0PZLU653L7PW3F56ML2M8TW4TQ4ZJD2S";
const PASSPHRASE: DecryptWith<'_> = DecryptWith::Passphrase { text: "correct horse", max_work_factor: 10 };

/// Files that version 0.13 of the `age` crate wrote. The first has a random stanza of an unknown kind.
const CRATE_TO_IDENTITY: &str = include_str!("testdata/identity.age");
const CRATE_TO_PASSPHRASE: &str = include_str!("testdata/passphrase.age");

fn identity() -> Identity {
    IDENTITY.parse().unwrap()
}

fn seal(plaintext: &[u8]) -> Vec<u8> {
    encrypt(plaintext, EncryptTo::Recipients(&[identity().recipient()])).unwrap()
}

fn open_with(file: &[u8], with: DecryptWith<'_>) -> Result<Vec<u8>, String> {
    let plaintext = armor::remove(file).and_then(|file| decrypt(&file, with));
    plaintext.map(|plaintext| plaintext.to_vec()).map_err(|error| error.to_string())
}

fn open(file: &[u8]) -> Result<Vec<u8>, String> {
    open_with(file, DecryptWith::Identities(&[Identity::generate().unwrap(), identity()]))
}

#[test]
fn files_of_earlier_releases_decrypt() {
    assert_eq!(open(CRATE_TO_IDENTITY.as_bytes()).unwrap(), b"written by the age crate");
    assert_eq!(open_with(CRATE_TO_PASSPHRASE.as_bytes(), PASSPHRASE).unwrap(), b"written by the age crate");
}

#[test]
fn armor_survives_editors() {
    let file = CRATE_TO_IDENTITY;
    for saved in [file.replace('\n', "\r\n"), format!("\u{feff}{file}"), format!("\n{file}\n \n"), file.trim().into()] {
        assert_eq!(open(saved.as_bytes()), open(file.as_bytes()));
    }
    assert_eq!(open(&file.as_bytes()[..100]).unwrap_err(), "the armor does not end with its END line");
}

#[test]
fn keys_keep_their_text() {
    assert_eq!(*identity().to_secret_text(), IDENTITY);
    let recipient = identity().recipient();
    assert_eq!(recipient.to_string(), "age1jq4wmc75l8sv2lp0q2d24kkwnrvguyk8cnk9psvv7x5alrmp65pqmry8pn");
    assert_eq!(recipient.to_string().parse(), Ok(recipient));
    assert!(IDENTITY.replace("2S", "2Q").parse::<Identity>().is_err(), "the checksum must be verified");
}

#[test]
fn sizes_around_a_chunk_round_trip() {
    for size in [0, 1, CHUNK_SIZE - 1, CHUNK_SIZE, CHUNK_SIZE + 1, 2 * CHUNK_SIZE] {
        let plaintext: Vec<u8> = (0..=u8::MAX).cycle().take(size).collect();
        assert_eq!(open(&seal(&plaintext)), Ok(plaintext), "{size} bytes");
    }
}

#[test]
fn chunks_cannot_be_dropped_swapped_or_added() {
    let file = seal(&vec![7; 3 * CHUNK_SIZE]);
    let (start, payload) = file.split_at(file.len() - 3 * (CHUNK_SIZE + TAG_SIZE));
    let chunks: Vec<&[u8]> = payload.chunks(CHUNK_SIZE + TAG_SIZE).collect();
    for order in [&[][..], &[0, 1], &[0, 2], &[1, 0, 2], &[0, 1, 2, 2]] {
        let payload: Vec<&[u8]> = order.iter().map(|index| chunks[*index]).collect();
        let forged = [start, &payload.concat()].concat();
        assert_eq!(open(&forged).unwrap_err(), "the encrypted data is truncated or corrupt", "{order:?}");
    }
}

#[test]
fn passphrase_is_checked_and_its_work_is_limited() {
    let seal = |text, work_factor| encrypt(b"keys", EncryptTo::Passphrase { text, work_factor }).unwrap();
    assert_eq!(open_with(&seal("correct horse", 10), PASSPHRASE).unwrap(), b"keys");
    assert_eq!(open_with(&seal("other", 4), PASSPHRASE), Err(DecryptError::WrongKey.to_string()));
    let error = open_with(&seal("correct horse", 11), PASSPHRASE).unwrap_err();
    assert_eq!(error, "scrypt work factor 11 exceeds the limit of 10");
}

#[test]
fn malformed_headers_are_refused_with_their_fault() {
    let zeros = BASE64.encode(&[0; 32]).replace('=', "");
    let scrypt = format!("-> scrypt {} 4\n{zeros}\n", &zeros[..22]);
    for (stanzas, expected) in [
        (String::new(), "a line is neither a stanza nor the MAC"),
        (format!("-> X25519 {zeros}\n{zeros}\n"), "an X25519 stanza has an unusable key"),
        (format!("-> X25519 {zeros} more\n{zeros}\n"), "an X25519 stanza is malformed"),
        (format!("{scrypt}-> other\n\n"), "a passphrase is combined with other recipients"),
        (scrypt.replace(" 4", " 04"), "the scrypt stanza is malformed"),
        ("-> other\r\n\r\n".to_owned(), "it has a character that is not printable ASCII"),
        ("-> other\n\n".repeat(200_000), "it exceeds the limit of 1 MiB"),
    ] {
        let file = format!("age-encryption.org/v1\n{stanzas}--- {zeros}\n{zeros}");
        assert_eq!(open(file.as_bytes()).unwrap_err(), expected);
    }
}

#[test]
fn writer_cannot_finish_after_a_failed_write() {
    let mut space = vec![0; CHUNK_SIZE / 2];
    let mut writer = Writer::new(space.as_mut_slice(), EncryptTo::Recipients(&[identity().recipient()])).unwrap();
    writer.write_all(&vec![7; CHUNK_SIZE + 1]).unwrap_err();
    assert_eq!(writer.finish().unwrap_err().to_string(), "an earlier write of the file has failed");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_change_of_a_file_is_detected(position: prop::sample::Index, flipped_bits in 1..=u8::MAX) {
        let mut file = seal(b"a short secret");
        let position = position.index(file.len());
        prop_assert!(open(&file[..position]).is_err());
        file[position] ^= flipped_bits;
        prop_assert!(open(&file).is_err());
    }
}
