//! Sets how many replicas there are to be by what the pods use.
//!
//! While there are autoscalers, the leader measures every 15 seconds what containers use, and notes what each autoscaler would make of it
//! ([`Recommendations`]). Deciding is apart from that: the newest recommendation is held against those before it, the pace that the
//! autoscaler allows, and its bounds. Source: kubernetes `pkg/controller/podautoscaler`.
//!
//! Invariant: a recommendation counts only while the target has the number of replicas that it was made for, so that none is followed
//! twice; and what a new leader does not know yet takes no pod away.

use std::collections::BTreeSet;

use quorate_objects::{
    kinds::HORIZONTALPODAUTOSCALERS,
    object::Object,
    snapshot::{self, Stored},
};
use quorate_proto::kv::txn::Txn;

pub use self::recommendation::Recommendations;
use self::{
    recommendation::Recommendation,
    spec::Wanted,
    status::{Able, Active},
};
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{number, set_spec, update},
        event::{self, Event},
        pod::is_terminating,
    },
};

mod behavior;
mod recommendation;
mod replica_calculator;
mod spec;
mod status;

/// Scales what autoscalers are for.
pub(crate) fn scale(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let (mut decision, mut scaled) = (Decision::default(), BTreeSet::new());
    for autoscaler in snapshot.objects.list(&HORIZONTALPODAUTOSCALERS) {
        if is_terminating(&autoscaler.object) {
            continue;
        }
        match Wanted::of(&autoscaler.object) {
            Ok(wanted) => {
                if scaled.insert((autoscaler.object.namespace(), wanted.kind.plural, wanted.name.clone())) {
                    step(snapshot, moment, autoscaler, &wanted, &mut decision);
                } else {
                    decision.explain(&autoscaler.key, "another autoscaler scales the same: delete one of them");
                }
            }
            Err(reason) => decision.explain(&autoscaler.key, reason),
        }
    }
    decision
}

/// What an autoscaler scales.
fn target<'a>(objects: &'a snapshot::Snapshot, autoscaler: &Stored, wanted: &Wanted) -> Option<&'a Stored> {
    let found = objects.find(wanted.kind, autoscaler.object.namespace(), &wanted.name)?;
    // A deployment sizes its sets itself, and would undo it.
    let is_sized = |target: &Object| target.controller().is_some_and(|owner| owner.kind == "Deployment");
    Some(found.as_ref()).filter(|target| !is_terminating(&target.object) && !is_sized(&target.object))
}

/// How many replicas an object is to have.
fn replicas(target: &Stored) -> i64 {
    number(&target.object, &["spec", "replicas"]).unwrap_or(1)
}

fn step(snapshot: &Snapshot<'_>, moment: &Moment<'_>, autoscaler: &Stored, wanted: &Wanted, decision: &mut Decision) {
    let mut changed = autoscaler.object.clone();
    let Some(target) = target(snapshot.objects, autoscaler, wanted) else {
        let missing = format!("there is no {} `{}` to scale", wanted.kind.singular, wanted.name);
        status::able(&mut changed, &Able::NoTarget(&missing), moment.wall);
        decision.explain(&autoscaler.key, missing);
        decision.propose(update(Txn::new(), autoscaler, &changed));
        return;
    };
    let now = replicas(target);
    let recommendations = snapshot.recommended.of(&autoscaler.key);
    let newest = recommendations.last().filter(|newest| newest.replicas == now);
    let (desired, why) = match newest {
        _ if now == 0 => {
            status::able(&mut changed, &Able::Target, moment.wall);
            status::active(&mut changed, &Active::Disabled, moment.wall);
            (now, String::new())
        }
        _ if now > wanted.most => (wanted.most, "Current number of replicas above Spec.MaxReplicas".to_owned()),
        _ if now < wanted.least => (wanted.least, "Current number of replicas below Spec.MinReplicas".to_owned()),
        Some(newest) => follow(newest, recommendations, wanted, moment, &mut changed),
        None => {
            // What was said last holds until the pods were measured again.
            if changed.condition("AbleToScale").is_none() {
                status::able(&mut changed, &Able::Target, moment.wall);
            }
            (now, String::new())
        }
    };
    if let Some(Err(reason)) = newest.map(|newest| &newest.outcome) {
        decision.explain(&autoscaler.key, reason.clone());
    }
    let mut txn = Txn::new();
    if desired != now {
        let mut scaled = target.object.clone();
        set_spec(&mut scaled, "replicas", desired);
        txn = update(txn, target, &scaled);
        status::able(&mut changed, &Able::Scaled(desired), moment.wall);
        status::scaled(&mut changed, moment.wall);
        let message = format!("New size: {desired}; reason: {why}");
        let event = Event {
            kind: "Normal",
            reason: "SuccessfulRescale",
            message: &message,
            component: "horizontal-pod-autoscaler",
        };
        txn = event::tell(txn, &autoscaler.object, event, moment);
    }
    status::count(&mut changed, desired);
    decision.propose(update(txn, autoscaler, &changed));
}

/// What a recommendation leads to, and why.
fn follow(
    newest: &Recommendation,
    recommendations: &[Recommendation],
    wanted: &Wanted,
    moment: &Moment<'_>,
    changed: &mut Object,
) -> (i64, String) {
    status::measured(changed, &wanted.metrics, &newest.measured);
    let proposal = match &newest.outcome {
        Ok(proposal) => proposal,
        Err(reason) => {
            status::able(changed, &Able::Target, moment.wall);
            status::active(changed, &Active::Unknown(reason), moment.wall);
            return (newest.replicas, String::new());
        }
    };
    status::active(changed, &Active::By(&proposal.metric), moment.wall);
    let stable = behavior::stable(newest.replicas, proposal.replicas, recommendations, wanted, moment.now);
    let able = match stable == proposal.replicas {
        true => Able::Ready,
        false if proposal.replicas >= newest.replicas => Able::HeldDown,
        false => Able::HeldUp,
    };
    status::able(changed, &able, moment.wall);
    let (desired, limited) = behavior::limited(newest.replicas, stable, recommendations, wanted, moment.now);
    status::limited(changed, limited, moment.wall);
    let why = if desired > newest.replicas {
        format!("{} above target", proposal.metric)
    } else {
        "All metrics below target".to_owned()
    };
    (desired, why)
}

#[cfg(test)]
mod tests;
