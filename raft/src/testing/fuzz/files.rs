//! Raft snapshots, backups and the log: as files, and as what their checksums cover, so that these do not hide the readers behind them. The
//! first byte says which: zero for a file.
//!
//! And the mark, as a file alone: what its checksums cover is a record among others.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use quorate_proto::ids::{ClusterId, NodeId};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use super::told;
use crate::{
    consensus::log_store::high_water_mark::Mark,
    mvcc::Meta,
    record::{LogId, StoredMembership},
    recovery::backup::{Backup, BackupError},
    snapshot::{self, BLOCK, Header, Vault, Writer, builder},
    storage::{
        Op,
        columns::{self, Column},
        wal::{Journal, file_of, frame},
    },
};

pub(super) fn snapshot(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    if *kind == 0 {
        thread_local! {
            static DIRECTORY: TempDir = tempfile::tempdir().expect("a directory");
        }
        let whole = DIRECTORY.with(|directory| {
            fs::write(directory.path().join("current"), bytes).expect("a file");
            let vault = Vault::disk(directory.path().to_owned());
            vault.current().and_then(|kept| kept.map(|kept| kept.verify()).transpose())
        });
        told(whole);
    } else if let Some((header, rows)) = told(snapshot::read::<Header, _>(bytes)) {
        told(builder::announce(&header));
        let (mut count, mut size) = (0, 0);
        for row in rows {
            let Some(row) = told(row) else { return };
            (count, size) = (count + 1, size + row.key.len() + row.value.len());
            let known = Column::STATE.contains(&row.column) || row.column == Column::Current;
            assert!(known && size <= bytes.len(), "row {count} came from nowhere");
        }
    }
}

pub(super) fn backup(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let file = if *kind == 0 { bytes.to_vec() } else { sealed(bytes) };
    let mut objects = 0;
    match Backup::open(file.as_slice()).and_then(|backup| backup.objects(|_, _| objects += 1)) {
        Ok(summary) => assert_eq!((summary.objects, summary.bytes), (objects, file.len() as u64)),
        Err(error) => assert!(!matches!(error, BackupError::Io(_)), "there is no disk that could fail: {error:?}"),
    }
}

pub(super) fn log(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    thread_local! {
        static DIRECTORY: TempDir = tempfile::tempdir().expect("a directory");
    }
    let file = if *kind == 0 { bytes.to_vec() } else { file_of(bytes).expect("a frame") };
    DIRECTORY.with(|directory| {
        fs::write(log_file(directory.path()), file).expect("a file");
        let Some(journal) = told(Journal::open(directory.path())) else { return };
        let (mut size, rows) = (0, journal.rows());
        told(rows.scan(Column::RaftLog, &[], None, &mut |key, row| {
            size += row.len();
            assert!(columns::log_index(key).is_some() && size <= bytes.len(), "an entry came from nowhere");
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
        told(Mark::open(&path));
    });
}

fn log_file(directory: &Path) -> PathBuf {
    directory.join("0000000000000000.log")
}

/// A backup of whatever content: with checksums that fit.
pub(crate) fn sealed(content: &[u8]) -> Vec<u8> {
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

/// A small snapshot as a file.
pub(crate) fn snapshot_file() -> Vec<u8> {
    let directory = tempfile::tempdir().expect("a directory");
    let vault = Vault::disk(directory.path().to_owned());
    let last = LogId { term: 3, node: NodeId(7), index: 9 };
    let membership = StoredMembership { log: Some(last), ..Meta::default().membership };
    let header = Header { last: Some(last), membership, meta: Meta::default().rows().expect("rows") };
    let mut writer = Writer::new(vault.draft().expect("a draft"), &header).expect("a header");
    for row in 0..3_u8 {
        writer.row(Column::Current, &[row], &[row; 2000]).expect("a row");
    }
    vault.keep(writer.finish().expect("blocks")).expect("a snapshot");
    fs::read(directory.path().join("current")).expect("a file")
}

pub(super) fn snapshots() -> Vec<Vec<u8>> {
    let file = snapshot_file();
    vec![[&[0][..], &file].concat(), [&[1][..], &file[8..]].concat()]
}

pub(super) fn logs() -> Vec<Vec<u8>> {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = Journal::open(directory.path()).expect("a log");
    let ops = [
        Op::Put(Column::LogMeta, b"vote".to_vec(), b"row".as_slice().into()),
        Op::Put(Column::RaftLog, columns::log_key(3), b"entry".as_slice().into()),
        Op::Put(Column::RaftLog, columns::log_key(4), b"another".as_slice().into()),
        Op::DeleteRange(Column::RaftLog, columns::log_key(0), columns::log_key(4)),
    ];
    for op in &ops {
        journal.write(std::slice::from_ref(op)).expect("a frame");
    }
    let mut file = fs::read(log_file(directory.path())).expect("a file");
    file.truncate(400);
    vec![[&[0][..], &file].concat(), [&[1][..], &frame::body(&ops).expect("a body")].concat()]
}

/// A mark that was written once, and one whose slots are both in use.
pub(super) fn marks() -> Vec<Vec<u8>> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("mark");
    let mut mark = Mark::create(&path, ClusterId(1), NodeId(7)).expect("a mark");
    let first = fs::read(&path).expect("a file");
    mark.set_last(Some(LogId { term: 3, node: NodeId(7), index: 9 })).expect("a slot");
    vec![first, fs::read(&path).expect("a file")]
}

pub(super) fn backups() -> Vec<Vec<u8>> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/0.1/backup");
    let file = fs::read(path).expect("the golden backup");
    // Its only block is behind what it is, and its own header; the end and the sum follow.
    let content = &file[24..file.len() - 40];
    vec![[&[0][..], &file].concat(), [&[1][..], content].concat()]
}
