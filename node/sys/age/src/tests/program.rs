//! Tests against the `age` program, in both directions.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use super::*;

/// The empty file, and the sizes around the ends of one and two chunks.
const SIZES: [usize; 8] =
    [0, 1, CHUNK_SIZE - 1, CHUNK_SIZE, CHUNK_SIZE + 1, 2 * CHUNK_SIZE - 1, 2 * CHUNK_SIZE, 2 * CHUNK_SIZE + 1];

/// Runs `age` on `input`, and returns what it has written. It reads a passphrase only from a terminal, which `script` provides.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn run_age(directory: &Path, flags: &str, input: &[u8]) -> Vec<u8> {
    fs::write(directory.join("input"), input).unwrap();
    // It creates no file for an empty plaintext.
    fs::write(directory.join("output"), "").unwrap();
    let mut script = Command::new("script");
    script.args(["-qec", &format!("age {flags} --output output input"), "/dev/null"]).current_dir(directory);
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    keyboard.write_all(b"correct horse\ncorrect horse\n").unwrap();
    let exit = child.wait_with_output().unwrap();
    assert!(exit.status.success(), "age {flags}: {}", String::from_utf8_lossy(&exit.stdout));
    fs::read(directory.join("output")).unwrap()
}

#[test]
fn age_program_reads_what_we_write_and_we_read_what_it_writes() {
    let directory = tempfile::tempdir().unwrap();
    let run = |flags: &str, input: &[u8]| run_age(directory.path(), flags, input);
    fs::write(directory.path().join("key"), IDENTITY).unwrap();
    for size in SIZES {
        let plaintext: Vec<u8> = (0..=u8::MAX).cycle().take(size).collect();
        assert!(run("--decrypt --identity key", &seal(&plaintext)) == plaintext, "{size} bytes to a key");
        let locked = encrypt(&plaintext, EncryptTo::Passphrase { text: "correct horse", work_factor: 10 }).unwrap();
        assert!(run("--decrypt", &locked) == plaintext, "{size} bytes to a passphrase");

        for armor in ["", "--armor"] {
            let file = run(&format!("--encrypt --identity key {armor}"), &plaintext);
            assert!(open(&file).unwrap() == plaintext, "{size} bytes from a key {armor}");
        }
        // The program's work factor takes seconds, and the payload does not depend on it.
        if size == CHUNK_SIZE {
            let passphrase = DecryptWith::Passphrase { text: "correct horse", max_work_factor: 22 };
            assert!(open_with(&run("--passphrase", &plaintext), passphrase).unwrap() == plaintext);
        }
    }
}
