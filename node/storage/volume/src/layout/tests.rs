//! Tests of the renames, from each state that a power cut can leave.

use super::*;

fn fill(directory: &Path, text: &str) {
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join("rows"), text).unwrap();
}

fn rows(directory: &Path) -> String {
    fs::read_to_string(directory.join("rows")).unwrap()
}

#[tokio::test]
async fn installation_rolls_forward_from_every_step() {
    for completed_steps in 0..=3 {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let work = layout.open_work("op").await.unwrap();
        let (volume, staged) = (layout.volume("a").unwrap(), work.staged("a").unwrap());
        let displaced = work.path().join("displaced/a");
        fill(&volume, "old");
        fill(&staged, "new");
        if completed_steps >= 1 {
            rename(&volume, &displaced).await.unwrap();
        }
        if completed_steps >= 2 {
            layout.mark("a", "op-new").await.unwrap();
        }
        if completed_steps >= 3 {
            rename(&staged, &volume).await.unwrap();
        }
        for _ in 0..2 {
            layout.install(&work, "a", "op-new", Fate::Delete).await.unwrap();
            assert_eq!([rows(&volume), rows(&displaced)], ["new", "old"], "after step {completed_steps}");
        }
        assert!(dir.path().join("pods/made/a").exists());
    }
}

#[tokio::test]
async fn volume_stays_without_a_staged_directory() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    let volume = layout.volume("a").unwrap();
    fill(&volume, "old");
    layout.install(&work, "a", "op-new", Fate::Delete).await.unwrap_err();
    std::os::unix::fs::symlink(dir.path(), work.staged("a").unwrap()).unwrap();
    layout.install(&work, "a", "op-new", Fate::Delete).await.unwrap_err();
    assert_eq!(rows(&volume), "old");
}

#[tokio::test]
async fn data_that_no_step_has_deleted_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    for (name, fate) in [("a", Fate::Keep), ("b", Fate::Delete)] {
        let volume = layout.volume(name).unwrap();
        fill(&volume, "old");
        layout.withdraw(&work, name, "op-target", Fate::Keep).await.unwrap();
        fill(&work.staged(name).unwrap(), "new");
        layout.install(&work, name, "op-target", fate).await.unwrap();
        assert_eq!(rows(&volume), "new");
    }
    layout.remove_work("op").await.unwrap();
    assert!(layout.work_ids().await.unwrap().is_empty());
    for name in ["a-op", "b-op"] {
        assert_eq!(rows(&dir.path().join("pods/volumes/.kept").join(name)), "old");
    }
}

#[tokio::test]
async fn missing_disk_is_not_an_empty_volume() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let used = layout.existing("used").await.unwrap();
    write(&layout.made.join("used"), "").await.unwrap();
    fs::remove_dir(used).unwrap();
    for name in ["used", "unused"] {
        assert!(matches!(layout.existing(name).await, Err(VolumeError::Missing(_))), "{name}");
    }
    for name in ["", "..", ".work", "a/b", "-a", "a\nb"] {
        assert!(matches!(layout.volume(name), Err(VolumeError::InvalidName(_))), "{name}");
    }
}

#[tokio::test]
async fn marked_copy_is_withdrawn_and_can_return() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    fill(&work.staged("a").unwrap(), "new");
    layout.install(&work, "a", "op-target", Fate::Keep).await.unwrap();
    for _ in 0..2 {
        layout.withdraw(&work, "a", "op-target", Fate::Delete).await.unwrap();
    }
    work.remove_displaced().await.unwrap();
    layout.remove_work("op").await.unwrap();
    assert!(!layout.volume("a").unwrap().exists() && !layout.volumes.join(".kept").exists());
    layout.check_disk(&[]).await.unwrap();
}

#[tokio::test]
async fn installation_replaces_an_empty_directory_that_has_reappeared() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    let (volume, displaced) = (layout.volume("a").unwrap(), work.path().join("displaced/a"));
    fill(&displaced, "old");
    fill(&work.staged("a").unwrap(), "new");
    fs::create_dir(&volume).unwrap();
    layout.install(&work, "a", "op-new", Fate::Delete).await.unwrap();
    assert_eq!([rows(&volume), rows(&displaced)], ["new", "old"]);
}

#[tokio::test]
async fn work_directory_is_not_created_in_an_unmounted_volume() {
    let dir = tempfile::tempdir().unwrap();
    let local = Layout::new(dir.path()).open_work("op").await.unwrap();
    let mount_point = dir.path().join("mount");
    fs::create_dir(&mount_point).unwrap();
    Layout::new(&mount_point).open_replicated_work(&local).await.unwrap_err();
    assert_eq!(fs::read_dir(&mount_point).unwrap().count(), 0);
}

#[tokio::test]
async fn migrated_volume_is_missing_until_it_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    fill(&layout.existing("a").await.unwrap(), "old");
    layout.mark("a", "op-source").await.unwrap();
    for _ in 0..2 {
        layout.withdraw_migrated(&work, "a", "op-source").await.unwrap();
    }
    assert!(matches!(layout.existing("a").await, Err(VolumeError::Missing(_))));
    // A tombstone does not look like a missing disk.
    layout.existing("other").await.unwrap();

    fill(&work.staged("a").unwrap(), "new");
    layout.install(&work, "a", "op-restored", Fate::Delete).await.unwrap();
    assert_eq!(rows(&layout.existing("a").await.unwrap()), "new");
    assert!(!dir.path().join("pods/migrated/a").exists());
}
