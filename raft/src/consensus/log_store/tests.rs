//! What of the log is in memory, and what it makes of a disk that hangs or of entries that are cut off meanwhile.

use std::{ops::Range, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::sleep;

use super::*;
use crate::{
    consensus::sync_latency::STALLED,
    storage::{Batch, Memory, Row},
};

type Happens = Box<dyn FnOnce() + Send>;

/// A disk to which something happens before it is read or synced the next time.
struct Disturbed {
    disk: Memory,
    before: Mutex<Option<Happens>>,
}

impl Disturbed {
    fn disturb(&self) {
        let before = self.before.lock().unwrap().take();
        if let Some(happens) = before {
            happens();
        }
    }
}

impl Engine for Disturbed {
    fn view(&self, look: &mut dyn FnMut(&dyn View) -> io::Result<()>) -> io::Result<()> {
        self.disturb();
        self.disk.view(look)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.disk.write(batch)
    }

    fn apply(&self, batch: Batch) -> io::Result<()> {
        self.disk.apply(batch)
    }

    fn is_busy(&self) -> io::Result<bool> {
        self.disk.is_busy()
    }

    fn sync(&self) -> io::Result<()> {
        self.disturb();
        self.disk.sync()
    }

    fn settle(&self) -> io::Result<()> {
        self.disk.settle()
    }

    fn trim(&self) -> io::Result<()> {
        self.disk.trim()
    }

    fn reclaim(&self, column: Column) -> io::Result<()> {
        self.disk.reclaim(column)
    }

    fn delay(&self) -> Duration {
        self.disk.delay()
    }

    fn replace(&self, rows: &mut dyn Iterator<Item = io::Result<Row>>, meta: Batch) -> io::Result<()> {
        self.disk.replace(rows, meta)
    }

    fn free(&self) -> io::Result<u64> {
        self.disk.free()
    }

    fn close(&self) {
        self.disk.close();
    }

    fn closed(&self) -> bool {
        self.disk.closed()
    }
}

fn id(index: u64) -> LogId {
    LogId { term: 1, node: NodeId(1), index }
}

fn blanks(indexes: Range<u64>) -> impl Iterator<Item = Entry> {
    indexes.map(|index| record::Entry { id: id(index), body: record::Body::Blank }.restore().unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_log_at_rest_takes_no_memory_for_its_entries() {
    let (mut log, writer) = Log::open(Arc::new(Memory::new()), None).unwrap();
    let resting = async {
        log.append(blanks(0..9), IOFlushed::noop()).await.unwrap();
        log.save_committed(Some(id(8).into())).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        assert!(log.tail().entries.is_empty());
        assert_eq!(log.piece(0, 9).unwrap().len(), 9);
        log.append(blanks(9..10), IOFlushed::noop()).await.unwrap();
        assert_eq!(log.piece(0, 10).unwrap().len(), 10);
    };
    tokio::select! {
        () = writer => panic!("the writer ended"),
        () = resting => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_is_noticed_also_if_it_is_only_noted_how_far_the_log_is_committed() {
    let engine = Arc::new(Disturbed { disk: Memory::new(), before: Mutex::default() });
    let (mut log, writer) = Log::open(Arc::clone(&engine) as _, None).unwrap();
    let noted = async {
        log.append(blanks(0..1), IOFlushed::noop()).await.unwrap();
        sleep(Duration::from_millis(500)).await;
        log.save_committed(Some(id(0).into())).await.unwrap();
        let (delay, (tell, told)) = (log.delay(), std::sync::mpsc::channel());
        *engine.before.lock().unwrap() = Some(Box::new(move || {
            // Time passes with the first poll.
            let _later = tokio::time::advance(STALLED).now_or_never();
            tell.send(delay.now()).unwrap();
        }));
        sleep(Duration::from_secs(10)).await;
        assert!(told.try_recv().unwrap() >= Some(STALLED));
    };
    tokio::select! {
        () = writer => panic!("the writer ended"),
        () = noted => {}
    }
}

#[test]
fn an_entry_is_not_forgotten_because_an_older_one_was_written_in_its_place() {
    let mut tail = Tail::default();
    blanks(0..9).zip(0..).for_each(|(entry, index)| tail.push(entry, id(index)));
    let written = tail.reach(tail.last);
    tail.truncate(Some(id(3)));
    blanks(4..9).zip(4..).for_each(|(entry, index)| tail.push(entry, id(index)));
    tail.written(written, 0);
    assert_eq!(tail.entries.len(), 9);
}

#[test]
fn entries_that_are_cut_off_while_they_are_read_are_no_damage() {
    let (disk, mut batch) = (Memory::new(), Batch::default());
    for index in 0..9 {
        let row = record::seal(&record::Entry { id: id(index), body: record::Body::Blank }).unwrap();
        batch.put(Column::RaftLog, columns::log_key(index), row);
    }
    disk.write(batch).unwrap();
    let engine = Arc::new(Disturbed { disk: disk.clone(), before: Mutex::default() });
    let (log, _writer) = Log::open(Arc::clone(&engine) as _, None).unwrap();
    let leads_no_more = log.clone();
    *engine.before.lock().unwrap() = Some(Box::new(move || {
        leads_no_more.tail().truncate(Some(id(3)));
        let mut batch = Batch::default();
        batch.delete_range(Column::RaftLog, columns::log_key(4), columns::log_key(u64::MAX));
        disk.write(batch).unwrap();
    }));
    assert_eq!(log.piece(0, 9).unwrap().len(), 4);
}
