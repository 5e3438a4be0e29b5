//! Tests of the client against the installed restic and a directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    slice,
};

use quorate_proto::rpc::volume::{BackedUpVolume, ClaimMetadata};
use quorate_storage::{backup_target::repository::Share, volume_operation::Sample};
use tempfile::TempDir;

use super::*;

fn repository(root: &TempDir, password: &str) -> Repository {
    let location = Location::parse(root.path().join("repository").to_str().unwrap()).unwrap();
    let credentials = TargetCredentials { password: password.to_owned(), ..TargetCredentials::default() };
    Repository::new(location, credentials, &root.path().join("cache"))
}

#[tokio::test]
async fn keys_open_the_repository_and_failures_are_typed() {
    let root = tempfile::tempdir().unwrap();
    let (administrator, node) = (repository(&root, "secret"), repository(&root, "derived"));
    let without_restic = Repository { program: "restic-absent".to_owned(), ..node.clone() };
    assert!(matches!(without_restic.find_own_key().await, Err(RepositoryError::NotInstalled { .. })));
    assert!(matches!(node.find_own_key().await, Err(RepositoryError::NoRepository { .. })));
    assert!(matches!(node.check_identity("any").await, Err(RepositoryError::Missing { .. })));
    administrator.create().await.unwrap();
    assert!(matches!(node.find_own_key().await, Err(RepositoryError::WrongPassword { .. })));
    administrator.add_key("derived").await.unwrap();
    node.find_own_key().await.unwrap();
    node.check_identity(&administrator.fingerprint().await.unwrap()).await.unwrap();
    assert!(matches!(node.check_identity("other").await, Err(RepositoryError::Replaced { .. })));

    let id = node.back_up_stream("objects", &[], &b"contents"[..], &|_| {}).await.unwrap();
    let mut dumped = Vec::new();
    administrator.dump(&id, "objects", &mut dumped).await.unwrap();
    assert_eq!(dumped, b"contents");
    assert!(administrator.dump(&id, "absent", &mut dumped).await.is_err());

    administrator.remove_stale_locks().await.unwrap();
    administrator.forget(&[id]).await.unwrap();
    administrator.prune().await.unwrap();
    assert_eq!(node.snapshots().await.unwrap(), []);
}

#[tokio::test]
async fn marked_snapshot_is_listed_and_restores_metadata() {
    let root = tempfile::tempdir().unwrap();
    let repository = repository(&root, "secret");
    repository.create().await.unwrap();
    let volume = root.path().join("pvc-1");
    fs::create_dir(&volume).unwrap();
    fs::set_permissions(&volume, fs::Permissions::from_mode(0o750)).unwrap();
    fs::write(volume.join("file"), "contents").unwrap();
    fs::hard_link(volume.join("file"), volume.join("link")).unwrap();
    fs::File::create(volume.join("sparse")).unwrap().set_len(4 << 20).unwrap();
    symlink("/etc", root.path().join("pvc-2")).unwrap();

    let described = BackedUpVolume {
        release: None,
        is_separate: false,
        claim: "data".to_owned(),
        directory: "pvc-1".to_owned(),
        requested_bytes: 5,
        class: Some("replicated".to_owned()),
        is_restored: true,
        metadata: Some(ClaimMetadata {
            annotations: [("note".to_owned(), "a, \"b\"\né".to_owned())].into(),
            ..ClaimMetadata::default()
        }),
        used_bytes: None,
    };
    let provenance = Provenance { cluster: "c1".to_owned(), sequence: 3, revision: Some(9) };
    let tags = backup_tags("op1", true, &provenance, slice::from_ref(&described));
    let directories = ["pvc-1".to_owned(), "pvc-2".to_owned()];
    let deleted_parent = SnapshotId::parse("deadbeef");
    let source = Source {
        root: root.path(),
        directories: &directories,
        tags: &tags,
        parent: deleted_parent.as_ref(),
        includes_mounts: false,
    };
    let written = repository.back_up(source, &|_| {}).await.unwrap();
    assert_eq!(repository.backups("c2").await.unwrap(), []);
    let id = repository.mark_complete(&written, &[]).await.unwrap();
    let backups = repository.backups("c2").await.unwrap();
    assert_eq!(backups.len(), 1);
    assert_eq!(backups[0].id, id.as_str());
    assert_eq!(backups[0].volumes, [described]);
    assert_eq!((backups[0].is_foreign, backups[0].sequence, backups[0].revision), (true, Some(3), Some(9)));
    assert!(backups[0].bytes >= Some(4 << 20));

    let target = root.path().join("restored");
    fs::create_dir(&target).unwrap();
    assert!(repository.restore_size(&id, &directories[..1]).await.unwrap() >= 4 << 20);
    repository.restore(&id, &directories[..1], &target, &|_| {}).await.unwrap();
    let restored = |name: &str| fs::metadata(target.join("pvc-1").join(name)).unwrap();
    assert_eq!(restored(".").mode() & 0o777, 0o750);
    assert_eq!(restored("file").ino(), restored("link").ino());
    assert!(restored("sparse").blocks() < 1024);
    assert_eq!(
        restored("sparse").modified().unwrap(),
        fs::metadata(volume.join("sparse")).unwrap().modified().unwrap()
    );

    let link_as_volume = repository.restore(&id, &directories[1..], &target, &|_| {}).await;
    assert!(matches!(link_as_volume, Err(RepositoryError::NoDirectory(_))));
}

