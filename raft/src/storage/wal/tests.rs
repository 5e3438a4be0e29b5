use std::{ops::ControlFlow, time::SystemTime};

use bytes::Bytes;

use super::*;
use crate::{
    storage::columns::{self, Column},
    tests::fixture::copy_tree,
};

fn entry(index: u64, size: usize) -> Op {
    Op::Put(Column::RaftLog, columns::log_key(index), Bytes::from(vec![index as u8; size]))
}

fn meta_row(name: &str, row: u64) -> Op {
    Op::Put(Column::LogMeta, name.into(), Bytes::copy_from_slice(&row.to_be_bytes()))
}

fn delete_range(from: u64, to: u64) -> Op {
    Op::DeleteRange(Column::RaftLog, columns::log_key(from), columns::log_key(to))
}

/// Returns the index and size of each entry.
fn entries(wal: &Wal) -> Vec<(u64, usize)> {
    let mut found = Vec::new();
    wal.index()
        .scan(Column::RaftLog, &[], None, &mut |key, row| {
            let index = columns::log_index(key).unwrap();
            assert!(row.iter().all(|byte| *byte == index as u8), "entry {index} has the wrong contents");
            found.push((index, row.len()));
            Ok(ControlFlow::Continue(()))
        })
        .unwrap();
    found
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// Writes a WAL with one frame per entry, starting at index 0.
fn with_entries(directory: &Path, count: u64) -> PathBuf {
    let wal = Wal::open(directory).unwrap();
    for index in 0..count {
        wal.write(&[entry(index, 100)]).unwrap();
        wal.sync().unwrap();
    }
    files(directory).pop().unwrap()
}

#[test]
fn reopened_wal_has_the_same_contents() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let wal = Wal::open(directory.path()).unwrap();
        if round == 0 {
            wal.write(&[meta_row("vote", 1), entry(5, 10), entry(6, 70_000), entry(7, 0)]).unwrap();
            wal.write(&[delete_range(7, u64::MAX), entry(7, 3), entry(8, 4), meta_row("vote", 2)]).unwrap();
            wal.write(&[delete_range(0, 6)]).unwrap();
            wal.sync().unwrap();
        }
        assert_eq!(entries(&wal), [(6, 70_000), (7, 3), (8, 4)], "round {round}");
        let rows = wal.index();
        assert_eq!(rows.get(Column::LogMeta, b"vote").unwrap().as_deref(), Some(2_u64.to_be_bytes().as_slice()));
        let [before, there] = [5, 8].map(|index| rows.get(Column::RaftLog, &columns::log_key(index)).unwrap());
        assert_eq!((before, there.map(|row| row.len())), (None, Some(4)));
    }
}

#[test]
fn segments_are_recycled_without_breaking_readers() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    let (mut read, mut largest) = (None, 0);
    // Write thirty times the retained amount.
    for index in 0..1200 {
        wal.write(&[meta_row("purged", index), entry(index, 100_000), delete_range(0, index.saturating_sub(40))])
            .unwrap();
        wal.sync().unwrap();
        wal.trim().unwrap();
        if index == 100 {
            read = Some(wal.index());
        }
        largest = largest.max(files(directory.path()).len());
    }
    assert!(largest <= 6, "{largest} files");
    let mut first = Vec::new();
    read.unwrap()
        .scan(Column::RaftLog, &[], None, &mut |_, row| {
            first.push(row.iter().all(|byte| *byte == row[0]).then(|| row[0]));
            Ok(ControlFlow::Continue(()))
        })
        .unwrap();
    assert_eq!(first, (60..=100).map(Some).collect::<Vec<_>>());
    let left: Vec<_> = (1159..1200).map(|index| (index, 100_000)).collect();
    assert_eq!(entries(&wal), left);
    drop(wal);
    let wal = Wal::open(directory.path()).unwrap();
    assert_eq!(entries(&wal), left);
    let row = wal.index().get(Column::LogMeta, b"purged").unwrap();
    assert_eq!(row.as_deref(), Some(1199_u64.to_be_bytes().as_slice()));
    wal.write(&[delete_range(0, 1200)]).unwrap();
    wal.sync().unwrap();
    wal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 1);
}

#[test]
fn segment_is_released_only_after_purge_is_durable() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    for index in 0..50 {
        wal.write(&[entry(index, 100_000)]).unwrap();
    }
    wal.sync().unwrap();
    wal.write(&[delete_range(0, 50)]).unwrap();
    // `shrink` can run at any time when the disk is nearly full, including between a write and its
    // sync.
    wal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 2, "a power loss could undo the purge");
    wal.sync().unwrap();
    wal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 1);
}

