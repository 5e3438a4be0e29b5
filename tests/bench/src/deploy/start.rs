//! Replicas that are asked for, until they run: many at once, and one at a time.
//!
//! Invariant: the time begins with the request, on a connection that is there, and ends with what the engines tell.

use std::time::Duration;

use quorate_bench::measure::{
    machine,
    report::{Limit, Pairs, Report},
    turns,
};
use quorate_tests::{e2e::cluster::HOSTS, progress::tell, stores::Failure};
use tokio::time::sleep;

use crate::{
    cost::{self, Step},
    events::{Events, Moment, now},
    hosts::Hosts,
    idle,
    orchestrator::Side,
    plan::Plan,
};

/// Between two replicas that are started alone.
const PAUSE: Duration = Duration::from_millis(500);

/// Many replicas, and what both sides take of the memory while these run.
pub(crate) async fn many(hosts: &Hosts, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    let [mut times, mut cpu, mut memory] = std::array::from_fn(|_| Pairs::default());
    for pair in 0..plan.pairs {
        let mut found = [[f64::NAN; 2]; 3];
        for side in turns(pair) {
            hosts.renew().await?;
            let begun = Side::begin(side, hosts).await?;
            let (busy, mut events) = (hosts.busy().await?, Events::of(&HOSTS).await?);
            let asked = now();
            begun.run("web", plan.replicas).await?;
            let took = events.until_run("web", plan.replicas).await?.saturating_sub(asked);
            let (used, foreign) = hosts.used(&busy).await?;
            sleep(plan.idle).await;
            let memories = idle::memory(hosts).await?;
            let each = used.as_secs_f64() * 1e3 / plan.replicas as f64;
            tell(&format!(
                "   {}  {} replicas {:.1} s, {each:.0} ms of CPU each, daemon {:.0} MiB, engine {:.0} MiB, \
                 others used {:.0} %, load {:.1}",
                begun.name(),
                plan.replicas,
                took.as_secs_f64(),
                memories.daemon,
                memories.engine,
                foreign * 100.0,
                machine::load(),
            ));
            begun.end(hosts).await?;
            let orchestrator = if side == 0 { memories.daemon } else { memories.engine };
            for (values, value) in found.iter_mut().zip([took.as_secs_f64(), each, orchestrator]) {
                values[side] = value;
            }
        }
        for (all, [ours, swarm]) in [&mut times, &mut cpu, &mut memory].into_iter().zip(found) {
            all.push(ours, swarm);
        }
    }
    let part = format!("{} replicas", plan.replicas);
    report.add(&part, "asked for → all run, s", &times, Limit::AtMost(0.65));
    report.add(&part, "CPU of all hosts, ms each", &cpu, Limit::None);
    report.add(&part, "memory: daemon, dockerd, MiB", &memory, Limit::AtMost(0.4));
    Ok(())
}

/// One replica after the other, each asked for when the one before runs.
pub(crate) async fn one(hosts: &Hosts, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    let [mut whole, mut rest] = [Pairs::default(), Pairs::default()];
    hosts.log_requests(true).await?;
    for pair in 0..plan.pairs {
        let mut took = [f64::NAN; 2];
        for side in turns(pair) {
            let begun = Side::begin(side, hosts).await?;
            let (mut times, mut ours) = (Vec::new(), Vec::new());
            for number in 0..plan.ones {
                sleep(PAUSE).await;
                let (name, mut events) = (format!("one{number}"), Events::of(&HOSTS).await?);
                let asked = now();
                begun.run(&name, 1).await?;
                let run = events.until_run(&name, 1).await?;
                times.push(run.saturating_sub(asked));
                if matches!(begun, Side::Ours(_)) {
                    let steps = cost::steps(&name, &events.seen, &hosts.logged()?);
                    tell(&format!("   ours   {}", told(asked, &steps)));
                    ours.push(run.saturating_sub(asked).saturating_sub(cost::together(&steps)));
                }
            }
            took[side] = median(times);
            tell(&format!("   {}  one replica {:.0} ms, load {:.1}", begun.name(), took[side], machine::load()));
            if !ours.is_empty() {
                rest.push(median(ours), f64::NAN);
            }
            begun.end(hosts).await?;
        }
        whole.push(took[0], took[1]);
    }
    hosts.log_requests(false).await?;
    report.add("one replica", "asked for → it runs, ms", &whole, Limit::None);
    report.add("one replica", "less what the engine took, ms", &rest, Limit::OursAtMost(60.0));
    Ok(())
}

/// Where the time went: `12 ms, holder made 20 ms, 2 ms, holder started 300 ms …`.
fn told(asked: Moment, steps: &[Step]) -> String {
    let mut until = asked;
    let told = steps.iter().map(|step| {
        let (before, took) = (step.asked.saturating_sub(until), step.done.saturating_sub(step.asked));
        until = step.done;
        format!("{} ms, {} {} ms", before.as_millis(), step.what, took.as_millis())
    });
    told.collect::<Vec<_>>().join(", ")
}

/// In milliseconds.
fn median(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
