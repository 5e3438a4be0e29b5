//! Differential tests: random commands run on the state machine, with both engines, and on the
//! reference model. All observable results must match.

use std::sync::Arc;

use proptest::{
    prelude::*,
    strategy::ValueTree as _,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};
use quorate_proto::kv::{
    conditional_txn::{Comparison, ConditionalTxn, Operation, Operator, Target},
    query::{Query, Select},
    range::KeyRange,
    watch::{WatchFrom, WatchSpec},
};

use super::{reference::Model, *};
use crate::{integrity::scrub, storage::DiskEngine};

/// A node's storage, its apply batch size and its compaction steps per batch.
struct Node {
    rows: Arc<dyn Engine>,
    group: usize,
    steps: usize,
}

fn key() -> impl Strategy<Value = Key> {
    prop_oneof![Just("a"), Just("a\0"), Just("b"), Just("ba"), Just("c")].prop_map(pod)
}

fn range() -> impl Strategy<Value = KeyRange> {
    let between = (key(), key())
        .prop_map(|(from, to)| KeyRange::between(from.as_str(), to.as_str()).unwrap_or_else(|_| KeyRange::key(&from)));
    let prefix = key().prop_map(|key| KeyRange::prefix(key.as_str()).unwrap());
    prop_oneof![3 => key().prop_map(|key| KeyRange::key(&key)), 1 => between, 1 => prefix, 1 => Just(KeyRange::all())]
}

fn lease() -> impl Strategy<Value = LeaseId> {
    (1_u64..4).prop_map(|number| LeaseId::new(number).unwrap())
}

fn some_document() -> impl Strategy<Value = Document> {
    (0_u8..4).prop_map(|digit| Document(Bytes::from(vec![b'0' + digit])))
}

fn any_query() -> impl Strategy<Value = Query> {
    let select = prop_oneof![2 => Just(Select::Rows), 1 => Just(Select::Keys), 1 => Just(Select::Count)];
    (range(), 0_u32..4, proptest::option::of(0_u64..12), select).prop_map(|(range, limit, at, select)| Query {
        range,
        limit,
        at: at.map(Revision),
        select,
    })
}

fn comparison() -> impl Strategy<Value = Comparison> {
    let target = prop_oneof![
        some_document().prop_map(Target::Value),
        (0_u64..4).prop_map(Target::Version),
        (0_u64..12).prop_map(|revision| Target::Created(Revision(revision))),
        (0_u64..12).prop_map(|revision| Target::Modified(Revision(revision))),
        proptest::option::of(lease()).prop_map(Target::Lease),
    ];
    let operator =
        prop_oneof![Just(Operator::Equal), Just(Operator::NotEqual), Just(Operator::Less), Just(Operator::Greater)];
    (range(), operator, target).prop_map(|(range, operator, target)| Comparison { range, operator, target })
}

fn branch_of(operation: impl Strategy<Value = Operation> + Clone) -> impl Strategy<Value = ConditionalTxn> {
    let operations = || proptest::collection::vec(operation.clone(), 0..4);
    (proptest::collection::vec(comparison(), 0..3), operations(), operations())
        .prop_map(|(compares, then, otherwise)| ConditionalTxn { compares, then, otherwise })
}

fn branch() -> impl Strategy<Value = ConditionalTxn> {
    let put = (key(), some_document(), proptest::option::weighted(0.4, lease()), any::<bool>())
        .prop_map(|(key, document, lease, previous)| Operation::Put { key, document, lease, previous });
    let delete = (range(), any::<bool>()).prop_map(|(range, previous)| Operation::Delete { range, previous });
    let leaf = prop_oneof![4 => put, 1 => delete, 1 => any_query().prop_map(Operation::Query)].boxed();
    branch_of(leaf.prop_recursive(2, 8, 3, |nested| branch_of(nested).prop_map(Operation::Nested)).boxed())
}

fn txn() -> impl Strategy<Value = Txn> {
    let seen = proptest::option::weighted(0.1, (key(), proptest::option::of((0_u64..12).prop_map(Revision))));
    let write = prop_oneof![
        3 => (key(), some_document()).prop_map(|(key, document)| Write::Put(key, document)),
        1 => key().prop_map(Write::Delete),
    ];
    (seen, proptest::collection::vec(write, 0..3)).prop_map(|(seen, writes)| {
        let txn = Txn { compares: Vec::new(), writes };
        match seen {
            Some((key, seen)) => txn.expect(key, seen),
            None => txn,
        }
    })
}

/// Generates commands from few request IDs, so that some are retries.
fn command() -> impl Strategy<Value = Command> {
    let request = || (0_u128..40).prop_map(RequestId);
    prop_oneof![
        3 => (request(), txn()).prop_map(|(request, txn)| Command::Apply { request, txn }),
        4 => (request(), branch()).prop_map(|(request, branch)| Command::Conditional { request, branch }),
        1 => (request(), 0_u64..12).prop_map(|(request, at)| Command::Compact { request, revision: Revision(at) }),
        2 => (request(), lease()).prop_map(|(request, lease)| Command::Grant { request, lease, ttl_seconds: 60 }),
        1 => (request(), lease()).prop_map(|(request, lease)| Command::Revoke { request, lease, granted: None }),
    ]
}

