//! Nodes that do not hear each other: cut off both ways, one way, again and again, with one node between two that hear only it, or in a ring.
//!
//! The daemons stay on loopback, each with one UDP port by which it sends and receives. So a rule by both ports cuts exactly one direction
//! between two of them, the clients reach all three, and nothing else on the machine is touched; network namespaces would add nothing
//! but addresses.
//!
//! Members of etcd hear each other over TCP, and dial from any port; but each has a group of its own, by which the kernel knows what it
//! sends. What two say to each other goes over connections that one of them dialled, and stops after a few packets when nothing of the
//! dialler arrives any more. So they are cut off both ways, never one way.
//!
//! Invariant: the rules are in a table of this process's own, and go with the fault.

use std::{
    io::Write as _,
    process::{Command, Stdio},
    time::Duration,
};

use tokio::time::{Instant, sleep, sleep_until};

use super::Done;
use crate::{
    chaos::{
        cluster::World,
        schedule::{Round, Who, targets},
    },
    stores::{Failure, cluster::Cluster, etcd::GROUPS},
};

/// How nodes are cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// One is heard by nobody and hears nobody.
    Alone,
    /// The same, but it comes back and goes again all the time.
    Flap,
    /// One is heard by nobody.
    Mute,
    /// One hears nobody.
    Deaf,
    /// One is the only one whom the other two hear.
    Bridge,
    /// Each hears only one other, and is not heard by that one.
    Ring,
}

/// Rules that last as long as this.
struct Table(String);

impl Table {
    fn new(hook: &str, rules: &str) -> Result<Self, Failure> {
        let table = Self(format!("chaos_{}", std::process::id()));
        let chain = format!("type filter hook {hook} priority 0; policy accept\n{rules}");
        nft(&format!("table inet {} {{\nchain {hook} {{\n{chain}}}\n}}\n", table.0))?;
        Ok(table)
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        nft(&format!("delete table inet {}\n", self.0)).unwrap_or_default();
    }
}

fn nft(script: &str) -> Result<(), Failure> {
    let mut child = Command::new("nft").args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().ok_or("nft takes no input")?.write_all(script.as_bytes())?;
    let output = child.wait_with_output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("nft: {}", String::from_utf8_lossy(&output.stderr)).into()),
    }
}

pub(super) async fn strike(world: &mut World, round: &Round) -> Result<Done, Failure> {
    let leader = world.leader().await?;
    let who = if matches!(round.who, Who::Leader | Who::Two) { Who::Leader } else { Who::Follower };
    let node = targets(who, leader, round.choice).first().copied().unwrap_or(leader);
    let choice = ((round.choice >> 8) % 6) as usize;
    let (shape, hook, rules) = match &world.cluster {
        // What is dropped on its way in was sent as far as its sender can know.
        Cluster::Ours(cluster) => {
            let shape = [Shape::Alone, Shape::Flap, Shape::Mute, Shape::Deaf, Shape::Bridge, Shape::Ring][choice];
            (shape, "input", datagrams(shape, node, cluster.ports()))
        }
        // Only on its way out a packet is known to be its sender's.
        Cluster::Etcd(cluster) => {
            let shape = [Shape::Alone, Shape::Flap, Shape::Alone, Shape::Alone, Shape::Bridge, Shape::Bridge][choice];
            (shape, "output", segments(shape, node, cluster.peers()))
        }
    };
    sleep(round.phase).await;
    world.mark();
    let (until, beat) = (Instant::now() + round.lasts, Duration::from_millis(50 + (round.choice >> 16) % 450));
    while Instant::now() < until {
        let table = Table::new(hook, &rules)?;
        if shape == Shape::Flap {
            sleep(beat).await;
            drop(table);
            sleep(beat).await;
        } else {
            sleep_until(until).await;
        }
    }
    let back = world.back().await?;
    let is = if node == leader { " (leads)" } else { "" };
    Ok(Done { text: format!("{shape:?} n{node}{is} for {:.1} s", round.lasts.as_secs_f64()), back: Some(back) })
}

/// Who is not heard by whom.
fn cut(shape: Shape, node: usize) -> Vec<(usize, usize)> {
    let (one, other) = ((node + 1) % 3, (node + 2) % 3);
    match shape {
        Shape::Alone | Shape::Flap => vec![(node, one), (node, other), (one, node), (other, node)],
        Shape::Mute => vec![(node, one), (node, other)],
        Shape::Deaf => vec![(one, node), (other, node)],
        Shape::Bridge => vec![(one, other), (other, one)],
        Shape::Ring => vec![(one, node), (other, one), (node, other)],
    }
}

/// Between our daemons.
fn datagrams(shape: Shape, node: usize, ports: [u16; 3]) -> String {
    let rule = |(from, to): (usize, usize)| format!("udp sport {} udp dport {} drop\n", ports[from], ports[to]);
    cut(shape, node).into_iter().map(rule).collect()
}

/// Between members of etcd: what diallers send, and whatever is sent by one that is alone.
fn segments(shape: Shape, node: usize, ports: [u16; 3]) -> String {
    let rule = |(from, to): (usize, usize)| format!("meta skgid {} tcp dport {} drop\n", GROUPS[from], ports[to]);
    let mut rules: String = cut(shape, node).into_iter().map(rule).collect();
    if matches!(shape, Shape::Alone | Shape::Flap) {
        rules += &format!("meta skgid {} tcp sport {} drop\n", GROUPS[node], ports[node]);
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_is_cut_by_itself() {
        let rule = |from, to| format!("udp sport {from} udp dport {to} drop\n");
        assert_eq!(datagrams(Shape::Mute, 0, [7, 8, 9]), rule(7, 8) + &rule(7, 9));
        assert_eq!(datagrams(Shape::Deaf, 0, [7, 8, 9]), rule(8, 7) + &rule(9, 7));
        assert_eq!(datagrams(Shape::Bridge, 0, [7, 8, 9]), rule(8, 9) + &rule(9, 8));
        assert_eq!(datagrams(Shape::Ring, 0, [7, 8, 9]), rule(8, 7) + &rule(9, 8) + &rule(7, 9));
        assert_eq!(datagrams(Shape::Alone, 1, [7, 8, 9]).lines().count(), 4);
    }

    #[test]
    fn members_of_etcd_are_cut_off_by_who_dials() {
        let rule = |from: usize, to| format!("meta skgid {} tcp dport {to} drop\n", GROUPS[from]);
        assert_eq!(segments(Shape::Bridge, 0, [7, 8, 9]), rule(1, 9) + &rule(2, 8));
        let alone = segments(Shape::Alone, 1, [7, 8, 9]);
        assert!(alone.starts_with(&(rule(1, 9) + &rule(1, 7) + &rule(2, 8) + &rule(0, 8))), "{alone}");
        assert!(alone.ends_with(&format!("meta skgid {} tcp sport 8 drop\n", GROUPS[1])), "{alone}");
    }
}