#[test]
fn segments_are_released_in_order_after_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    for index in 0..100 {
        wal.write(&[entry(index, 100_000)]).unwrap();
    }
    wal.write(&[delete_range(0, 100)]).unwrap();
    wal.sync().unwrap();
    let obstacle = files(directory.path())[0].with_extension("spare");
    fs::create_dir(&obstacle).unwrap();
    assert!(wal.shrink().is_err());
    fs::remove_dir(&obstacle).unwrap();
    wal.shrink().unwrap();
    drop(wal);
    assert!(entries(&Wal::open(directory.path()).unwrap()).is_empty());
}

#[test]
fn appends_fit_in_preallocated_space() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 1);
    let size = fs::metadata(&path).unwrap().len();
    let wal = Wal::open(directory.path()).unwrap();
    for index in 1..200 {
        wal.write(&[entry(index, 100)]).unwrap();
    }
    assert_eq!(fs::metadata(&path).unwrap().len(), size, "every sync would have to write file system metadata");
}

/// Returns the bytes that this thread has written or queued to disks.
fn bytes_written() -> u64 {
    let counted = fs::read_to_string("/proc/thread-self/io").unwrap();
    counted.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

#[test]
fn small_entry_writes_sectors_not_pages() {
    let directory = tempfile::tempdir().unwrap();
    with_entries(directory.path(), 1);
    let wal = Wal::open(directory.path()).unwrap();
    let before = bytes_written();
    for index in 1..=100 {
        wal.write(&[entry(index, 100)]).unwrap();
        wal.sync().unwrap();
    }
    let each = (bytes_written() - before) / 100;
    // Many encrypted disks and some file systems accept only whole pages.
    let takes_sectors = wal.writer().direct.file.is_some();
    assert!(!takes_sectors || each <= 2 * SECTOR as u64, "{each} bytes for an entry of 100");
}

#[test]
fn failed_direct_write_falls_back_to_page_cache() {
    let directory = tempfile::tempdir().unwrap();
    with_entries(directory.path(), 1);
    let wal = Wal::open(directory.path()).unwrap();
    // Some file systems reject direct I/O only at the first write.
    wal.writer().direct.file = Some(OpenOptions::new().write(true).open("/dev/full").unwrap());
    for index in 1..4 {
        wal.write(&[entry(index, 100)]).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    assert_eq!(entries(&Wal::open(directory.path()).unwrap()).len(), 4);
}

#[test]
fn mixed_small_and_large_entries_round_trip() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = [0, 1, 100, 300_000, 371, 372, 373, 512, 300_001, 5000, 3, 70_000];
    let written: Vec<_> = (0..36).zip(sizes.into_iter().cycle()).collect();
    for some in written.chunks(5) {
        let wal = Wal::open(directory.path()).unwrap();
        some.iter().for_each(|(index, size)| wal.write(&[entry(*index, *size)]).unwrap());
        let upto = some[some.len() - 1].0 as usize;
        assert_eq!(entries(&wal), written[..=upto]);
    }
    assert_eq!(entries(&Wal::open(directory.path()).unwrap()), written);
}

#[test]
fn corruption_is_detected_except_in_torn_last_frame() {
    let directory = tempfile::tempdir().unwrap();
    let (intact, corrupt) = (directory.path().join("intact"), directory.path().join("damaged"));
    let path = with_entries(&intact, 4);
    let bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte == 3).unwrap() + 1;
    let last = end - 100 - frame::HEADER - 16;
    for at in (0..end).step_by(3) {
        copy_tree(&intact, &corrupt);
        let file = OpenOptions::new().write(true).open(corrupt.join(path.file_name().unwrap())).unwrap();
        file.write_all_at(&[bytes[at] ^ 0x10], at as u64).unwrap();
        match Wal::open(&corrupt) {
            Err(error) => assert!(crate::fault::is_corruption(&error) && at < last, "byte {at}: {error}"),
            Ok(wal) => assert!(at >= last && entries(&wal).len() == 3, "byte {at}"),
        }
        fs::remove_dir_all(&corrupt).unwrap();
    }
}

#[test]
fn bad_segment_header_is_rejected_and_left_intact() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 3);
    let intact = fs::read(&path).unwrap();
    // Corrupt the magic bytes, the version and the salt in turn.
    for (at, kind) in
        [(0, io::ErrorKind::InvalidData), (7, io::ErrorKind::Unsupported), (8, io::ErrorKind::InvalidData)]
    {
        let mut bytes = intact.clone();
        bytes[at] ^= 3;
        fs::write(&path, &bytes).unwrap();
        let error = Wal::open(directory.path()).err().unwrap();
        assert_eq!(error.kind(), kind, "byte {at}: {error}");
        assert!(fs::read(&path).unwrap() == bytes, "byte {at}: the file was changed");
    }
}

