//! Fuzz targets for Raft snapshots, backups, the WAL and the high-water mark.
//!
//! If the first byte is zero, the input is a raw file. Otherwise it is the content under the
//! checksums, so that checksum failures do not shield the decoders. The high-water mark is fuzzed
//! only as a file, because its content is covered by the `records` target.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use quorate_proto::ids::{ClusterId, NodeId};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use super::ok_or_corrupt;
use crate::{
    consensus::{log_store::high_water_mark::HighWaterMark, snapshot_builder},
    mvcc::Meta,
    record::{LogId, StoredMembership},
    recovery::backup::{Backup, BackupError},
    snapshot::{self, BLOCK, Header, SnapshotStore, SnapshotWriter},
    storage::{
        Op,
        columns::{self, Column},
        wal::{Wal, frame, segment_with_frame},
    },
};

pub(super) fn snapshot(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    if *kind == 0 {
        thread_local! {
            static DIRECTORY: TempDir = tempfile::tempdir().expect("a directory");
        }
        let verified = DIRECTORY.with(|directory| {
            fs::write(directory.path().join("current"), bytes).expect("a file");
            let store = SnapshotStore::disk(directory.path().to_owned());
            store.current().and_then(|stored| stored.map(|stored| stored.verify()).transpose())
        });
        ok_or_corrupt(verified);
    } else if let Some((header, rows)) = ok_or_corrupt(snapshot::read::<Header, _>(bytes)) {
        ok_or_corrupt(snapshot_builder::snapshot_meta(&header));
        let (mut count, mut size) = (0, 0);
        for row in rows {
            let Some(row) = ok_or_corrupt(row) else { return };
            (count, size) = (count + 1, size + row.key.len() + row.value.len());
            let known = Column::STATE.contains(&row.column) || row.column == Column::Current;
            assert!(known && size <= bytes.len(), "row {count} is not in the input");
        }
    }
}

pub(super) fn backup(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let file = if *kind == 0 { bytes.to_vec() } else { wrap_as_backup(bytes) };
    let mut objects = 0;
    match Backup::open(file.as_slice()).and_then(|backup| backup.objects(|_, _| objects += 1)) {
        Ok(summary) => assert_eq!((summary.objects, summary.bytes), (objects, file.len() as u64)),
        Err(error) => assert!(!matches!(error, BackupError::Io(_)), "I/O error from an in-memory source: {error:?}"),
    }
}

pub(super) fn log(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    thread_local! {
        static DIRECTORY: TempDir = tempfile::tempdir().expect("a directory");
    }
    let file = if *kind == 0 { bytes.to_vec() } else { segment_with_frame(bytes).expect("a frame") };
    DIRECTORY.with(|directory| {
        fs::write(log_file(directory.path()), file).expect("a file");
        let Some(wal) = ok_or_corrupt(Wal::open(directory.path())) else { return };
        let (mut size, rows) = (0, wal.index());
        ok_or_corrupt(rows.scan(Column::RaftLog, &[], None, &mut |key, row| {
            size += row.len();
            assert!(columns::log_index(key).is_some() && size <= bytes.len(), "an entry is not in the input");
            Ok(ControlFlow::Continue(()))
        }));
    });
}

pub(super) fn mark(bytes: &[u8]) {
    thread_local! {
        static DIRECTORY: TempDir = tempfile::tempdir().expect("a directory");
    }
    DIRECTORY.with(|directory| {
        let path = directory.path().join("mark");
        fs::write(&path, bytes).expect("a file");
        ok_or_corrupt(HighWaterMark::open(&path));
    });
}

fn log_file(directory: &Path) -> PathBuf {
    directory.join("0000000000000000.log")
}

/// Wraps arbitrary content in a backup file with valid checksums.
pub(crate) fn wrap_as_backup(content: &[u8]) -> Vec<u8> {
    let mut file = b"quorate backup\n\x01".to_vec();
    for block in content.chunks(BLOCK) {
        file.extend((block.len() as u32).to_be_bytes());
        file.extend(crc32fast::hash(block).to_be_bytes());
        file.extend(block);
    }
    file.extend([0; 8]);
    let sum = digest(&SHA256, &file);
    file.extend(sum.as_ref());
    file
}

/// Returns the file contents of a small snapshot.
pub(crate) fn snapshot_file() -> Vec<u8> {
    let directory = tempfile::tempdir().expect("a directory");
    let store = SnapshotStore::disk(directory.path().to_owned());
    let last = LogId { term: 3, node: NodeId(7), index: 9 };
    let membership = StoredMembership { log: Some(last), ..Meta::default().membership };
    let header = Header { last: Some(last), membership, meta: Meta::default().rows().expect("rows") };
    let mut writer = SnapshotWriter::new(store.begin().expect("a draft"), &header).expect("a header");
    for row in 0..3_u8 {
        writer.write_row(Column::Current, &[row], &[row; 2000]).expect("a row");
    }
    store.save(writer.finish().expect("blocks")).expect("a snapshot");
    fs::read(directory.path().join("current")).expect("a file")
}

pub(super) fn snapshots() -> Vec<Vec<u8>> {
    let file = snapshot_file();
    vec![[&[0][..], &file].concat(), [&[1][..], &file[8..]].concat()]
}

pub(super) fn logs() -> Vec<Vec<u8>> {
    let directory = tempfile::tempdir().expect("a directory");
    let wal = Wal::open(directory.path()).expect("a log");
    let ops = [
        Op::Put(Column::LogMeta, b"vote".to_vec(), b"row".as_slice().into()),
        Op::Put(Column::RaftLog, columns::log_key(3), b"entry".as_slice().into()),
        Op::Put(Column::RaftLog, columns::log_key(4), b"another".as_slice().into()),
        Op::DeleteRange(Column::RaftLog, columns::log_key(0), columns::log_key(4)),
    ];
    for op in &ops {
        wal.write(std::slice::from_ref(op)).expect("a frame");
    }
    let mut file = fs::read(log_file(directory.path())).expect("a file");
    file.truncate(400);
    vec![[&[0][..], &file].concat(), [&[1][..], &frame::encode_body(&ops).expect("a body")].concat()]
}

/// Returns a high-water mark that was written once, and one with both slots in use.
pub(super) fn marks() -> Vec<Vec<u8>> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("mark");
    let mut mark = HighWaterMark::create(&path, ClusterId(1), NodeId(7)).expect("a mark");
    let first = fs::read(&path).expect("a file");
    mark.set_last(Some(LogId { term: 3, node: NodeId(7), index: 9 })).expect("a slot");
    vec![first, fs::read(&path).expect("a file")]
}

pub(super) fn backups() -> Vec<Vec<u8>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/0.1/backup");
    let file = fs::read(path).expect("the golden backup");
    // The only block follows the magic bytes and its block header. The end marker and the digest
    // come after it.
    let content = &file[24..file.len() - 40];
    vec![[&[0][..], &file].concat(), [&[1][..], content].concat()]
}
