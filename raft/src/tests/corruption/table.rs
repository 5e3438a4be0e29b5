//! Corruption matrix: flips bits, truncates, zeroes sectors and removes each file of a killed or
//! closed store.
//!
//! `QUORATE_DAMAGE=20` tests twenty times as many offsets in each file.
//!
//! Invariant: either all acknowledged data is present or the store reports corruption. It never
//! opens with data missing or as a new store. A corrupt snapshot file, which exists only for peers,
//! does not affect it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use openraft::{RaftLogReader as _, async_runtime::watch::WatchReceiver as _};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Document, Outcome, Revision, Txn},
};

use super::copy_tree;
use crate::{
    Config, LogLimits, OpenError, Storage, Store, Timing,
    integrity::scrub,
    mvcc,
    open::{self, OpenedStorage},
    storage::with_view,
    tests::fixture::{CLUSTER, document, key, open_with, wait_until},
};

/// Keys and values at each revision.
type Model = Vec<BTreeMap<String, Document>>;

fn config(run: u64) -> Config {
    // Purge the log only in the first run, because no file may disappear while the directory is
    // copied.
    let retained_entries = if run == 1 { 4 } else { u64::MAX };
    let log = LogLimits { retained_entries, ..LogLimits::default() };
    Config { log, ..Config::new(CLUSTER, NodeId(1), Timing::QUICK) }
}

async fn write(store: &Store, model: &mut Model, count: u64) {
    for _ in 0..count {
        let number = model.len() as u64;
        let mut now = model.last().cloned().unwrap_or_default();
        let (name, value) = (format!("k{}", number % 9), document(&number.to_string().repeat(40)));
        let mut txn = Txn::new().put(key(&name), value.clone());
        now.insert(name, value);
        let gone = format!("k{}", (number + 3) % 9);
        if number.is_multiple_of(4) && now.remove(&gone).is_some() {
            txn = txn.delete(key(&gone));
        }
        let outcome = store.propose(RequestId(number.into()), txn).await.unwrap();
        assert_eq!(outcome, Outcome::Applied(Revision(number)));
        model.push(now);
    }
}

/// Builds a store with files of every kind, in a killed and a cleanly closed variant.
async fn directories(directory: &Path) -> (BTreeMap<&'static str, PathBuf>, Model) {
    let (live, killed) = (directory.join("live"), directory.join("killed"));
    let mut model = vec![BTreeMap::new()];
    for run in 1..=3 {
        let store = open_with(config(run), Storage::Disk(live.clone())).await.unwrap();
        store.initialize().await.unwrap();
        store.status().wait_for(|status| status.leading).await.unwrap();
        write(&store, &mut model, 10).await;
        match run {
            1 => {
                store.inner.raft.trigger().snapshot().await.unwrap();
                wait_until("the log is purged", || async { store.inner.metrics.borrow_watched().purged }).await;
            }
            3 => {
                // Write a snapshot file, as if a peer had requested one.
                store.inner.snapshot_builder.current().unwrap().unwrap().snapshot.file().await.unwrap();
                copy_tree(&live, &killed);
            }
            _ => {}
        }
        store.shutdown().await;
    }
    (BTreeMap::from([("closed", live), ("killed", killed)]), model)
}

/// A way of corrupting a file.
#[derive(Clone, Copy)]
enum Corruption {
    Flip(usize, u8),
    Zero(usize),
    Truncate(usize),
    Remove,
}

/// Returns deterministic corruption cases for a file of the given length.
fn corruptions(length: usize, factor: usize) -> Vec<Corruption> {
    let mut cases = vec![Corruption::Remove, Corruption::Truncate(0)];
    let offsets =
        |count: usize, salt: usize| (0..count).map(move |step| (step * length / count + salt * step) % length.max(1));
    if length > 0 {
        cases.extend(offsets(10 * factor, 7).enumerate().map(|(step, at)| Corruption::Flip(at, (step % 8) as u8)));
        cases.extend(offsets(2 * factor, 11).map(Corruption::Zero));
        cases.extend(offsets(4 * factor, 13).skip(1).map(Corruption::Truncate));
    }
    cases
}

fn corrupt_file(path: &Path, corruption: Corruption) {
    let mut bytes = fs::read(path).unwrap();
    match corruption {
        Corruption::Flip(at, bit) => bytes[at] ^= 1 << bit,
        Corruption::Zero(at) => {
            let end = (at + 512).min(bytes.len());
            bytes[at..end].fill(0);
        }
        Corruption::Truncate(at) => bytes.truncate(at),
        Corruption::Remove => return fs::remove_file(path).unwrap(),
    }
    fs::write(path, bytes).unwrap();
}

/// An acceptable result of opening a corrupted store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Complete,
    /// The corruption was detected at open or during a read.
    Fenced,
}

/// Opens and reads a store. Returns a description of the problem if the result is unacceptable.
async fn verdict(path: &Path, model: &Model) -> Result<Verdict, String> {
    let opened = match open::open(&config(4), Storage::Disk(path.to_path_buf())) {
        Ok(opened) => opened,
        // A flipped bit may change the version at the start of a WAL file.
        Err(error) if error.is_corruption() || matches!(error, OpenError::NewerFormat { .. }) => {
            return Ok(Verdict::Fenced);
        }
        Err(error) => return Err(format!("{error:?}")),
    };
    let (engine, fence) = (Arc::clone(&opened.engine), opened.fence.clone());
    let read = read_all(opened, model).await;
    engine.close();
    match (read, fence.fault()) {
        (Ok(None), _) => Ok(Verdict::Complete),
        (Ok(Some(wrong)), _) => Err(wrong),
        (Err(_), Some(fault)) if fault.is_data_loss() => Ok(Verdict::Fenced),
        (Err(error), fault) => Err(format!("{error:?}, and the fault is {fault:?}")),
    }
}

