use std::{fs, io::Read, path::Path};

use proptest::prelude::*;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        txn::{Command, Document, Revision, Txn},
    },
};
use quorate_store_format::backup::DIGEST_LEN;

use super::*;
use crate::{
    MemoryEngine,
    mvcc::{ApplyBatch, ApplyCache},
    record::{self, Body, Entry, LogId},
    storage::{Engine as _, format, with_view},
    testing::fuzz::files::wrap_as_backup,
};

const CLUSTER: ClusterId = ClusterId(7);

/// Reads a whole backup and returns its objects in order, with the summary.
fn read(file: &[u8]) -> Result<(Vec<(Key, Document)>, BackupSummary), BackupError> {
    let mut objects = Vec::new();
    let summary = Backup::open(file)?.objects(|key, versioned| objects.push((key, versioned.document)))?;
    Ok((objects, summary))
}

/// Builds a small backup without a running store.
fn small_backup() -> Vec<u8> {
    let memory = MemoryEngine::new();
    let mut meta = Meta::default();
    for number in 1..=5 {
        let key = Key::new("", "configmaps", Some("default"), &number.to_string()).unwrap();
        let txn = Txn::new().put(key, Document(Bytes::from_static(b"{}")));
        let command = record::encode(&Command::Apply { request: RequestId(u128::from(number)), txn }).unwrap();
        let id = LogId { term: 1, node: NodeId(1), index: number };
        let applied = with_view(&memory, |view| {
            let cache = ApplyCache::load(view, &meta)?;
            let mut apply_batch = ApplyBatch::new(view, meta.clone()).with_cache(&cache);
            apply_batch.apply(&Entry { id, body: Body::Command(command.clone()) })?;
            apply_batch.finish()
        });
        let applied = applied.unwrap();
        meta = applied.meta;
        memory.apply(applied.batch).unwrap();
    }
    let mut file = Vec::new();
    let mut send = |piece: Bytes| {
        file.extend(piece);
        Ok(())
    };
    with_view(&memory, |view| write(view, CLUSTER, 0, &mut send)).unwrap();
    file
}

#[test]
fn each_kind_of_corruption_has_its_own_error() {
    let intact = small_backup();
    assert_eq!(read(&intact).unwrap().1.objects, 5);
    let error_of = |bytes: &[u8]| read(bytes).unwrap_err().to_string();
    let changed = |at: usize, to: u8| {
        let mut changed = intact.clone();
        changed[at] = to;
        changed
    };
    let middle = intact.len() / 2;
    let longer = [intact.as_slice(), b"x"].concat();
    let messages = [
        error_of(b""),
        error_of(b"{}"),
        error_of(&intact[..7]),
        error_of(&changed(15, 2)),
        error_of(&intact[..middle]),
        error_of(&changed(middle, !intact[middle])),
        error_of(&changed(16, 0xff)),
        error_of(&longer),
    ];
    let end = intact.len();
    assert_eq!(
        messages,
        [
            "the file is truncated: it ends after 0 bytes".to_owned(),
            "the file is not a backup: it does not start with `quorate backup`".to_owned(),
            "the file is truncated: it ends after 7 bytes".to_owned(),
            "the file has format version 2, but this binary reads only version 1".to_owned(),
            format!("the file is truncated: it ends after {middle} bytes"),
            format!(
                "the file is corrupt: checksum mismatch in the data ending at byte {}",
                end - DIGEST_LEN - BLOCK_HEADER
            ),
            "the file is corrupt: checksum mismatch in the data ending at byte 24".to_owned(),
            format!("the file has trailing data after byte {end}"),
        ]
    );
}

#[test]
fn missing_or_duplicated_blocks_are_detected() {
    let intact = small_backup();
    let (begin, end) = (MAGIC.len() + 1, intact.len() - DIGEST_LEN - BLOCK_HEADER);
    let without = [&intact[..begin], &intact[end..]].concat();
    let twice = [&intact[..end], &intact[begin..]].concat();
    for file in [without, twice] {
        assert!(matches!(read(&file), Err(BackupError::Corrupt(_) | BackupError::Malformed(_))));
    }
}

#[test]
fn unknown_record_version_is_not_reported_as_corruption() {
    let intact = small_backup();
    let mut content = intact[MAGIC.len() + 1 + BLOCK_HEADER..intact.len() - DIGEST_LEN - BLOCK_HEADER].to_vec();
    // The version byte follows the header's length.
    content[4] = 9;
    let messages = read(&wrap_as_backup(&content)).unwrap_err().to_string();
    assert!(
        messages.starts_with("the file has valid checksums but malformed contents: unsupported wire version 9"),
        "{messages}"
    );
}

