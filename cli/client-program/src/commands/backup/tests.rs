use std::{fs, os::unix::fs::MetadataExt as _, path::PathBuf, sync::Arc};

use bytes::Bytes;
use quorate_args::Backup;
use quorate_client::output::Escaping;
use quorate_client::testing::{MockTransport, run as run_in};
use quorate_host::clock::SystemClock;

use super::*;

/// A backup written by the first release.
fn golden() -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/0.1/backup")).unwrap()
}

/// A node's responses: the backup in chunks, followed by `End`.
fn backup_responses(file: &[u8]) -> Vec<Response> {
    let pieces = file.chunks(100).map(|piece| Response::Data(Bytes::copy_from_slice(piece)));
    pieces.chain([Response::End]).collect()
}

async fn save(responses: Vec<Response>, file: &Path, force: bool) -> String {
    let arguments = SaveBackup { file: file.to_owned(), force, ..SaveBackup::default() };
    let printed =
        run_in(&MockTransport::new([Ok(responses)]), async |session| super::save(session, &arguments).await).await;
    printed.replace(&file.parent().unwrap().display().to_string(), "/backups")
}

fn run_offline_captured(verb: &Backup) -> String {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut console = Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) };
    let result = match verb {
        Backup::Inspect { file, key } => inspect(file, key, &mut console),
        Backup::Keygen { file } => keys::generate(file, &mut console),
        _ => panic!("unexpected verb"),
    };
    let mut printed = String::from_utf8([out, err].concat()).unwrap();
    if let Err(failure) = result {
        printed.push_str(&format!("{failure}\n[exit code {}]\n", failure.exit_code()));
    }
    printed
}

#[tokio::test]
async fn save_writes_private_file_and_requires_force_to_overwrite() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("cluster.backup");
    let first = save(backup_responses(&golden()), &file, false).await;
    assert_eq!(fs::read(&file).unwrap(), golden());
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    fs::write(&file, b"mine").unwrap();
    let refused = save(Vec::new(), &file, false).await;
    assert_eq!(fs::read(&file).unwrap(), b"mine");
    save(backup_responses(&golden()), &file, true).await;
    assert_eq!(fs::read(&file).unwrap(), golden());
    let inspected = run_offline_captured(&Backup::Inspect { file: file.clone(), key: BackupKey::default() });
    insta::assert_snapshot!([first, refused, inspected].join("\n"));
}

#[tokio::test]
async fn failed_save_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("cluster.backup");
    let complete = golden();
    let mut flipped = complete.clone();
    flipped[complete.len() / 2] ^= 1;
    let mut early = backup_responses(&complete[..complete.len() / 2]);
    early.pop();
    let no_quorum = ApiError::new(Reason::Unavailable, SAVE_FAILED, "no quorum: cannot confirm the latest state");
    let output = [
        save(backup_responses(&flipped), &file, false).await,
        save(backup_responses(&complete[..complete.len() / 2]), &file, false).await,
        save(early, &file, false).await,
        save(vec![Response::Error(no_quorum)], &file, false).await,
        save(backup_responses(&complete), &directory.path().join("nowhere").join("backup"), false).await,
    ];
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    insta::assert_snapshot!(output.join("\n"));
}

#[tokio::test]
async fn save_to_stdout_writes_only_the_backup() {
    let recorded = MockTransport::new([Ok(backup_responses(&golden()))]);
    let arguments = SaveBackup { file: PathBuf::from("-"), stale: true, ..SaveBackup::default() };
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut session = Session {
        client: recorded.client(),
        named_namespace: None,
        default_namespace: "default".to_owned(),
        clock: Arc::new(SystemClock::start()),
        console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
    };
    super::save(&mut session, &arguments).await.unwrap();
    assert_eq!(out, golden());
    assert!(String::from_utf8(err).unwrap().contains("Objects:    5"));
    assert_eq!(recorded.requests(), [Request::Backup { read: ReadConsistency::Stale }]);
}

#[test]
fn inspect_names_invalid_or_missing_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("web.yaml");
    fs::write(&file, "kind: Pod\n").unwrap();
    let output = [file, directory.path().join("nothing")]
        .map(|file| run_offline_captured(&Backup::Inspect { file, key: BackupKey::default() }));
    let output = output.join("\n").replace(&directory.path().display().to_string(), "/backups");
    insta::assert_snapshot!(output);
}

#[tokio::test]
async fn keygen_identity_opens_backup_saved_to_its_recipient() {
    let directory = tempfile::tempdir().unwrap();
    let (file, identity) = (directory.path().join("backup"), directory.path().join("identity"));
    let keygen = Backup::Keygen { file: identity.clone() };
    let recipient = run_offline_captured(&keygen).lines().next().unwrap().parse().unwrap();
    assert_eq!(fs::metadata(&identity).unwrap().mode() & 0o777, 0o600);
    assert!(run_offline_captured(&keygen).contains("already exists"));

    let arguments = SaveBackup { file: file.clone(), recipient: vec![recipient], ..SaveBackup::default() };
    let transport = MockTransport::new([Ok(backup_responses(&golden()))]);
    let saved = run_in(&transport, async |session| super::save(session, &arguments).await).await;
    assert!(saved.contains("Objects:    5") && !saved.contains("warning"), "{saved}");
    assert!(fs::read(&file).unwrap().starts_with(b"age-encryption.org/v1\n"));
    let inspect_with = |identity| {
        run_offline_captured(&Backup::Inspect {
            file: file.clone(),
            key: BackupKey { identity, passphrase_file: None },
        })
    };
    assert!(inspect_with(None).contains("--identity FILE"));
    assert!(inspect_with(Some(identity)).contains("Objects:    5"));
}
