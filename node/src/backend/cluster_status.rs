//! The cluster at a glance, put together from what this node knows and what the leader does.
//!
//! Invariant: what only the leader knows is never guessed: without it, it is missing and the overview says why.

use std::time::Duration;

use quorate_apiserver::pipeline::node_leave;
use quorate_objects::{
    kinds::{NODES, PODS},
    pod::node_name,
    snapshot::Snapshot,
    workload::disruption_budget,
};
use quorate_proto::{
    codec::cap,
    error::chain,
    ids::NodeId,
    kv::txn::Txn,
    rpc::{
        Answer, Request,
        cluster_status::{Elections, Overview, OverviewMember, Role, Standing},
    },
};
use quorate_raft::{
    Room, Status, Timing,
    membership::{Health, Plan, Tolerance, View},
};

use crate::{
    leader::voters,
    membership::registration,
    peer::{self, LinkError, Links, Opening},
};

/// How long the leader may take to answer.
const LEADER: Duration = Duration::from_secs(2);

/// What a node knows by itself.
#[must_use]
pub(crate) fn of(
    status: &Status,
    snapshot: &Snapshot,
    cluster: quorate_proto::ids::ClusterId,
    (name, standing): (&str, Standing),
    simulated: bool,
) -> Overview {
    let mut members: Vec<_> = status.members.iter().map(|member| described(member, status.leader, snapshot)).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Overview {
        cluster,
        answered: name.to_owned(),
        standing,
        leader: status.leader.map(|leader| name_of(snapshot, leader)),
        term: status.term,
        revision: snapshot.revision(),
        simulated,
        members,
        tolerates: None,
        tolerance: None,
        next: None,
        waits: Vec::new(),
        alarms: full(name, status.room).into_iter().collect(),
        elections: None,
        problem: None,
    }
}

/// What is to be said of a node's disk, if it has too little room.
fn full(name: &str, room: Room) -> Option<String> {
    let (free, then) = match room {
        Room::Enough => return None,
        Room::Low { free } => (free, "while it leads, or is needed for a majority, nothing new is written"),
        Room::None { free } => (free, "it takes only what frees room"),
    };
    Some(format!("the disk of {name} has {} MiB left: {then}", free >> 20))
}

/// What is to be said of clocks that are so far apart that nodes refuse each other: by how many seconds those of others are ahead of this one's.
pub(crate) fn apart(own: &str, clocks: &[(NodeId, i64)], snapshot: &Snapshot) -> Vec<String> {
    let told = clocks.iter().map(|(node, ahead)| {
        let peer = name_of(snapshot, *node);
        let (behind, other) = if *ahead < 0 { (peer.as_str(), own) } else { (own, peer.as_str()) };
        let apart = span(ahead.unsigned_abs());
        format!("the clock of {behind} is {apart} or more behind that of {other}, so one refuses the other: set the one that is wrong")
    });
    told.collect()
}

