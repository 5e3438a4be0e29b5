use std::{
    cell::Cell,
    fs, io,
    os::unix::fs::PermissionsExt as _,
    process::Command,
    rc::Rc,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use super::*;
use crate::{
    archive::{self, ExportOptions},
    document::MAX_LAYERS,
    test_images::{TestImage, assert_files, count, gzip, new_store, no_containers, open_store, tar_of},
};

#[test]
fn image_is_found_by_id_alias_and_name() {
    let (_directory, store) = new_store();
    let source = TestImage::new(&["a", "bc"]);
    let id = source.pull(&store).id;
    let [manifest, index] = [0, 1].map(|at| source.documents[at].digest.to_string());
    let pinned = format!("web@{index}");
    store.tag("web:1", id).unwrap();
    store.tag(&pinned, id).unwrap();

    let store = open_store(store.root());
    let listed = store.list().unwrap();
    for reference in [source.id().as_str(), &manifest, &index, &pinned, "web:1"] {
        assert_eq!(Vec::from_iter(store.find(reference).unwrap()), listed, "{reference}");
    }
    assert_eq!(listed[0].names, ["web:1", &pinned]);
    assert_eq!(listed[0].size(), 3);
    assert_files(&store, &listed[0], &["a", "bc"]);
    assert_eq!(store.find("web:2").unwrap(), None);
    assert_eq!(fs::metadata(store.root()).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn image_with_large_aliases_reaches_a_peer_under_each_of_them() {
    let (_directory, store) = new_store();
    let source = TestImage::new(&["a"]);
    source.pull(&store);
    let padded = |number: usize| {
        let padding = vec![b' '; (1 << 20) + number];
        Document::parse([source.documents[0].raw.as_slice(), &padding].concat()).unwrap()
    };
    let aliases: Vec<Document> = (0..9).map(padded).collect();
    let image = store.lease().unwrap().commit(&source.manifest, &source.config, &aliases).unwrap();
    assert_eq!(image.aliases.len(), 11);

    for alias in image.aliases.iter().map(Digest::to_string) {
        let mut exported = Vec::new();
        archive::export(&store, &alias, &ExportOptions::default(), &mut exported).unwrap();
        let (_directory, peer) = new_store();
        archive::import(&peer.lease().unwrap(), exported.as_slice()).unwrap();
        assert_eq!(peer.find(&alias).unwrap().unwrap().id, image.id);
    }
}

#[test]
fn tag_moves_and_does_not_outlive_its_image() {
    let (_directory, store) = new_store();
    let [old, new] = [["a"], ["b"]].map(|files| TestImage::new(&files));
    store.tag("web:1", old.pull(&store).id).unwrap();
    store.tag("web:1", new.pull(&store).id).unwrap();
    assert_eq!(store.find("web:1").unwrap().unwrap().id, new.config.id);
    store.remove(new.config.id, no_containers).unwrap();
    assert!(new.pull(&store).names.is_empty());

    for name in [String::new(), "a b".to_owned(), old.id(), format!("web@{}", old.documents[0].digest)] {
        let error = store.tag(&name, new.config.id).unwrap_err();
        assert!(matches!(error, StoreError::InvalidName { .. }), "{error}");
    }
}

#[test]
fn chain_id_is_not_accepted_as_a_diff_id() {
    let (_directory, store) = new_store();
    let other = TestImage::new(&["a", "b"]);
    let chain_id = other.config.chain_ids()[1];
    let preimage = format!("{} {}", other.config.diff_ids[0], other.config.diff_ids[1]).into_bytes();
    assert_eq!(Digest::of(&preimage), chain_id);
    let forged = TestImage::from_parts(&[chain_id], vec![preimage]);

    let error = forged.pull_with(&store.lease().unwrap()).unwrap_err();
    assert!(matches!(error, StoreError::Unpack { .. }), "{error}");
    assert_files(&store, &other.pull(&store), &["a", "b"]);
    let error = forged.pull_with(&store.lease().unwrap()).unwrap_err();
    assert!(matches!(error, StoreError::NoLayer(_)), "{error}");
}

#[test]
fn only_layers_of_the_same_chain_are_shared() {
    let (_directory, store) = new_store();
    TestImage::new(&["a", "b"]).pull(&store);
    let lease = store.lease().unwrap();
    for (files, expected) in [(&["a", "b", "c"][..], 1), (&["b", "a"], 2), (&["a", "c", "c"], 1)] {
        let image = TestImage::new(files);
        assert_eq!(lease.missing_blobs(&image.manifest, &image.config).unwrap().len(), expected, "{files:?}");
    }
}

#[test]
fn missing_layers_are_claimed_by_one_lease_at_a_time() {
    let (_directory, store) = new_store();
    let [web, api, other] = [["a", "b"], ["a", "c"], ["d", "b"]].map(|files| TestImage::new(&files));
    let [first, second, third] = [(); 3].map(|()| store.lease().unwrap());
    assert!(first.claim_layers(&web.config).unwrap());
    assert!(first.claim_layers(&web.config).unwrap());
    assert!(!second.claim_layers(&api.config).unwrap());
    assert!(third.claim_layers(&other.config).unwrap());
    web.pull_with(&first).unwrap();
    assert!(second.claim_layers(&api.config).unwrap());
    drop(third);
    assert!(first.claim_layers(&other.config).unwrap());
}

#[test]
fn wrong_content_is_refused_and_leaves_nothing() {
    let (_directory, store) = new_store();
    let image = TestImage::new(&["a"]);
    let lease = store.lease().unwrap();
    let blob = &image.manifest.layers[0];
    let error = lease.add_blob(blob, vec![0; image.blobs[0].len()].as_slice()).unwrap_err();
    assert!(matches!(error, StoreError::DigestMismatch { .. }), "{error}");
    for error in [lease.add_blob(blob, &image.blobs[0][1..]), lease.add_blob(blob, io::repeat(0))] {
        assert!(matches!(error, Err(StoreError::SizeMismatch(_))), "{error:?}");
    }
    let mut oversized = blob.clone();
    oversized.size = u64::MAX;
    let error = lease.add_blob(&oversized, io::empty()).unwrap_err();
    assert!(matches!(error, StoreError::BlobTooLarge { .. }), "{error}");
    let error = lease.commit(&image.manifest, &image.config, &[]).unwrap_err();
    assert!(matches!(error, StoreError::NoBlob(_)), "{error}");

    let forged = TestImage::from_parts(&image.config.diff_ids, vec![gzip(&tar_of(&[("a", "forged")]))]);
    let error = forged.pull_with(&lease).unwrap_err();
    assert!(matches!(error, StoreError::DigestMismatch { .. }), "{error}");

    let other = TestImage::new(&["b"]);
    let error = lease.commit(&image.manifest, &other.config, &[]).unwrap_err();
    assert!(matches!(error, StoreError::DigestMismatch { .. }), "{error}");
    lease.add_blob(blob, image.blobs[0].as_slice()).unwrap();
    let error = lease.commit(&image.manifest, &image.config, &other.documents).unwrap_err();
    assert!(matches!(error, StoreError::UnrelatedDocument(_)), "{error}");

    drop(lease);
    assert_eq!(["images", "layers", "leases"].map(|name| count(&store, name)), [0; 3]);
}

#[test]
fn collection_spares_what_containers_and_leases_use() {
    let (_directory, store) = new_store();
    let id = TestImage::new(&["a", "b"]).pull(&store).id;
    assert!(matches!(store.remove(id, || [id].into()), Err(StoreError::InUse(_))));
    let lease = store.lease().unwrap();
    lease.pin_image(&id.to_string()).unwrap().unwrap();
    assert!(matches!(store.remove(id, no_containers), Err(StoreError::InUse(_))));
    drop(lease);

    let next = TestImage::new(&["a", "c"]);
    let lease = store.lease().unwrap();
    let missing = lease.missing_blobs(&next.manifest, &next.config).unwrap();
    lease.add_blob(&missing[0], next.blobs[1].as_slice()).unwrap();
    assert_eq!(store.remove(id, no_containers).unwrap().layers, 1);
    assert_files(&store, &lease.commit(&next.manifest, &next.config, &[]).unwrap(), &["a", "c"]);
    assert_eq!(store.remove(id, no_containers).unwrap(), Collected::default());
}

#[test]
fn damaged_image_is_reported_and_can_be_fetched_again() {
    let (_directory, store) = new_store();
    let source = TestImage::new(&["a", "b"]);
    let image = source.pull(&store);
    fs::write(store.layout.layer(image.layers[0].chain_id).join(layers::BLOB), "").unwrap();
    assert!(matches!(store.find(&source.id()), Err(StoreError::Damaged(_))));
    assert_eq!(store.collect(|| [image.id].into()).unwrap(), Collected::default());
    assert_eq!(store.collect(no_containers).unwrap().damaged_images, [image.id]);
    assert_eq!(source.pull(&store), image);
}

#[test]
fn store_of_unknown_format_is_refused() {
    let (_directory, store) = new_store();
    fs::write(store.root().join("format"), "2\n").unwrap();
    let opened = Store::open(store.root(), Platform::linux("amd64"), Limits::default());
    assert!(matches!(opened, Err(StoreError::UnknownFormat(_))));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn crash_at_any_step_leaves_a_whole_image_or_none() {
    let (directory, store) = new_store();
    let kept = TestImage::new(&["a"]).pull(&store);
    // A copy has no locks, like a store whose process was killed.
    let steps = Rc::new(Cell::new(0));
    let (root, copies, counter) = (store.root().to_owned(), directory.path().to_owned(), Rc::clone(&steps));
    crash_point::OBSERVER.set(Some(Box::new(move || {
        let copy = copies.join(counter.replace(counter.get() + 1).to_string());
        assert!(Command::new("cp").arg("-a").arg(&root).arg(copy).status().unwrap().success());
    })));
    let source = TestImage::new(&["a", "b", "c"]);
    let id = source.pull(&store).id;
    store.tag("web:1", id).unwrap();
    store.remove(id, no_containers).unwrap();
    crash_point::OBSERVER.set(None);

    let mut visible = Vec::new();
    for step in 0..steps.get() {
        let store = open_store(&directory.path().join(step.to_string()));
        let found = store.find(&source.id()).unwrap();
        assert_eq!(store.collect(no_containers).unwrap().damaged_images, [], "step {step}");
        if let Some(image) = &found {
            assert_files(&store, image, &["a", "b", "c"]);
            assert_eq!(image.aliases.len(), 2, "step {step}");
        }
        let expected = if found.is_some() { [2, 3, 0, 0] } else { [1, 1, 0, 0] };
        assert_eq!(["images", "layers", "leases", "trash"].map(|name| count(&store, name)), expected, "step {step}");
        assert!(found.is_some() || count(&store, "names") == 0, "step {step}");
        assert_files(&store, &kept, &["a"]);
        assert_files(&store, &source.pull(&store), &["a", "b", "c"]);
        visible.push(found.is_some());
    }
    visible.dedup();
    assert_eq!(visible, [false, true, false]);
}

#[test]
fn imports_survive_concurrent_collection() {
    let (_source_directory, source) = new_store();
    let (_directory, store) = new_store();
    let is_done = AtomicBool::new(false);
    let import_repeatedly = |files: &[&str]| {
        let id = TestImage::new(files).pull(&source).id;
        let mut bytes = Vec::new();
        archive::export(&source, &id.to_string(), &ExportOptions::default(), &mut bytes).unwrap();
        let store = open_store(store.root());
        for _ in 0..4 {
            let lease = store.lease().unwrap();
            archive::import(&lease, bytes.as_slice()).unwrap();
            assert_files(&store, &store.find(&id.to_string()).unwrap().unwrap(), files);
            drop(lease);
            store.remove(id, no_containers).unwrap();
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(store.collect(no_containers).unwrap().damaged_images, []);
            }
        });
        let importers = [["a", "b"], ["a", "c"]].map(|files| scope.spawn(move || import_repeatedly(&files)));
        let results = importers.map(|importer| importer.join());
        is_done.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });
    store.collect(no_containers).unwrap();
    assert_eq!(["images", "layers", "leases"].map(|name| count(&store, name)), [0; 3]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn root_overlay_mounts_no_layers_and_the_most_layers() {
    let (directory, store) = new_store();
    let mut repeated = vec!["same"; MAX_LAYERS];
    repeated[0] = "lowest";
    for (files, expected) in [(Vec::new(), ""), (repeated, "lowest\nsame\n")] {
        let lowers = store.lower_directories(&TestImage::new(&files).pull(&store));
        assert!(lowers.option().len() <= 3 << 10);
        // The mounts end with the namespace. The temporary directory may itself be on overlayfs.
        let script = r#"mkdir -p "$1" && mount -t tmpfs tmpfs "$1" && mkdir "$1/upper" "$1/work" "$1/root" &&
            mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/upper,workdir=$1/work" "$1/root" && ls "$1/root""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh"]).arg(directory.path().join("container"));
        // The runtime calls mount(2). A newer `mount` would use fsconfig(2), whose options have 255 bytes.
        command.env("LIBMOUNT_FORCE_MOUNT2", "always");
        let output = command.arg(lowers.option()).current_dir(&lowers.base).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}