#[test]
fn segment_with_unwritten_first_sector_is_restarted() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    for index in 0..43 {
        wal.write(&[entry(index, 100_000)]).unwrap();
    }
    drop(wal);
    let [old, new]: [PathBuf; 2] = files(directory.path()).try_into().unwrap();
    // The file was either new or recycled.
    for sector in [vec![0; SECTOR], fs::read(old).unwrap()[..SECTOR].to_vec()] {
        OpenOptions::new().write(true).open(&new).unwrap().write_all_at(&sector, 0).unwrap();
        let wal = Wal::open(directory.path()).unwrap();
        assert_eq!(entries(&wal).len(), 42);
        assert_eq!(
            files(directory.path()).len(),
            2,
            "the file is preserved in case the high-water mark shows corruption"
        );
        wal.write(&[entry(42, 100_000)]).unwrap();
        drop(wal);
        assert_eq!(entries(&Wal::open(directory.path()).unwrap()).len(), 43);
    }
}

#[test]
fn prepared_frame_is_appended_exactly_once() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    let (number, body) = wal.prepare_frame(&[meta_row("vote", 1), entry(3, 100)]).unwrap();
    wal.append_prepared(number, &body).unwrap();
    drop(wal);
    let path = files(directory.path()).pop().unwrap();
    let end = fs::read(&path).unwrap().iter().rposition(|byte| *byte == 3).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().set_len(end as u64 - 50).unwrap();
    for _ in 0..2 {
        let wal = Wal::open(directory.path()).unwrap();
        wal.append_prepared(number, &body).unwrap();
        assert_eq!(entries(&wal), [(3, 100)]);
    }
}

#[test]
fn open_rewrites_the_possibly_unsynced_tail() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 3);
    let bytes = fs::read(&path).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    Wal::open(directory.path()).unwrap();
    assert_ne!(fs::metadata(&path).unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
    assert!(fs::read(&path).unwrap() == bytes, "the contents changed");
}

#[test]
fn torn_frame_is_overwritten() {
    // Truncate within the entry, then within the padding after it.
    for more in [0, 23] {
        let directory = tempfile::tempdir().unwrap();
        let path = with_entries(directory.path(), 3);
        let bytes = fs::read(&path).unwrap();
        let end = bytes.iter().rposition(|byte| *byte == 2).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().set_len(end as u64 - 20 + more).unwrap();
        for count in 2..5 {
            let wal = Wal::open(directory.path()).unwrap();
            assert_eq!(entries(&wal).len(), count);
            wal.write(&[entry(count as u64, 7)]).unwrap();
        }
    }
}

#[test]
fn maximum_index_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    assert!(Wal::open(directory.path()).unwrap().write(&[entry(u64::MAX, 1)]).is_err());
}

#[test]
fn missing_segment_is_detected_and_empty_one_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    for index in 0..100 {
        wal.write(&[entry(index, 100_000)]).unwrap();
    }
    let next = wal.writer().next;
    drop(wal);
    fs::write(directory.path().join(segment_name(next)), []).unwrap();
    assert_eq!(entries(&Wal::open(directory.path()).unwrap()).len(), 100);
    let all = files(directory.path());
    assert_eq!(all.iter().filter(|path| path.extension().is_some_and(|kind| kind == "log")).count(), 3);
    let refused = || {
        let error = Wal::open(directory.path()).err().unwrap();
        assert!(crate::fault::is_corruption(&error) && error.to_string().contains("is missing frames"), "{error}");
    };
    // A zeroed header makes the segment look as if it was never written.
    OpenOptions::new().write(true).open(&all[1]).unwrap().write_all_at(&[0; 512], 0).unwrap();
    refused();
    assert_eq!(files(directory.path()), all);
    fs::remove_file(&all[1]).unwrap();
    refused();
}

#[test]
fn non_contiguous_change_is_rejected_and_not_written() {
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    wal.write(&[entry(3, 1), entry(4, 1), entry(5, 1)]).unwrap();
    for wrong in [entry(7, 1), entry(5, 1), delete_range(4, 5), Op::Delete(Column::RaftLog, columns::log_key(3))] {
        assert!(wal.write(&[wrong]).is_err());
    }
    wal.write(&[entry(6, 1)]).unwrap();
    drop(wal);
    assert_eq!(entries(&Wal::open(directory.path()).unwrap()).len(), 4);
}
