//! Tests of the data directory's files.

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

use quorate_mesh::ClusterKey;
use quorate_proto::ids::ClusterId;

use super::*;

fn record() -> NodeRecord {
    NodeRecord {
        name: "n1".to_owned(),
        incarnation: 3,
        pod_range: "10.214.1.0/24".parse().unwrap(),
        cluster: ClusterSettings {
            cluster_id: ClusterId(7),
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/16".parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: quorate_options::voters::MAX_VOTERS,
        },
        peers: Vec::new(),
        founding: None,
        has_store: true,
        left: false,
        epoch: Epoch::default(),
        recovering: None,
        adoption: None,
        join_token: None,
    }
}

#[test]
fn saved_files_persist_with_private_permissions() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let data_dir = DataDir::open(&path).unwrap();
    assert_eq!(data_dir.record().unwrap(), None);
    data_dir.save_record(&record()).unwrap();
    data_dir.save_cluster_key(&ClusterKey::from_bytes([7; 32])).unwrap();
    drop(data_dir);

    let data_dir = DataDir::open(&path).unwrap();
    assert_eq!(data_dir.record().unwrap(), Some(record()));
    assert_eq!(data_dir.cluster_keys().unwrap()[0].as_bytes(), &[7; 32]);
    let mode = |name| fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(""), mode("node.json"), mode("cluster.key")], [0o700, 0o600, 0o600]);
}

#[test]
fn reads_release_0_1_files_and_ignores_unknown_fields() {
    let directory = tempfile::tempdir().unwrap();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/0.1/home");
    for file in fs::read_dir(golden).unwrap() {
        let file = file.unwrap();
        let copy = directory.path().join(file.file_name());
        fs::copy(file.path(), &copy).unwrap();
        fs::set_permissions(copy, Permissions::from_mode(0o600)).unwrap();
    }
    let written = NodeRecord {
        peers: vec![Peer { node: NodeId(2), addresses: vec![([10, 0, 0, 2], 7443).into()] }],
        epoch: Epoch { number: 1, survivor: NodeId(1) },
        adoption: Some(RecoveryKind::Recovered),
        ..record()
    };
    let data_dir = DataDir::open(directory.path()).unwrap();
    assert_eq!(data_dir.load_for_start().unwrap(), Some(written.clone()));
    assert_eq!(data_dir.cluster_keys().unwrap()[0].as_bytes(), &[7; 32]);
    assert_eq!(quorate_mesh::Identity::load(data_dir.path()).unwrap().node, NodeId(1));
    assert_eq!(data_dir.fence_record().unwrap().unwrap().request, RequestId(5));

    let mut later = serde_json::to_value(&written).unwrap();
    later["shelf"] = 3.into();
    data_dir.save_json("node.json", &later).unwrap();
    assert_eq!(data_dir.record().unwrap(), Some(written), "a downgrade must accept fields of a later version");
}

#[test]
fn remove_node_leaves_only_the_lock() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    data_dir.remove_node().unwrap();
    data_dir.save_record(&record()).unwrap();
    data_dir.save_cluster_key(&ClusterKey::from_bytes([7; 32])).unwrap();
    fs::create_dir(data_dir.store()).unwrap();
    fs::write(data_dir.store().join("CURRENT"), "old").unwrap();
    fs::create_dir(data_dir.view()).unwrap();
    data_dir.save_erased_before(Revision(9)).unwrap();
    data_dir.remove_node().unwrap();
    assert_eq!(data_dir.record().unwrap(), None);
    let left: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["lock"]);
}

#[test]
fn remove_store_removes_damaged_stores_and_keeps_backups() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    let damaged = directory.path().join("damaged-1");
    for path in [data_dir.store(), damaged.join("store"), data_dir.backups()] {
        fs::create_dir_all(path).unwrap();
    }
    data_dir.save_erased_before(Revision(9)).unwrap();
    assert_eq!(data_dir.erased_before().unwrap(), Revision(9));
    for _ in 0..2 {
        data_dir.remove_store().unwrap();
    }
    assert!(!data_dir.store().exists() && !damaged.exists() && data_dir.backups().exists());
    assert_eq!(data_dir.erased_before().unwrap(), Revision(0));
}

#[test]
fn directory_is_locked_by_one_process() {
    let directory = tempfile::tempdir().unwrap();
    let _first = DataDir::open(directory.path()).unwrap();
    let error = DataDir::open(directory.path()).unwrap_err();
    assert!(
        error.to_api_error("failed to start the daemon").to_string().contains("in use by another daemon"),
        "{error}"
    );
}

#[test]
fn corruption_error_names_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    fs::write(directory.path().join("node.json"), "{").unwrap();
    fs::write(directory.path().join("cluster.key"), "short").unwrap();
    assert!(data_dir.record().unwrap_err().to_string().contains("node.json is corrupt: EOF"));
    let error = data_dir.cluster_keys().unwrap_err().to_string();
    assert!(error.ends_with("cluster.key is corrupt: expected 1 to 8 records of 36 bytes, found 5 bytes"), "{error}");
}

#[test]
fn bit_flips_and_truncation_are_detected_or_harmless() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    data_dir.save_record(&record()).unwrap();
    data_dir.save_cluster_key(&ClusterKey::from_bytes([7; 32])).unwrap();
    let mut detected = 0;
    for name in ["node.json", "cluster.key"] {
        let path = directory.path().join(name);
        let intact = fs::read(&path).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut torn = intact.clone();
            torn[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, torn).unwrap();
            // A flip that turns one whitespace character into another is harmless.
            let same = match name {
                "node.json" => data_dir.record().map(|read| read == Some(record())),
                _ => data_dir.cluster_keys().map(|read| read == [ClusterKey::from_bytes([7; 32])]),
            };
            detected += u32::from(same.is_err());
            assert!(same.unwrap_or(true), "flipping bit {bit} of {name} changed the value undetected");
        }
        for length in 0..intact.len() {
            fs::write(&path, &intact[..length]).unwrap();
            let read =
                if name == "node.json" { data_dir.record().map(drop) } else { data_dir.cluster_keys().map(drop) };
            assert!(read.is_err(), "{name} cut at {length}");
        }
        fs::write(&path, intact).unwrap();
    }
    assert!(detected > 1000, "{detected}");
}

#[test]
fn corrupt_store_is_quarantined_once_and_never_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(directory.path()).unwrap();
    assert_eq!(data_dir.fence_record().unwrap(), None);
    let since = "2027-01-15T08:00:00Z".to_owned();
    let (because, node, request) = ("mark is corrupt".to_owned(), NodeId(3), RequestId(5));
    let fenced =
        FenceRecord { because, node, request, since, left_behind: None, role_change: false, required_index: None };
    data_dir.fence(&fenced).unwrap();
    assert_eq!(data_dir.fence_record().unwrap(), Some(fenced.clone()));
    fs::create_dir(data_dir.store()).unwrap();
    fs::write(data_dir.store().join("mark"), "what is left").unwrap();
    let aside = data_dir.quarantine_store(&fenced).unwrap().unwrap();
    assert!(aside.ends_with("damaged-2027-01-15T08-00-00Z"), "{}", aside.display());
    assert_eq!(fs::read(aside.join("store/mark")).unwrap(), b"what is left");
    assert_eq!(data_dir.quarantine_store(&fenced).unwrap(), None, "the second call has nothing to move");
    data_dir.unfence().unwrap();
    assert_eq!(data_dir.fence_record().unwrap(), None);
}
