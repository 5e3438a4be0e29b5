use quorate_proto::{random::Random as _, testing::SeededRandom};

use super::*;

/// A key whose private half was discarded, and what `ssh-keygen -Y sign` wrote with it.
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKZ5JWX8o0GjAjE+YS0Ts7UWgmV0ABiqA3KmKeJqJFn+ test";
const CHECKSUMS: &[u8] = b"abcd  quorate.deb\n";
const SIGNATURE: &str = "\
-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAADMAAAALc3NoLWVkMjU1MTkAAAAgpnklZfyjQaMCMT5hLROztRaCZX
QAGKoDcqYp4mokWf4AAAAPcXVvcmF0ZS1yZWxlYXNlAAAAAAAAAAZzaGE1MTIAAABTAAAA
C3NzaC1lZDI1NTE5AAAAQJi2zpuynwGDM//sx7rduL7OLe1gYkiErwZexstvbAI4fBsF1a
IWggGSlYDSzvR3YvLLOnGOEEBctEta8OcLOAs=
-----END SSH SIGNATURE-----
";
const SIGNATURE_FOR_GIT: &str = "\
-----BEGIN SSH SIGNATURE-----
U1NIU0lHAAAAAQAAADMAAAALc3NoLWVkMjU1MTkAAAAgpnklZfyjQaMCMT5hLROztRaCZX
QAGKoDcqYp4mokWf4AAAADZ2l0AAAAAAAAAAZzaGE1MTIAAABTAAAAC3NzaC1lZDI1NTE5
AAAAQFyjwxYv0dMaKpwzG7hYrJzHtYbNw2eEqRke/nzhsZoFUgnjeHQXIeKBnhHjtC3lSV
89juEY6QKaix7CHCcbJAs=
-----END SSH SIGNATURE-----
";

#[test]
fn signature_of_ssh_keygen_names_its_key() {
    let key = signer(CHECKSUMS, SIGNATURE).unwrap();
    assert_eq!(Ok(&key), ReleaseKey::parse(KEY).as_ref());
    assert_eq!(format!("{key} test"), KEY);
    assert_eq!(signer(CHECKSUMS, &SIGNATURE.replace('\n', "\r\n")), Ok(key));
}

#[test]
fn other_contents_and_other_purposes_are_rejected() {
    assert_eq!(signer(b"abce  quorate.deb\n", SIGNATURE), Err(SignatureError::Mismatch));
    assert_eq!(signer(CHECKSUMS, SIGNATURE_FOR_GIT), Err(SignatureError::Mismatch));
    for text in ["", KEY, &SIGNATURE[..SIGNATURE.len() / 2]] {
        assert_eq!(signer(CHECKSUMS, text), Err(SignatureError::Malformed));
    }
    for line in ["", "ssh-rsa AAAA", &KEY[..40], "-----BEGIN OPENSSH PRIVATE KEY-----"] {
        assert_eq!(ReleaseKey::parse(line), Err(InvalidKey));
    }
}

#[test]
fn no_mutation_of_a_signature_covers_other_checksums() {
    let random = SeededRandom::new(1);
    for _ in 0..300 {
        let mut blob = remove_armor(SIGNATURE).unwrap();
        let position = usize::try_from(random.number()).unwrap() % blob.len();
        blob[position] = random.number().to_le_bytes()[0];
        let text = format!("-----BEGIN SSH SIGNATURE-----\n{}\n-----END SSH SIGNATURE-----", BASE64.encode(&blob));
        assert!(signer(b"ffff  quorate.deb\n", &text).is_err(), "{text}");
    }
}
