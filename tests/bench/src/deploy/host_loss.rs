//! A host that is lost with everything on it, and its replicas, which run elsewhere after a while.
//!
//! Invariant: the lost host has all the replicas there are, so both sides have the same to replace, and nothing else to do.

use std::time::Duration;

use quorate_bench::measure::{
    machine,
    report::{Limit, Pairs, Report},
    turns,
};
use quorate_tests::{e2e::cluster::HOSTS, progress::tell, stores::Failure};
use tokio::time::sleep;

use crate::{
    events::{Events, now},
    hosts::Hosts,
    orchestrator::Side,
};

/// What the lost host has.
const REPLICAS: usize = 9;

/// How long they have run when it is lost; a little longer each time, so that heartbeats are not always as old.
const BEFORE: Duration = Duration::from_secs(5);
const LATER: Duration = Duration::from_millis(700);

/// Which host is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    Follower,
    Leader,
}

pub(crate) async fn compare(hosts: &Hosts, pairs: u32, lost: Lost, report: &mut Report) -> Result<(), Failure> {
    let mut times = Pairs::default();
    for pair in 0..pairs {
        let mut took = [f64::NAN; 2];
        for side in turns(pair) {
            let begun = Side::begin(side, hosts).await?;
            took[side] = lose(&begun, hosts, lost, BEFORE + LATER * pair).await?.as_secs_f64();
            tell(&format!("   {}  {:.1} s, load {:.1}", begun.name(), took[side], machine::load()));
            hosts.mend().await?;
            begun.end(hosts).await?;
        }
        times.push(took[0], took[1]);
    }
    let (part, limit) = match lost {
        Lost::Follower => ("a host is lost that does not lead", 0.35),
        Lost::Leader => ("the host is lost that leads", 0.15),
    };
    report.add(part, "its 9 replicas run elsewhere, s", &times, Limit::AtMost(limit));
    Ok(())
}

/// How long it takes until the replicas of a lost host run on the others.
async fn lose(side: &Side<'_>, hosts: &Hosts, lost: Lost, before: Duration) -> Result<Duration, Failure> {
    let leader = side.leader().await?;
    let follower = HOSTS.into_iter().rev().find(|host| *host != leader).ok_or("there is one host only")?;
    let victim = if lost == Lost::Leader { leader } else { follower };
    let others: Vec<_> = HOSTS.into_iter().filter(|host| *host != victim).collect();

    side.admit(&[victim]).await?;
    let mut events = Events::of(&[victim]).await?;
    side.run("web", REPLICAS).await?;
    events.until_run("web", REPLICAS).await?;
    drop(events);
    side.admit(&HOSTS).await?;
    sleep(before).await;

    let mut events = Events::of(&others).await?;
    let killed = now();
    hosts.kill(victim).await?;
    Ok(events.until_run("web", REPLICAS).await?.saturating_sub(killed))
}
