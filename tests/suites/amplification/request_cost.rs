//! The gate against slower requests: what one costs a simulated cluster of three members.
//!
//! The simulation runs on one thread from one seed, so its allocations and task polls do not depend on
//! the machine. They include every background task that a request wakes.

use quorate_proto::{
    kv::query::ReadConsistency,
    rpc::{OutputFormat, Reference, Request, Selection},
};
use quorate_tests::sim::{self, Sim};
use serde_json::json;

use crate::cluster::document;

/// The number of requests of a measurement, and of the objects that exist before it.
const COUNT: u64 = 100;

/// How far a cost may be from its baseline, in percent. A gain must be recorded too, or it would hide
/// the next loss.
const TOLERANCE: u64 = 10;

/// The recorded cost of one request.
const BASELINES: [(Verb, Cost); 3] = [
    (Verb::Create, Cost { allocations: 1609, polls: 162 }),
    (Verb::Get, Cost { allocations: 245, polls: 52 }),
    (Verb::List, Cost { allocations: 447, polls: 52 }),
];

#[derive(Debug, Clone, Copy)]
enum Verb {
    Create,
    Get,
    List,
}

#[derive(Debug, Clone, Copy)]
struct Cost {
    allocations: u64,
    polls: u64,
}

impl Cost {
    fn is_near(self, baseline: Self) -> bool {
        let is_near = |actual: u64, expected: u64| 100 * actual.abs_diff(expected) <= TOLERANCE * expected;
        is_near(self.allocations, baseline.allocations) && is_near(self.polls, baseline.polls)
    }
}

fn request(sim: &Sim, verb: Verb, number: u64) -> Request {
    let (kind, namespace) = ("configmaps".to_owned(), Some("default".to_owned()));
    let read = ReadConsistency::Linearizable;
    match verb {
        Verb::Create => {
            let metadata = json!({"name": format!("map-{number}")});
            let data = json!({"text": "x".repeat(1024)});
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            Request::Create { request: sim.request_id(), object: document(&map), dry_run: false }
        }
        Verb::Get => Request::Get { object: Reference { kind, namespace, name: "map-0".to_owned() }, read },
        Verb::List => Request::List(Selection {
            kind,
            namespace,
            labels: String::new(),
            fields: String::new(),
            format: OutputFormat::Objects,
            read,
        }),
    }
}

/// Returns the cost of a whole run that ends with `count` requests, which the members serve in turn.
fn run(verb: Verb, count: u64) -> Cost {
    let mut polls = 0;
    let counts = allocation_counter::measure(|| {
        polls = sim::run(1, async |mut sim| {
            sim.bootstrap(3).await;
            for number in 0..COUNT + count {
                let verb = if number < COUNT { Verb::Create } else { verb };
                sim.via(&format!("n{}", number % 3 + 1));
                sim.request(request(&sim, verb, number)).await.unwrap();
            }
            tokio::runtime::Handle::current().metrics().worker_poll_count(0)
        });
    });
    Cost { allocations: counts.count_total, polls }
}

#[test]
fn requests_cost_what_the_baseline_records() {
    // The first run also builds the tables that all later ones share.
    run(Verb::List, 1);
    let setup = run(Verb::Create, 0);
    let mut changed = Vec::new();
    for (verb, baseline) in BASELINES {
        let total = run(verb, COUNT);
        let cost = Cost {
            allocations: (total.allocations - setup.allocations) / COUNT,
            polls: (total.polls - setup.polls) / COUNT,
        };
        if !cost.is_near(baseline) {
            changed.push(format!("{verb:?}: {cost:?} instead of {baseline:?}"));
        }
    }
    assert!(changed.is_empty(), "remove the new work, or record it in BASELINES:\n{}", changed.join("\n"));
}