#[tokio::test]
async fn marker_completes_a_snapshot_and_outlives_it_as_an_incomplete_one() {
    let root = tempfile::tempdir().unwrap();
    let repository = repository(&root, "secret");
    repository.create().await.unwrap();
    fs::create_dir(root.path().join("pvc-1")).unwrap();
    fs::write(root.path().join("pvc-1/file"), "contents").unwrap();
    let tags = ["operation=op1", "volume=data:pvc-1:5"].map(str::to_owned);
    let directories = ["pvc-1".to_owned()];
    let source =
        Source { root: root.path(), directories: &directories, tags: &tags, parent: None, includes_mounts: false };
    let written = repository.back_up(source, &|_| {}).await.unwrap();

    let id = repository.mark_complete_beside(&written, &[used_tag("data", 7)]).await.unwrap();
    let backups = repository.backups("c1").await.unwrap();
    let listed: Vec<_> = backups.iter().map(|it| (it.id.as_str(), it.bytes, it.volumes[0].used_bytes)).collect();
    assert_eq!(listed, [(id.as_str(), Some(8), Some(7))]);
    assert_eq!(repository.snapshots().await.unwrap().len(), 1);

    repository.forget(&[id]).await.unwrap();
    let left = repository.snapshots().await.unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|it| (it.is_complete(), it.operation()))), [(false, Some("op1"))]);
}

#[tokio::test]
async fn six_corrupt_bytes_fail_the_check_and_the_test_restore() {
    let root = tempfile::tempdir().unwrap();
    let repository = repository(&root, "secret");
    repository.create().await.unwrap();
    let volume = root.path().join("pvc-1");
    fs::create_dir(&volume).unwrap();
    let noise = (0..1_u32 << 14).map(|block| ring::digest::digest(&ring::digest::SHA512, &block.to_le_bytes()));
    fs::write(volume.join("photo"), noise.flat_map(|block| block.as_ref().to_vec()).collect::<Vec<u8>>()).unwrap();
    fs::write(volume.join("a, $b \"c\" "), "small").unwrap();
    let directories = ["pvc-1".to_owned()];
    let source =
        Source { root: root.path(), directories: &directories, tags: &[], parent: None, includes_mounts: false };
    let id = repository.back_up(source, &|_| {}).await.unwrap().id;
    let test = async |sample_bytes: Option<u64>| {
        let sample = sample_bytes.map(|bytes| Sample { bytes, seed: 0 });
        repository.test_restore(&id, &directories, sample, tempfile::tempdir().unwrap().path(), &|_| {}).await
    };
    assert!(repository.stored_size().await.unwrap() > 1 << 20);
    repository.check(Share::ALL).await.unwrap();
    assert_eq!(test(None).await.unwrap(), Some(true));
    assert_eq!(test(Some(100)).await.unwrap(), Some(false));
    assert_eq!(test(Some(1)).await.unwrap(), None);

    let groups = fs::read_dir(root.path().join("repository/data")).unwrap();
    let packs = groups.flat_map(|group| fs::read_dir(group.unwrap().path()).unwrap()).map(|pack| pack.unwrap().path());
    let pack = packs.max_by_key(|pack| fs::metadata(pack).unwrap().len()).unwrap();
    let mut contents = fs::read(&pack).unwrap();
    contents[100_000..100_006].copy_from_slice(b"rotten");
    fs::remove_file(&pack).unwrap();
    fs::write(&pack, contents).unwrap();
    assert!(matches!(repository.check(Share::ALL).await, Err(RepositoryError::Damaged { .. })));
    assert!(matches!(test(None).await, Err(RepositoryError::Damaged { .. })));
}

#[tokio::test]
async fn reading_needs_no_lock() {
    let root = tempfile::tempdir().unwrap();
    let writer = repository(&root, "secret");
    writer.create().await.unwrap();
    let id = writer.back_up_stream("objects", &[], &b"contents"[..], &|_| {}).await.unwrap();
    // No lock can be written now, even by root.
    let locks = root.path().join("repository/locks");
    fs::remove_dir(&locks).unwrap();
    fs::write(&locks, "").unwrap();

    let reader = Repository::new(writer.location.clone(), writer.credentials.clone(), &root.path().join("new-cache"));
    reader.fingerprint().await.unwrap();
    assert_eq!(reader.snapshots().await.unwrap().len(), 1);
    reader.dump(&id, "objects", Vec::new()).await.unwrap();
    reader.restore_size(&id, &[]).await.unwrap();
    reader.check(Share::ALL).await.unwrap();
}
