use std::{ops::ControlFlow, os::unix::fs::FileExt as _, time::SystemTime};

use bytes::Bytes;

use super::*;
use crate::{
    storage::columns::{self, Column},
    tests::fixture::copy_tree,
};

fn entry(index: u64, size: usize) -> Op {
    Op::Put(Column::RaftLog, columns::log_key(index), Bytes::from(vec![index as u8; size]))
}

fn known(name: &str, row: u64) -> Op {
    Op::Put(Column::LogMeta, name.into(), Bytes::copy_from_slice(&row.to_be_bytes()))
}

fn cut(from: u64, to: u64) -> Op {
    Op::DeleteRange(Column::RaftLog, columns::log_key(from), columns::log_key(to))
}

/// The entries of a log: which, and how large.
fn entries(journal: &Journal) -> Vec<(u64, usize)> {
    let mut found = Vec::new();
    journal
        .rows()
        .scan(Column::RaftLog, &[], None, &mut |key, row| {
            let index = columns::log_index(key).unwrap();
            assert!(row.iter().all(|byte| *byte == index as u8), "entry {index} is another one");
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

/// A log with a frame for each entry from 0 on.
fn with_entries(directory: &Path, count: u64) -> PathBuf {
    let journal = Journal::open(directory).unwrap();
    for index in 0..count {
        journal.write(&[entry(index, 100)]).unwrap();
        journal.sync().unwrap();
    }
    files(directory).pop().unwrap()
}

#[test]
fn a_log_is_opened_as_it_was_written() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let journal = Journal::open(directory.path()).unwrap();
        if round == 0 {
            journal.write(&[known("vote", 1), entry(5, 10), entry(6, 70_000), entry(7, 0)]).unwrap();
            journal.write(&[cut(7, u64::MAX), entry(7, 3), entry(8, 4), known("vote", 2)]).unwrap();
            journal.write(&[cut(0, 6)]).unwrap();
            journal.sync().unwrap();
        }
        assert_eq!(entries(&journal), [(6, 70_000), (7, 3), (8, 4)], "round {round}");
        let rows = journal.rows();
        assert_eq!(rows.get(Column::LogMeta, b"vote").unwrap().as_deref(), Some(2_u64.to_be_bytes().as_slice()));
        let [before, there] = [5, 8].map(|index| rows.get(Column::RaftLog, &columns::log_key(index)).unwrap());
        assert_eq!((before, there.map(|row| row.len())), (None, Some(4)));
    }
}

#[test]
fn the_room_of_what_was_let_go_of_is_used_again_and_whoever_reads_it_meanwhile_still_can() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    let (mut read, mut largest) = (None, 0);
    // Thirty times what is kept.
    for index in 0..1200 {
        journal.write(&[known("purged", index), entry(index, 100_000), cut(0, index.saturating_sub(40))]).unwrap();
        journal.sync().unwrap();
        journal.trim().unwrap();
        if index == 100 {
            read = Some(journal.rows());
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
    assert_eq!(entries(&journal), left);
    drop(journal);
    let journal = Journal::open(directory.path()).unwrap();
    assert_eq!(entries(&journal), left);
    let row = journal.rows().get(Column::LogMeta, b"purged").unwrap();
    assert_eq!(row.as_deref(), Some(1199_u64.to_be_bytes().as_slice()));
    journal.write(&[cut(0, 1200)]).unwrap();
    journal.sync().unwrap();
    journal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 1);
}

#[test]
fn no_file_goes_before_what_lets_go_of_it_is_durable() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    for index in 0..50 {
        journal.write(&[entry(index, 100_000)]).unwrap();
    }
    journal.sync().unwrap();
    journal.write(&[cut(0, 50)]).unwrap();
    // A disk that is short of room is given some at any time, also between a write and its sync.
    journal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 2, "a power cut may undo that");
    journal.sync().unwrap();
    journal.shrink().unwrap();
    assert_eq!(files(directory.path()).len(), 1);
}

#[test]
fn a_file_that_could_not_be_let_go_of_goes_before_those_behind_it() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    for index in 0..100 {
        journal.write(&[entry(index, 100_000)]).unwrap();
    }
    journal.write(&[cut(0, 100)]).unwrap();
    journal.sync().unwrap();
    let in_its_way = files(directory.path())[0].with_extension("spare");
    fs::create_dir(&in_its_way).unwrap();
    assert!(journal.shrink().is_err());
    fs::remove_dir(&in_its_way).unwrap();
    journal.shrink().unwrap();
    drop(journal);
    assert!(entries(&Journal::open(directory.path()).unwrap()).is_empty());
}

