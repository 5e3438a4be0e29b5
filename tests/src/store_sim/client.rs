//! Clients: what they ask for, of which node, and what they write down of it.
//!
//! A client asks for one thing at a time, as a task on the host it asks. If that host is switched off, nobody tells the client anything.
//!
//! Invariant: every document is written by one request only, so that whoever reads it knows who wrote it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{Branch, Operation as Do, OperationResult, Operator, Target},
        key::Key,
        query::{Query, Read, Row, Select},
        range::KeyRange,
        txn::{Document, Outcome, Revision, Txn, Write},
    },
};
use quorate_raft::{CommandError, ProposeError, ReadError, Store};
use rand::{RngExt as _, rngs::StdRng};

use super::{
    history::{Freshness, History, Operation, Page, Queried, Replaced, What, Written},
    host::{Host, Running},
};

/// The keys that clients contend for.
const KEYS: usize = 12;
/// How all keys of clients begin.
pub(super) const PREFIX: &str = "/core/configmaps/default/";
/// A client gives up waiting after so many ticks.
const PATIENCE: u64 = 3000;

/// What all clients share: what they recorded, and the world's time.
#[derive(Clone)]
pub(super) struct Recorder {
    pub(super) history: Arc<Mutex<History>>,
    pub(super) tick: Arc<AtomicU64>,
}

/// One client.
pub(super) struct Client {
    index: usize,
    asked: u64,
    count: u64,
    wake: u64,
    waits: Option<(usize, Arc<AtomicBool>)>,
    /// A request whose outcome it does not know.
    open: Option<(RequestId, Txn)>,
    /// When each key was last written, as it read it.
    seen: BTreeMap<Key, Revision>,
    newest: Revision,
}

