//! Random faults and requests around one replicated volume, which must be healthy once they have ended.

use std::time::Duration;

use quorate_objects::node_role::NodeRole;
use quorate_proto::rpc::Request;
use quorate_tests::sim::Sim;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::{POD, delete, find_volume, for_seeds, grow, start_database, start_members, uncordon, wait_until_healthy};

const HOSTS: [&str; 4] = ["n1", "n2", "n3", "w1"];
/// Each round starts from a healthy volume, so that a run is not spent on one that cannot fail over.
const ROUNDS: usize = 3;
const EVENTS_PER_ROUND: usize = 6;
/// Limits of the pause after an event, in milliseconds: within a step, within a failover, and beyond it.
const PAUSE_LIMITS: [u64; 3] = [1_000, 12_000, 30_000];

#[derive(Debug, Clone, Copy)]
enum Event {
    PowerCut,
    Reboot,
    DaemonStop,
    DaemonRestart,
    Cut,
    Freeze,
    /// Only the link between the two copies' nodes fails.
    LinkFailure,
    Recovery,
    Drain,
    PodDeletion,
    Growth,
}

const EVENTS: [Event; 14] = [
    Event::PowerCut,
    Event::PowerCut,
    Event::Reboot,
    Event::DaemonStop,
    Event::DaemonRestart,
    Event::Cut,
    Event::Cut,
    Event::Freeze,
    Event::LinkFailure,
    Event::Recovery,
    Event::Recovery,
    Event::Drain,
    Event::PodDeletion,
    Event::Growth,
];

struct History {
    random: StdRng,
    /// The nodes of the two copies when they were last seen, the serving one first.
    pair: [String; 2],
    gibibytes: u64,
}

impl History {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())].clone()
    }

    /// Picks a host. The serving node is the likeliest, then the other copy's.
    fn pick_host(&mut self, sim: &Sim) -> String {
        if let Some((volume, server)) = find_volume(sim) {
            let other = volume.record.peer(&server).node.clone();
            self.pair = [server, other];
        }
        let [server, other] = self.pair.clone();
        let any = self.pick(&HOSTS).to_owned();
        self.pick(&[server.clone(), server, other, any])
    }

    async fn step(&mut self, sim: &mut Sim, seed: u64) {
        let (event, host) = (self.pick(&EVENTS), self.pick_host(sim));
        let limit = self.pick(&PAUSE_LIMITS);
        let pause = Duration::from_millis(self.random.random_range(0..limit));
        println!("seed {seed}: {event:?} on {host}, with copies on {:?}, then {pause:?}", self.pair);
        self.apply(sim, event, &host).await;
        sim.advance(pause).await;
    }

    async fn apply(&mut self, sim: &mut Sim, event: Event, host: &str) {
        match event {
            Event::PowerCut => sim.kill(host).await,
            Event::Reboot => {
                sim.kill(host).await;
                sim.start(host).await;
            }
            Event::DaemonStop => sim.stop(host).await,
            Event::DaemonRestart => sim.restart(host).await,
            Event::Cut => sim.cut(host),
            Event::Freeze => sim.freeze(host),
            Event::LinkFailure => sim.partition(&self.pair[0], &self.pair[1]),
            Event::Recovery => recover(sim).await,
            Event::Drain => {
                // A drain that a fault interrupts is part of the history.
                if sim.leader().is_some() {
                    _ = sim.drain(host).await;
                }
            }
            Event::PodDeletion => try_request(sim, delete(sim, "pod", POD)).await,
            Event::Growth => {
                self.gibibytes += 1;
                try_request(sim, grow(sim, self.gibibytes)).await;
            }
        }
    }
}

/// Sends a request if there is a leader. Under a fault it may fail, or take effect without a response.
async fn try_request(sim: &Sim, request: Request) {
    if sim.leader().is_some() {
        _ = sim.request(request).await;
    }
}

/// Ends every fault.
async fn recover(sim: &mut Sim) {
    for host in HOSTS {
        sim.heal(host);
        sim.start(host).await;
    }
}

#[test]
fn replicated_volume_loses_no_write_under_random_faults() {
    for_seeds(1..=6, async |sim, seed| {
        start_members(sim, &HOSTS, None).await;
        sim.join("w1", NodeRole::Worker).await;
        let placement = start_database(sim, &HOSTS).await;
        let pair = [placement.server, placement.other];
        let mut history = History { random: StdRng::seed_from_u64(seed), pair, gibibytes: 1 };
        for _ in 0..ROUNDS {
            for _ in 0..EVENTS_PER_ROUND {
                Box::pin(history.step(sim, seed)).await;
            }
            recover(sim).await;
            // Elections and requests that were cut short end in this time.
            sim.advance(Duration::from_secs(15)).await;
            for host in HOSTS {
                sim.request(uncordon(sim, host)).await.unwrap();
            }
            wait_until_healthy(sim).await;
        }
        assert_eq!(sim.violations(), Vec::<String>::new());
    });
}