/// Reads all data. Returns a description of any data that is readable but wrong.
async fn read_all(opened: OpenedStorage, model: &Model) -> io::Result<Option<String>> {
    let OpenedStorage { engine, snapshots, mut log, meta, .. } = opened;
    let (revision, rows) = with_view(&*engine, |view| mvcc::rows(view, "/"))?;
    let found: BTreeMap<_, _> = rows.into_iter().map(|(key, row)| (key.name().to_owned(), row.document)).collect();
    if usize::try_from(revision.0).ok().and_then(|revision| model.get(revision)) != Some(&found) {
        return Ok(Some(format!("state differs from the model at revision {revision}")));
    }
    with_view(&*engine, |view| {
        scrub::verify_state(view, &mut |_| Ok(()))?;
        scrub::verify_other_columns(view, &mut |_| Ok(()))
    })?;
    if let Some(file) = snapshots.current()?
        && scrub::verify_snapshot(&file, &mut |_| Ok(())).is_err()
        && snapshots.current()?.is_some()
    {
        return Ok(Some("a corrupt Raft snapshot was not removed".to_owned()));
    }
    let next = meta.applied.map_or(0, |id| id.index + 1);
    let left = log.try_get_log_entries(next..).await?.len() as u64;
    // The log has one entry per revision, and about two of its own per run.
    let short = revision.0 + left < model.len() as u64 - 1;
    Ok(short.then(|| format!("acknowledged writes were lost: revision {revision} and {left} unapplied entries")))
}

/// Classifies a file by name. Returns `None` for RocksDB's info log and for lock files, which
/// contain no data.
fn file_class(path: &Path) -> Option<&'static str> {
    let name = path.file_name()?.to_str()?;
    let extension = path.extension().and_then(|extension| extension.to_str());
    Some(match (name, extension) {
        ("mark", _) => "mark",
        ("current", _) => "snapshot",
        ("CURRENT", _) => "CURRENT",
        ("IDENTITY", _) => "IDENTITY",
        (_, Some("sst")) => "SST",
        (_, Some("log")) if path.parent().is_some_and(|directory| directory.ends_with("log")) => "log",
        (_, Some("log")) => "WAL",
        _ if name.starts_with("MANIFEST-") => "MANIFEST",
        _ if name.starts_with("OPTIONS-") => "OPTIONS",
        _ => return None,
    })
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}

#[tokio::test]
async fn corruption_of_any_file_is_harmless_or_detected() {
    let factor = std::env::var("QUORATE_DAMAGE").map_or(1, |factor| factor.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let (bases, model) = directories(directory.path()).await;
    let target = directory.path().join("damaged");
    let mut failed = Vec::new();
    let mut table: BTreeMap<(&str, &str), BTreeMap<Verdict, u32>> = BTreeMap::new();
    for (base, source) in &bases {
        copy_tree(source, &target);
        assert_eq!(verdict(&target, &model).await, Ok(Verdict::Complete), "an intact store must be complete");
        fs::remove_dir_all(&target).unwrap();
        for file in files(source) {
            let Some(class) = file_class(&file) else { continue };
            let name = file.strip_prefix(source).unwrap();
            // Trailing zeros are preallocated space.
            let length = fs::read(&file).unwrap().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            for corruption in corruptions(length, factor) {
                copy_tree(source, &target);
                corrupt_file(&target.join(name), corruption);
                let what = match corruption {
                    Corruption::Flip(at, bit) => format!("bit {bit} of byte {at} flipped"),
                    Corruption::Zero(at) => format!("a sector zeroed at {at}"),
                    Corruption::Truncate(at) => format!("cut at {at}"),
                    Corruption::Remove => "removed".to_owned(),
                };
                match verdict(&target, &model).await {
                    Ok(verdict) => *table.entry((class, base)).or_default().entry(verdict).or_default() += 1,
                    Err(wrong) => failed.push(format!("{base} {}: {what}: {wrong}", name.display())),
                }
                fs::remove_dir_all(&target).unwrap();
            }
        }
    }
    for ((class, base), verdicts) in &table {
        println!("{class:9} {base}: {verdicts:?}");
    }
    assert!(failed.is_empty(), "neither complete nor fenced:\n{}", failed.join("\n"));
    let classes: BTreeSet<_> = table.keys().map(|(class, _)| *class).collect();
    let all = ["CURRENT", "IDENTITY", "MANIFEST", "OPTIONS", "SST", "WAL", "log", "mark", "snapshot"];
    assert_eq!(classes, BTreeSet::from(all), "every kind of file must be covered");
    let mut for_others = table.iter().filter(|((class, _), _)| *class == "snapshot");
    assert!(
        for_others.all(|(_, verdicts)| !verdicts.contains_key(&Verdict::Fenced)),
        "a corrupt snapshot must not fence the store: {table:?}"
    );
    let fenced: u32 = table.values().filter_map(|verdicts| verdicts.get(&Verdict::Fenced)).sum();
    assert!(fenced > 100, "too few corruptions were detected for the test to be meaningful: {table:?}");
}