/// Says that nobody will answer any more, however that came.
pub(super) struct End(pub(super) Arc<AtomicBool>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Recorder {
    pub(super) fn now(&self) -> u64 {
        self.tick.load(Ordering::Relaxed)
    }

    pub(super) fn note<T>(&self, note: impl FnOnce(&mut History) -> T) -> T {
        note(&mut self.history.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Client {
    pub(super) const fn new(index: usize) -> Self {
        Self { index, asked: 0, count: 0, wake: 0, waits: None, open: None, seen: BTreeMap::new(), newest: Revision(0) }
    }

    /// Whether it waits for an answer.
    pub(super) const fn waits(&self) -> bool {
        self.waits.is_some()
    }

    /// Takes what came, and asks for the next thing when it is time. Returns whether a request is tried again.
    pub(super) fn step(&mut self, hosts: &[&Host], recorder: &Recorder, random: &mut StdRng) -> bool {
        let now = recorder.now();
        if let Some((operation, ended)) = &self.waits {
            // Once there is nobody any more to ask for something else, it waits for as long as it takes.
            if !ended.load(Ordering::Relaxed) && (hosts.is_empty() || now - self.asked < PATIENCE) {
                return false;
            }
            let done = recorder.note(|history| history.operations[*operation].clone());
            self.waits = None;
            self.learn(done.what);
            self.wake = now + random.random_range(0..40);
        }
        if now < self.wake || hosts.is_empty() {
            return false;
        }
        let host = hosts[random.random_range(0..hosts.len())];
        let Some(running) = &host.running else { return false };
        let retries = self.open.is_some() && random.random_range(0..100) < 80;
        let what = self.next(random);
        let operation = Operation {
            client: self.index,
            node: host.id,
            incarnation: host.incarnation,
            called: now,
            returned: None,
            what,
        };
        self.asked = now;
        self.waits = Some(ask(operation, running, recorder));
        retries
    }

    fn learn(&mut self, what: What) {
        match what {
            What::Write { answer: Written::Decided(Outcome::Applied(revision)), txn, .. } => {
                self.newest = self.newest.max(revision);
                // At revision 0 nothing was ever written: whoever deleted something there found nothing, and saw no revision of it.
                for write in txn.writes.iter().filter(|_| revision > Revision(0)) {
                    self.seen.insert(write.key().clone(), revision);
                }
            }
            What::Write { answer: Written::Decided(Outcome::Stale(key)), .. } => drop(self.seen.remove(&key)),
            What::Write { answer: Written::Unknown, request, txn } => self.open = Some((request, txn)),
            What::Read { page: Some(page), .. } => {
                self.newest = self.newest.max(page.revision);
                self.seen.extend(page.rows.iter().map(|(key, now)| (key.clone(), now.modified)));
            }
            _ => {}
        }
    }

    fn next(&mut self, random: &mut StdRng) -> What {
        if let Some((request, txn)) = self.open.take()
            && random.random_range(0..100) < 80
        {
            return What::Write { request, txn, answer: Written::Unknown };
        }
        let read = |freshness, prefix| What::Read { freshness, prefix, page: None };
        let prefix = if random.random_range(0..2) == 0 { PREFIX.to_owned() } else { key(random).as_str().to_owned() };
        match random.random_range(0..100) {
            0..23 => read(Freshness::Linearizable, prefix),
            23..26 => read(Freshness::Stale, prefix),
            26..30 => read(Freshness::AtLeast(self.newest), prefix),
            30..35 => {
                let back = random.random_range(0..40);
                read(Freshness::At(Revision(self.newest.0.saturating_sub(back).max(1))), prefix)
            }
            35..55 => self.write(1, 0, random),
            55..75 => self.write(1, 1, random),
            75..90 => self.write(3, 2, random),
            _ => self.delete(random),
        }
    }

    /// Puts some keys, after it has compared some of them.
    fn write(&mut self, keys: usize, compares: usize, random: &mut StdRng) -> What {
        self.count += 1;
        let mut txn = Txn::new();
        let mut written = std::collections::BTreeSet::new();
        for place in 0..keys {
            let key = key(random);
            if !written.insert(key.clone()) {
                continue;
            }
            if place < compares {
                txn = txn.expect(key.clone(), self.seen.get(&key).copied());
            }
            if place > 0 && random.random_range(0..4) == 0 {
                txn = txn.delete(key);
            } else {
                txn = txn.put(key, self.document(place));
            }
        }
        What::Write { request: self.request(), txn, answer: Written::Unknown }
    }

    fn delete(&mut self, random: &mut StdRng) -> What {
        self.count += 1;
        let key = key(random);
        let txn = match self.seen.get(&key) {
            Some(seen) if random.random_range(0..2) == 0 => Txn::new().remove(key, *seen),
            _ => Txn::new().delete(key),
        };
        What::Write { request: self.request(), txn, answer: Written::Unknown }
    }

    fn request(&self) -> RequestId {
        RequestId((self.index as u128) << 64 | u128::from(self.count))
    }

    fn document(&self, place: usize) -> Document {
        // Every third one is larger than what a node keeps in memory.
        let size = if self.count.is_multiple_of(3) { 600 } else { 0 };
        Document(Bytes::from(format!("\"{}-{}-{place}{}\"", self.index, self.count, " ".repeat(size))))
    }
}

/// Asks a host, and has the answer written down.
pub(super) fn ask(operation: Operation, running: &Running, recorder: &Recorder) -> (usize, Arc<AtomicBool>) {
    let (store, recorder) = (running.store.clone(), recorder.clone());
    let ended = Arc::new(AtomicBool::new(false));
    let end = End(Arc::clone(&ended));
    let mut what = operation.what.clone();
    let number = recorder.note(|history| {
        history.operations.push(operation);
        history.operations.len() - 1
    });
    let asked = async move {
        answer(&store, &recorder, &mut what).await;
        let now = recorder.now();
        recorder.note(|history| {
            history.operations[number].returned = Some(now);
            history.operations[number].what = what;
        });
        drop(end);
    };
    running.tasks.spawn_on(asked, running.runtime.handle());
    (number, ended)
}

async fn answer(store: &Store, recorder: &Recorder, what: &mut What) {
    match what {
        What::Write { request, txn, answer } => {
            // Half of them go the other way: as transactions that choose.
            let outcome = match request.0 & 1 {
                0 => store.propose(*request, txn.clone()).await,
                _ => chosen(store, recorder, *request, txn).await,
            };
            *answer = match outcome {
                Ok(outcome) => Written::Decided(outcome),
                Err(ProposeError::Unknown | ProposeError::Stopped) => Written::Unknown,
                Err(_) => Written::NotDone,
            };
        }
        What::Read { freshness, prefix, page } => {
            *page = match freshness {
                Freshness::Linearizable => queried(store, recorder, Read::Linearizable, prefix, None).await,
                Freshness::At(revision) => {
                    queried(store, recorder, Read::AtLeast(*revision), prefix, Some(*revision)).await
                }
                Freshness::AtLeast(revision) => rows(store, Read::AtLeast(*revision), prefix).await,
                Freshness::Stale => queried(store, recorder, Read::Stale, prefix, None).await,
            };
        }
    }
}

async fn rows(store: &Store, read: Read, prefix: &str) -> Option<Page> {
    store.read(read).await.ok()?;
    let (revision, rows) = store.rows(prefix).ok()?;
    Some(Page { revision, rows })
}

/// Asks for the keys that begin with a text. A whole key is asked for by itself, as users do: that may be answered from memory. Then asks again for
/// less than everything; for what, follows from the revision.
async fn queried(store: &Store, recorder: &Recorder, read: Read, prefix: &str, at: Option<Revision>) -> Option<Page> {
    let range = match Key::parse(prefix) {
        Ok(key) => KeyRange::key(&key),
        Err(_) => KeyRange::prefix(prefix).ok()?,
    };
    let note = |query, answer| recorder.note(|history| history.queried.push(Queried { query, answer }));
    let query = Query { at, ..Query::new(range) };
    let answer = match store.query(read, &query).await {
        Ok(page) => Ok(page),
        Err(ReadError::Compacted { oldest }) => Err(oldest),
        // The node has come as far as was asked for: nothing is yet to come, and nothing is said to be gone.
        Err(ReadError::FutureRevision { .. }) => Err(Revision(0)),
        Err(_) => return None,
    };
    note(query.clone(), answer.clone());
    let page = answer.ok()?;
    let less = match page.revision.0 % 4 {
        0 => query.select(Select::Count),
        1 => query.select(Select::Keys),
        2 => query.limit(1),
        _ => query.select(Select::Keys).limit(5),
    };
    if let Ok(part) = store.query(Read::Stale, &less).await {
        note(less, Ok(part));
    }
    let rows = page.rows.into_iter().filter_map(|row| Some((row.key.clone(), row.versioned()?))).collect();
    Some(Page { revision: at.unwrap_or(page.revision), rows })
}

/// Writes a transaction as one that chooses, and has it tell what it replaces: if a compare does not hold, it reads what was compared, and so
/// tells which.
async fn chosen(store: &Store, recorder: &Recorder, request: RequestId, txn: &Txn) -> Result<Outcome, ProposeError> {
    let mut writes = Branch::new();
    for write in &txn.writes {
        writes = writes.then(match write {
            Write::Put(key, document) => {
                Do::Put { key: key.clone(), document: document.clone(), lease: None, previous: true }
            }
            Write::Delete(key) => Do::Delete { range: KeyRange::key(key), previous: true },
        });
    }
    let mut branch = Branch::new().then(Do::Branch(writes));
    for compare in &txn.compares {
        // A key that is not there was never written: it has no revision.
        let target = Target::Modified(compare.seen.unwrap_or_default());
        branch = branch.when(&compare.key, Operator::Equal, target);
        branch = branch.otherwise(Do::Query(Query::new(KeyRange::key(&compare.key)).select(Select::Keys)));
    }
    let branched = match store.branch(request, branch).await {
        Ok(branched) => branched,
        Err(CommandError::Propose(error)) => return Err(error),
        Err(_) => return Err(ProposeError::Unknown),
    };
    if branched.succeeded {
        // What it replaced may be too large to be kept for a retry.
        if let Some(before) = branched.results.and_then(|results| replaced(txn, results)) {
            recorder.note(|history| history.replaced.push(Replaced { revision: branched.revision, before }));
        }
        return Ok(Outcome::Applied(branched.revision));
    }
    let pages = branched.results.ok_or(ProposeError::Unknown)?.into_iter().filter_map(|result| match result {
        OperationResult::Found(page) => Some(page),
        _ => None,
    });
    let mut stale = None;
    // A page that is left out is one of no revision.
    for (compare, page) in txn.compares.iter().zip(pages.chain(std::iter::repeat_with(Default::default))) {
        if page.rows.first().map(|row| row.modified) != compare.seen {
            stale = stale.or(Some(compare));
        }
        let query = Query::new(KeyRange::key(&compare.key)).select(Select::Keys).at(branched.revision);
        recorder.note(|history| history.queried.push(Queried { query, answer: Ok(page) }));
    }
    // If all was as it had been seen, it was refused for nothing: the checkers find that no key was stale.
    stale.or(txn.compares.first()).map(|compare| Outcome::Stale(compare.key.clone())).ok_or(ProposeError::Unknown)
}

/// What a transaction says that its keys were before it; `None` if it says that it wrote nothing, and so has no revision of its own.
fn replaced(txn: &Txn, results: Vec<OperationResult>) -> Option<Vec<(Key, Option<Row>)>> {
    let within: Vec<_> = results
        .into_iter()
        .flat_map(|result| match result {
            OperationResult::Branch { results, .. } => results,
            _ => Vec::new(),
        })
        .collect();
    let nothing = |result: &OperationResult| matches!(result, OperationResult::Deleted { count: 0, .. });
    if within.len() == txn.writes.len() && within.iter().all(nothing) {
        return None;
    }
    let before = within.into_iter().map(|result| match result {
        OperationResult::Put(before) => before,
        OperationResult::Deleted { count: 1, mut previous } => previous.pop(),
        _ => None,
    });
    // Of what is left out, it says that nothing was there.
    Some(txn.writes.iter().map(|write| write.key().clone()).zip(before.chain(std::iter::repeat(None))).collect())
}

/// One of the keys that clients contend for. No other begins with the whole of it.
pub(super) fn key(random: &mut StdRng) -> Key {
    named(&format!("k{:x}", random.random_range(0..KEYS)))
}

/// A key by its last part.
pub(super) fn named(name: &str) -> Key {
    Key::new("", "configmaps", Some("default"), name).expect("a key")
}

/// What is written when all is mended.
pub(super) fn last_write(round: u64) -> What {
    let document = Document(Bytes::from(format!("\"last-{round}\"")));
    let request = RequestId(u128::MAX - u128::from(round));
    What::Write { request, txn: Txn::new().put(named(&format!("last-{round}")), document), answer: Written::Unknown }
}

/// What is read when all is mended.
pub(super) fn last_read() -> What {
    What::Read { freshness: Freshness::Linearizable, prefix: PREFIX.to_owned(), page: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_wrote_is_held_to_what_it_leaves_out_of_its_answer() {
        let txn = Txn::new().delete(named("a"));
        let deleted = |count| {
            let results = vec![OperationResult::Deleted { count, previous: Vec::new() }];
            replaced(&txn, vec![OperationResult::Branch { succeeded: true, results }])
        };
        let nothing_there = Some(vec![(named("a"), None)]);
        assert_eq!(deleted(0), None, "it found nothing");
        assert_eq!(deleted(1), nothing_there, "it does not tell what it deleted");
        assert_eq!(replaced(&txn, Vec::new()), nothing_there, "it tells nothing");
    }
}