#[test]
fn backup_records_its_format_and_another_is_rejected() {
    // The last release reads rows of this format and must be able to restore this backup.
    let row = (format::ROW.to_vec(), record::encode(&3_u32).unwrap());
    assert!(Backup::open(small_backup().as_slice()).is_ok_and(|backup| backup.meta.contains(&row)));
    let error_of = |number: u32| {
        let origin = BackupOrigin { cluster: CLUSTER, revision: Revision(0), hash: 0, taken: 0, build: String::new() };
        let mut meta = Meta::default().rows().unwrap();
        meta.push((format::ROW.to_vec(), record::encode(&number).unwrap()));
        let header = record::encode(&Header::V1(origin, meta)).unwrap();
        let file = wrap_as_backup(&[&(header.len() as u32).to_be_bytes()[..], &header].concat());
        Backup::open(file.as_slice()).err().map(|error| error.to_string())
    };
    assert_eq!(error_of(format::STATE), None);
    assert!(error_of(1).is_some_and(|error| error.ends_with("data format 1 predates release 0.1.0")));
    let newer = format::STATE + 1;
    let because =
        format!("data format {newer} is not supported: this version of quorate reads formats up to {}", format::STATE);
    assert_eq!(error_of(newer), Some(format!("the file was written by another version: {because}")));
}

/// A reader that records the largest single read request.
struct MaxReadTracker<'a>(&'a [u8], usize);

impl Read for MaxReadTracker<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1 = self.1.max(buffer.len());
        self.0.read(buffer)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_modification_is_rejected(
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..4_u8), 1..4)
    ) {
        let intact = small_backup();
        let mut file = intact.clone();
        for (at, byte, edit) in edits {
            let at = at.index(file.len().max(1)).min(file.len());
            match edit {
                0 if at < file.len() => file[at] = byte,
                1 => file.insert(at, byte),
                2 => file.truncate(at),
                _ if at < file.len() => { file.remove(at); }
                _ => {}
            }
        }
        let mut source = MaxReadTracker(&file, 0);
        let result = Backup::open(&mut source).and_then(|backup| backup.objects(|_, _| {}));
        prop_assert_eq!(result.is_ok(), file == intact);
        prop_assert!(source.1 <= BLOCK, "{} bytes were read at once", source.1);
    }

    #[test]
    fn garbage_with_valid_checksums_is_rejected(
        content in prop::collection::vec(any::<u8>(), 0..600),
        header in any::<bool>(),
    ) {
        let mut file = Vec::new();
        let mut send = |piece: Bytes| { file.extend(piece); Ok(()) };
        let mut sink = BackupSink { send: &mut send, digest: Context::new(&SHA256) };
        sink.send([MAGIC.as_slice(), &[VERSION]].concat().into()).unwrap();
        let mut block = Vec::new();
        if header {
            let origin = BackupOrigin { cluster: CLUSTER, revision: Revision(0), hash: 0, taken: 0, build: String::new() };
            let meta = Meta::default().rows().unwrap();
            let header = record::encode(&Header::V1(origin, meta)).unwrap();
            block.extend((header.len() as u32).to_be_bytes());
            block.extend_from_slice(&header);
        }
        block.extend(content);
        if !block.is_empty() {
            sink.push(block.into()).unwrap();
        }
        sink.send(Bytes::from_static(&[0; BLOCK_HEADER])).unwrap();
        let sum = Bytes::copy_from_slice(sink.digest.clone().finish().as_ref());
        sink.send(sum).unwrap();
        prop_assert!(matches!(read(&file), Err(BackupError::Malformed(_))));
    }
}

#[test]
fn golden_backup_of_0_1_restores() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/0.1/backup");
    if std::env::var_os("UPDATE").is_some() && !path.exists() {
        fs::write(&path, small_backup()).unwrap();
    }
    let golden = fs::read(path).unwrap();
    let (objects, summary) = read(&golden).unwrap();
    assert_eq!((objects.len(), summary.origin.revision, summary.origin.cluster), (5, Revision(5), CLUSTER));
    let directory = tempfile::tempdir().unwrap();
    restore(Backup::open(golden.as_slice()).unwrap(), directory.path(), ClusterId(8), NodeId(9)).unwrap();
}