/// A time in the largest unit of which there is a whole one.
fn span(seconds: u64) -> String {
    let (count, unit) = match seconds {
        0..3_600 => (seconds / 60, "minute"),
        3_600..86_400 => (seconds / 3_600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// How fast elections are here.
#[must_use]
pub(crate) fn elections(timing: Timing) -> Elections {
    let Timing { heartbeat, election_min, election_max } = timing;
    Elections { heartbeat: millis(heartbeat), shortest: millis(election_min), longest: millis(election_max) }
}

/// Adds what the leader knows.
pub(crate) fn add_plan(overview: &mut Overview, view: &View, plan: &Plan, snapshot: &Snapshot) {
    let name = |node| name_of(snapshot, node);
    for member in &mut overview.members {
        let health =
            if member.id == view.leader { Some(leaders_own(view)) } else { view.health.get(&member.id).copied() };
        let Some(health) = health else { continue };
        member.lag = Some(health.lag);
        member.heard_millis = Some(millis(health.silent_for));
        member.disk_millis = health.delay.map(millis);
        overview.alarms.extend(full(&member.name, health.room).filter(|_| member.id != view.leader));
    }
    let tolerance = Tolerance::of(view);
    overview.tolerates = tolerance.voters;
    overview.tolerance = Some(tolerance.tell(name));
    overview.next = plan.step.as_ref().map(|(step, reasons)| {
        let reasons: Vec<_> = reasons.iter().map(|reason| reason.tell(name)).collect();
        format!("{}: {}", step.tell(name), reasons.join("; "))
    });
    overview.waits = plan.waits.iter().map(|reason| reason.tell(name)).collect();
    for node in snapshot.list(&NODES).filter(|node| node_leave::is_leaving(&node.object)) {
        let (name, pods) = (node.object.name(), voters::waits_for(snapshot, node.object.name()));
        overview.waits.push(match pods {
            0 => format!("{name} leaves when its vote is taken"),
            1 => format!("{name} leaves when its last pod has ended{}", forbids(snapshot, name)),
            pods => format!("{name} leaves when its {pods} pods have ended{}", forbids(snapshot, name)),
        });
    }
}

/// What keeps a pod of a node that leaves from being evicted, if something does.
fn forbids(snapshot: &Snapshot, node: &str) -> String {
    let pods = snapshot.list(&PODS).map(|pod| &pod.object);
    let mut bound = pods.filter(|pod| node_name(pod) == Some(node));
    let forbidden = bound.find_map(|pod| disruption_budget::take(Txn::new(), pod, snapshot).err());
    forbidden.map(|forbidden| format!("; {forbidden}")).unwrap_or_default()
}

/// Asks the leader, and takes over what only it knows.
///
/// # Errors
/// If it does not answer in time, or not with an overview.
pub(crate) async fn ask(overview: &mut Overview, leader: NodeId, links: &dyn Links) -> Result<(), String> {
    let question = Request::Overview { forwarded: true };
    let exchange = peer::ask(links, leader, Opening::Ask, &question, cap::API);
    let answer = tokio::time::timeout(LEADER, exchange).await;
    let answer = answer.map_err(|_| format!("it did not answer within {} s", LEADER.as_secs()))?;
    let document = match answer.map_err(|error: LinkError| chain(&error))? {
        Answer::Overview(document) => document,
        Answer::Refused(refusal) => return Err(refusal.because),
        _ => return Err("it answered something else".to_owned()),
    };
    let told: Overview = serde_json::from_slice(&document.0).map_err(|error| error.to_string())?;
    if let Some(problem) = told.problem {
        return Err(problem);
    }
    overview.members = told.members;
    (overview.tolerates, overview.tolerance) = (told.tolerates, told.tolerance);
    (overview.next, overview.waits) = (told.next, told.waits);
    add_alarms(&mut overview.alarms, told.alarms);
    Ok(())
}

/// Adds the leader's alarms: it has also heard of this node's disk, which is told of once.
fn add_alarms(own: &mut Vec<String>, told: Vec<String>) {
    let disk = |alarm: &str| alarm.split(" has ").next().map(str::to_owned);
    let known: Vec<_> = own.iter().map(|alarm| disk(alarm)).collect();
    own.extend(told.into_iter().filter(|alarm| !known.contains(&disk(alarm))));
}

fn leaders_own(view: &View) -> Health {
    Health { healthy_for: Some(Duration::ZERO), delay: view.delay, room: view.room, ..Health::default() }
}

fn described(member: &quorate_raft::Member, leader: Option<NodeId>, snapshot: &Snapshot) -> OverviewMember {
    let stored = snapshot.list(&NODES).find(|stored| registration::node_id(&stored.object) == Some(member.id));
    let node = stored.map(|stored| &stored.object);
    let text = |path: &[&str]| node.and_then(|node| node.text(path)).map(str::to_owned);
    OverviewMember {
        name: node.map_or_else(|| member.id.to_string(), |node| node.name().to_owned()),
        id: member.id,
        role: match member.voter {
            _ if leader == Some(member.id) => Role::Leader,
            true => Role::Voter,
            false => Role::Learner,
        },
        ready: node.and_then(|node| node.condition("Ready")?.get("status")?.as_str().map(str::to_owned)),
        leaving: node.is_some_and(node_leave::is_leaving),
        lag: None,
        heard_millis: None,
        disk_millis: None,
        zone: node.and_then(|node| node.label(voters::ZONE)).map(str::to_owned),
        version: text(&["status", "nodeInfo", "kubeletVersion"]),
    }
}

fn name_of(snapshot: &Snapshot, node: NodeId) -> String {
    registration::name_of(snapshot, node).unwrap_or_else(|| node.to_string())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_clocks_that_are_far_apart_the_one_that_is_behind_is_named() {
        let peer = NodeId(3);
        let said = |ahead| apart("n1", &[(peer, ahead)], &Snapshot::default()).concat();
        assert!(
            said(-35 * 86_400 - 7).starts_with(&format!("the clock of {peer} is 35 days or more behind that of n1,"))
        );
        assert!(said(3_600).starts_with(&format!("the clock of n1 is 1 hour or more behind that of {peer},")));
    }

    #[test]
    fn a_disk_that_is_full_is_told_of_once_though_the_leader_has_heard_of_it() {
        let full = |name, mebibytes: u64| full(name, Room::Low { free: mebibytes << 20 }).unwrap();
        let mut alarms = vec![full("n1", 40)];
        add_alarms(&mut alarms, vec![full("n1", 41), full("n2", 50)]);
        assert_eq!(alarms, [full("n1", 40), full("n2", 50)]);
    }
}