#[test]
fn a_file_whose_size_stays_the_same_takes_the_next_entries() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 1);
    let size = fs::metadata(&path).unwrap().len();
    let journal = Journal::open(directory.path()).unwrap();
    for index in 1..200 {
        journal.write(&[entry(index, 100)]).unwrap();
    }
    assert_eq!(fs::metadata(&path).unwrap().len(), size, "each sync would wait for the file system to note it");
}

/// Bytes that this thread has sent to disks, or will.
fn sent_to_disks() -> u64 {
    let counted = fs::read_to_string("/proc/thread-self/io").unwrap();
    counted.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

#[test]
fn a_small_entry_costs_the_disk_the_sectors_that_it_is_in_and_no_whole_pages() {
    let directory = tempfile::tempdir().unwrap();
    with_entries(directory.path(), 1);
    let journal = Journal::open(directory.path()).unwrap();
    let before = sent_to_disks();
    for index in 1..=100 {
        journal.write(&[entry(index, 100)]).unwrap();
        journal.sync().unwrap();
    }
    let each = (sent_to_disks() - before) / 100;
    // Many encrypted disks take whole pages only, and so do some file systems.
    let takes_sectors = journal.writer().direct.file.is_some();
    assert!(!takes_sectors || each <= 2 * SECTOR as u64, "{each} bytes for an entry of 100");
}

#[test]
fn what_a_disk_does_not_take_in_sectors_goes_through_the_cache() {
    let directory = tempfile::tempdir().unwrap();
    with_entries(directory.path(), 1);
    let journal = Journal::open(directory.path()).unwrap();
    // Some file systems say so only once something is written.
    journal.writer().direct.file = Some(OpenOptions::new().write(true).open("/dev/full").unwrap());
    for index in 1..4 {
        journal.write(&[entry(index, 100)]).unwrap();
        journal.sync().unwrap();
    }
    drop(journal);
    assert_eq!(entries(&Journal::open(directory.path()).unwrap()).len(), 4);
}

#[test]
fn small_and_large_entries_take_turns_and_stay_as_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = [0, 1, 100, 300_000, 371, 372, 373, 512, 300_001, 5000, 3, 70_000];
    let written: Vec<_> = (0..36).zip(sizes.into_iter().cycle()).collect();
    for some in written.chunks(5) {
        let journal = Journal::open(directory.path()).unwrap();
        some.iter().for_each(|(index, size)| journal.write(&[entry(*index, *size)]).unwrap());
        let upto = some[some.len() - 1].0 as usize;
        assert_eq!(entries(&journal), written[..=upto]);
    }
    assert_eq!(entries(&Journal::open(directory.path()).unwrap()), written);
}

#[test]
fn damage_is_noticed_wherever_it_is_but_in_the_last_frame_which_may_be_one_that_was_never_whole() {
    let directory = tempfile::tempdir().unwrap();
    let (intact, damaged) = (directory.path().join("intact"), directory.path().join("damaged"));
    let path = with_entries(&intact, 4);
    let bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte == 3).unwrap() + 1;
    let last = end - 100 - frame::HEADER - 16;
    for at in (0..end).step_by(3) {
        copy_tree(&intact, &damaged);
        let file = OpenOptions::new().write(true).open(damaged.join(path.file_name().unwrap())).unwrap();
        file.write_all_at(&[bytes[at] ^ 0x10], at as u64).unwrap();
        match Journal::open(&damaged) {
            Err(error) => assert!(crate::integrity::fault::is_damage(&error) && at < last, "byte {at}: {error}"),
            Ok(journal) => assert!(at >= last && entries(&journal).len() == 3, "byte {at}"),
        }
        fs::remove_dir_all(&damaged).unwrap();
    }
}

#[test]
fn a_last_file_that_does_not_begin_as_it_should_is_refused_and_left_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 3);
    let intact = fs::read(&path).unwrap();
    // What it is, its version, its salt.
    for (at, kind) in
        [(0, io::ErrorKind::InvalidData), (7, io::ErrorKind::Unsupported), (8, io::ErrorKind::InvalidData)]
    {
        let mut bytes = intact.clone();
        bytes[at] ^= 3;
        fs::write(&path, &bytes).unwrap();
        let error = Journal::open(directory.path()).err().unwrap();
        assert_eq!(error.kind(), kind, "byte {at}: {error}");
        assert!(fs::read(&path).unwrap() == bytes, "byte {at}: the file was changed");
    }
}

