//! Who is silent, and whether it is we who are cut off.
//!
//! A leader has the voters' majority, but voters are few and nodes may be many: a leader behind a broken switch can keep its quorum in
//! the same rack and lose everyone else. So if more than half of the nodes that were well fail within one window of silence, nothing is
//! tainted and nothing is evicted until enough of them return or are deleted: nodes and pods only say why. What that means:
//!
//! - 2 nodes: one lost is not more than half. The leader's single vote is the whole quorum, nobody else can act, and failing over is what
//!   a second machine is for: its pods are replaced. If it was merely cut off, its copies run on until it returns, as in Kubernetes.
//! - 3 nodes: one lost is replaced. With two lost there is no quorum among three voters, and nothing is decided at all.
//! - 5 nodes, 3 of them voters: two lost are replaced; three lost at once are held. Nodes lost long before do not count as well.
//!
//! Heartbeats arrive spread over a second, so a node counts as failing from half the window on: otherwise those that vanished together
//! would be judged one by one. They return one by one, too: a node counts as well again once it has been heard for a window, or the first that
//! is back would have the others given up that follow it.
//!
//! A new leader has heard nobody, and counts from its own first moment. Only the last leader had to speak to it before that: it answered. So its
//! silence counts from its last answer, but at most half a window of it: then it has time left to be heard, and those that vanished with it
//! count as failing when it is judged.
//!
//! Invariant: instants are compared only with instants of this same machine; wall time only tells how old a node is, which was not silent for longer.
//! One whose age is yet to come is old, if it has ever told of itself: after a power cut, the leader's clock may not be set yet.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::clock::Instant;

use crate::{
    decision::{Moment, Snapshot},
    object::{
        edit::{of_condition, time},
        taint,
    },
};

/// What the leader hears.
#[derive(Debug)]
pub(crate) struct Silence<'a> {
    silent_for: BTreeMap<&'a str, Duration>,
    /// Who was heard again lately, and how long until that counts.
    returning: BTreeMap<&'a str, Duration>,
    unknown_after: Duration,
    /// Why nothing is evicted now, if most nodes failed at once.
    pub(crate) cut_off: Option<String>,
}

impl<'a> Silence<'a> {
    /// Listens to all nodes.
    pub(crate) fn listen(snapshot: &Snapshot<'a>, moment: &Moment<'_>) -> Self {
        let unknown_after = snapshot.settings.unknown_after;
        let mut silence =
            Self { silent_for: BTreeMap::new(), returning: BTreeMap::new(), unknown_after, cut_off: None };
        let (mut failing, mut well) = (0_usize, 0_usize);
        for stored in snapshot.objects.list(&NODES) {
            let node = &stored.object;
            silence.silent_for.insert(node.name(), silent_for(snapshot, moment, node));
            // Who is heard soon after this node began to lead was silent to it alone: it had spoken to the last leader.
            let was_missed = |at: &&Instant| at.since(snapshot.leading_since) * 2 >= unknown_after;
            let returned = snapshot.returned.get(node.name()).filter(was_missed);
            let returned = returned.map(|at| unknown_after.saturating_sub(moment.now.since(*at)));
            if let Some(left) = returned.filter(|left| !left.is_zero()) {
                silence.returning.insert(node.name(), left);
            }
            let Some(ready) = of_condition(node, "Ready", "status") else { continue };
            let silent = silence.of(node.name()) * 2 >= unknown_after;
            let fails = silent || silence.returns_in(node.name()).is_some() || ready == "False";
            match (fails, taint::ends_pods_of_failed_node(node)) {
                (true, true) => {} // lost before, and dealt with
                (true, false) => failing += 1,
                (false, _) => well += 1,
            }
        }
        if failing > well {
            silence.cut_off = Some(format!(
                "{failing} of {} nodes fell silent or failed at once: the leader may be the one cut off, so nothing is evicted",
                failing + well
            ));
        }
        silence
    }

    /// How long a node has been silent.
    pub(crate) fn of(&self, node: &str) -> Duration {
        self.silent_for.get(node).copied().unwrap_or_default()
    }

    /// How long until a node that is heard again counts as well, if it does not yet.
    pub(crate) fn returns_in(&self, node: &str) -> Option<Duration> {
        self.returning.get(node).copied()
    }

    /// Whether a node has been silent too long.
    pub(crate) fn is_silent(&self, node: &str) -> bool {
        self.of(node) >= self.unknown_after
    }

    /// What is said of a node that has been silent too long. The same however long it lasts: it is stored.
    pub(crate) fn say(&self, node: &str) -> String {
        format!("{node} not heard for {}s", self.unknown_after.as_secs())
    }
}

/// From when on the silence of a node counts at the earliest.
fn counted_from(snapshot: &Snapshot<'_>, node: &str) -> Instant {
    let (since, window) = (snapshot.leading_since, snapshot.settings.unknown_after);
    match snapshot.led_before {
        // If its last answer is older, this node may have been the one that was away.
        Some((leader, answered)) if leader == node && since.since(answered) < window => {
            answered.max(since - window / 2)
        }
        _ => since,
    }
}

fn silent_for(snapshot: &Snapshot<'_>, moment: &Moment<'_>, node: &Object) -> Duration {
    let heard = snapshot.heard.get(node.name()).copied();
    let since = heard.unwrap_or_default().max(counted_from(snapshot, node.name()));
    let silence = moment.now.since(since);
    let Some(created) = time(node, &["metadata", "creationTimestamp"]) else { return silence };
    match Duration::try_from(moment.wall.duration_since(created)) {
        // If it joined a moment ago it had no time to speak yet, whoever had its name before.
        Ok(age) => silence.min(age),
        // Our clock is behind, and what has lived since is not new.
        Err(_) if heard.is_some() || node.at(&["status", "nodeInfo"]).is_some() => silence,
        Err(_) => Duration::ZERO,
    }
}