fn assert_matches_model(node: &Node, model: &Model) {
    let revision = Revision(model.revision());
    with_view(&*node.rows, |view| {
        let meta = check(view)?;
        assert_eq!((meta.revision, meta.compacted), (revision, Revision(model.compacted)));
        let keys = model.current().len() as u64;
        assert_eq!((meta.keys, scrub::verify_state(view, &mut |_| Ok(()))?), (Some(keys), keys));
        for at in (0..=model.revision() + 1).map(|at| Some(Revision(at))).chain([None]) {
            let request = Query { at, ..Query::new(KeyRange::all()) };
            assert_eq!(query(view, &request)?, model.query(model.current(), &request), "at {at:?}");
        }
        let all = WatchSpec::new(KeyRange::all(), WatchFrom::Now);
        for after in 0..=model.revision() {
            match replay(view, Revision(after), usize::MAX, Some(&all))? {
                Replay::Compacted(oldest) => {
                    assert!(after < model.compacted && oldest.0 == model.compacted, "{after}");
                }
                Replay::Updates(updates) => {
                    assert!(after >= model.compacted);
                    assert_eq!(updates, model.updates[usize::try_from(after).unwrap()..]);
                }
            }
        }
        let granted: Vec<_> = leases(view)?;
        assert_eq!(granted.iter().map(|(lease, _)| *lease).collect::<Vec<_>>(), Vec::from_iter(model.leases.clone()));
        for (lease, row) in granted {
            let keys = attached_keys(view, lease)?;
            let expected = model.current().values().filter(|row| row.lease == Some(lease)).map(|row| row.key.clone());
            assert_eq!(keys, expected.collect::<Vec<_>>());
            assert_eq!(row.keys as usize, keys.len());
        }
        Ok(())
    })
    .unwrap();
}

/// Runs up to `steps` steps of physical compaction.
fn compact_steps(node: &Node, steps: usize, operations: usize) {
    let mut from = Vec::new();
    for _ in 0..steps {
        match with_view(&*node.rows, |view| compaction_step(view, &from, operations)).unwrap() {
            Some(step) => {
                from = step.next;
                node.rows.apply(step.batch).unwrap();
            }
            None => return,
        }
    }
}

fn count_rows(node: &Node, column: Column) -> usize {
    let mut count = 0;
    with_view(&*node.rows, |view| {
        view.scan(column, &[], None, &mut |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })
    })
    .unwrap();
    count
}

fn run_scenario(nodes: &[Node], commands: &[Command]) {
    let mut model = Model::new();
    let outcomes: Vec<_> = commands.iter().map(|command| model.apply(command)).collect();
    for node in nodes {
        let mut model = Model::new();
        let (mut index, mut cache) = (0, None);
        for group in commands.chunks(node.group) {
            let from = usize::try_from(index).unwrap();
            let done = apply(&*node.rows, &mut cache, index, group, MAX_OUTCOMES);
            assert_eq!(done, outcomes[from..from + group.len()]);
            index += group.len() as u64;
            group.iter().for_each(|command| drop(model.apply(command)));
            compact_steps(node, node.steps, 1);
            assert_matches_model(node, &model);
        }
        compact_steps(node, usize::MAX, 3);
        assert_matches_model(node, &model);
        // The store retains the versions since the compacted revision, plus one for each key that
        // existed at that revision.
        let oldest = usize::try_from(model.compacted).unwrap();
        let since: usize = model.updates[oldest..].iter().map(|update| update.events.len()).sum();
        assert_eq!(count_rows(node, Column::Revisions), since);
        assert_eq!(count_rows(node, Column::History), since + model.states[oldest].len());
    }
    let hash = |node: &Node| with_view(&*node.rows, |view| Ok(Meta::load(view)?.hash)).unwrap();
    assert!(nodes.windows(2).all(|pair| hash(&pair[0]) == hash(&pair[1])), "the hashes differ");
}

/// Fuzz entry point. Each command is derived from its own four bytes, so the fuzzer can add and
/// remove commands independently.
pub(crate) fn run_from_bytes(bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let any = command();
    let chosen = |four: &[u8]| {
        let mut seed = [0; 32];
        seed[..four.len()].copy_from_slice(four);
        // A pass-through RNG would end in zeros and make most range samplers loop forever.
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
        any.new_tree(&mut TestRunner::new_with_rng(ProptestConfig::default(), random)).unwrap().current()
    };
    let commands: Vec<Command> = bytes.chunks(4).take(30).map(chosen).collect();
    let node = |group, steps| Node { rows: Arc::new(MemoryEngine::new()), group, steps };
    run_scenario(&[node(1 + bytes.len() % 5, 0), node(1, 1), node(30, 2)], &commands);
}

/// Returns seeds that are long enough for thirty commands.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    (0..4_u32).map(|seed| (0..120_u32).map(|at| (at.wrapping_mul(0x9e37_79b9 ^ seed) >> 13) as u8).collect()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn memory_engine_matches_the_model(commands in proptest::collection::vec(command(), 1..30), group in 1_usize..6) {
        let node = |group, steps| Node { rows: Arc::new(MemoryEngine::new()), group, steps };
        run_scenario(&[node(group, 0), node(1, 1), node(30, 2)], &commands);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 6, ..ProptestConfig::default() })]

    #[test]
    fn disk_engine_matches_the_model(commands in proptest::collection::vec(command(), 20..60), group in 1_usize..6) {
        let directory = tempfile::tempdir().unwrap();
        let disk = Node { rows: Arc::new(DiskEngine::open(directory.path()).unwrap()), group, steps: 1 };
        run_scenario(&[disk, Node { rows: Arc::new(MemoryEngine::new()), group: 7, steps: 0 }], &commands);
    }
}