#[test]
fn a_file_whose_first_sector_a_power_cut_kept_from_the_disk_is_begun_again() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    for index in 0..43 {
        journal.write(&[entry(index, 100_000)]).unwrap();
    }
    drop(journal);
    let [old, new]: [PathBuf; 2] = files(directory.path()).try_into().unwrap();
    // Nothing was there before, or a file that is used again.
    for sector in [vec![0; SECTOR], fs::read(old).unwrap()[..SECTOR].to_vec()] {
        OpenOptions::new().write(true).open(&new).unwrap().write_all_at(&sector, 0).unwrap();
        let journal = Journal::open(directory.path()).unwrap();
        assert_eq!(entries(&journal).len(), 42);
        assert_eq!(files(directory.path()).len(), 2, "if the mark says more, it is damaged, and stays");
        journal.write(&[entry(42, 100_000)]).unwrap();
        drop(journal);
        assert_eq!(entries(&Journal::open(directory.path()).unwrap()).len(), 43);
    }
}

#[test]
fn what_was_planned_is_done_once_whatever_a_power_cut_left_of_it() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    let (number, body) = journal.plan(&[known("vote", 1), entry(3, 100)]).unwrap();
    journal.carry_out(number, &body).unwrap();
    drop(journal);
    let path = files(directory.path()).pop().unwrap();
    let end = fs::read(&path).unwrap().iter().rposition(|byte| *byte == 3).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().set_len(end as u64 - 50).unwrap();
    for _ in 0..2 {
        let journal = Journal::open(directory.path()).unwrap();
        journal.carry_out(number, &body).unwrap();
        assert_eq!(entries(&journal), [(3, 100)]);
    }
}

#[test]
fn what_a_killed_process_may_have_left_in_memory_alone_is_written_before_anybody_relies_on_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = with_entries(directory.path(), 3);
    let bytes = fs::read(&path).unwrap();
    OpenOptions::new().write(true).open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    Journal::open(directory.path()).unwrap();
    assert_ne!(fs::metadata(&path).unwrap().modified().unwrap(), SystemTime::UNIX_EPOCH);
    assert!(fs::read(&path).unwrap() == bytes, "it was changed");
}

#[test]
fn a_frame_that_was_cut_off_by_a_crash_is_written_over() {
    // In the middle of its entry, and in the zeros behind that.
    for more in [0, 23] {
        let directory = tempfile::tempdir().unwrap();
        let path = with_entries(directory.path(), 3);
        let bytes = fs::read(&path).unwrap();
        let end = bytes.iter().rposition(|byte| *byte == 2).unwrap();
        OpenOptions::new().write(true).open(&path).unwrap().set_len(end as u64 - 20 + more).unwrap();
        for count in 2..5 {
            let journal = Journal::open(directory.path()).unwrap();
            assert_eq!(entries(&journal).len(), count);
            journal.write(&[entry(count as u64, 7)]).unwrap();
        }
    }
}

#[test]
fn no_entry_has_an_index_that_none_could_follow() {
    let directory = tempfile::tempdir().unwrap();
    assert!(Journal::open(directory.path()).unwrap().write(&[entry(u64::MAX, 1)]).is_err());
}

#[test]
fn a_file_that_is_missing_is_noticed_and_one_that_was_only_begun_is_none() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    for index in 0..100 {
        journal.write(&[entry(index, 100_000)]).unwrap();
    }
    let next = journal.writer().next;
    drop(journal);
    fs::write(directory.path().join(name(next)), []).unwrap();
    assert_eq!(entries(&Journal::open(directory.path()).unwrap()).len(), 100);
    let all = files(directory.path());
    assert_eq!(all.iter().filter(|path| path.extension().is_some_and(|kind| kind == "log")).count(), 3);
    let refused = || {
        let error = Journal::open(directory.path()).err().unwrap();
        assert!(
            crate::integrity::fault::is_damage(&error) && error.to_string().contains("lacks all between frames"),
            "{error}"
        );
    };
    // Its beginning says nothing, as if it had never been written.
    OpenOptions::new().write(true).open(&all[1]).unwrap().write_all_at(&[0; 512], 0).unwrap();
    refused();
    assert_eq!(files(directory.path()), all);
    fs::remove_file(&all[1]).unwrap();
    refused();
}

#[test]
fn an_entry_that_does_not_follow_on_the_last_one_is_refused_and_not_written() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    journal.write(&[entry(3, 1), entry(4, 1), entry(5, 1)]).unwrap();
    for wrong in [entry(7, 1), entry(5, 1), cut(4, 5), Op::Delete(Column::RaftLog, columns::log_key(3))] {
        assert!(journal.write(&[wrong]).is_err());
    }
    journal.write(&[entry(6, 1)]).unwrap();
    drop(journal);
    assert_eq!(entries(&Journal::open(directory.path()).unwrap()).len(), 4);
}
