//! `quorate cluster recover`: going on alone, when the quorum is lost for good.
//!
//! Invariant: recovering shows everything a person needs to decide, and changes nothing before that person has said yes, nor if another member
//! can be reached that shows that the quorum lives.

use std::{collections::BTreeSet, io};

use quorate_node::recovery::quorum_loss::{self, Position, Summary, Survey};
use quorate_proto::{
    error::{Reason, Refusal},
    ids::NodeId,
};

use crate::{
    args::{Cut, Recover},
    error::Failure,
    output::{Aligned, Console},
};

/// What is refused.
const NOT_RECOVERED: &str = "the cluster was not recovered";

pub(crate) async fn recover(arguments: &Recover, console: &mut Console<'_>) -> Result<(), Failure> {
    let Recover { data_dir, cut, compare, yes } = arguments;
    let cut = match cut {
        Cut::Last => quorum_loss::Cut::Last,
        Cut::Applied => quorum_loss::Cut::Applied,
    };
    if *yes {
        quorum_loss::ask_others(data_dir).await?;
    }
    let survey = quorum_loss::survey(data_dir)?;
    show(&survey, console)?;
    let own = survey.summary();
    let best = best(&own, compare)?;
    if !compare.is_empty() {
        tell(&survey, &own, compare, &best, console)?;
    }
    if !yes {
        explain(&survey, cut, console)?;
        return Ok(());
    }
    if best.last > own.last {
        let because = format!("{} has more: {}", best.name, place(best.last));
        return Err(Refusal::new(Reason::Conflict, NOT_RECOVERED, because)
            .hint("go on with that one; if it is lost, leave its line out")
            .into());
    }
    let after = quorum_loss::recover(data_dir, cut)?;
    done(&after, console)?;
    Ok(())
}

/// Who of the survivors has the most; this one, if no other has more.
fn best(own: &Summary, others: &[Summary]) -> Result<Summary, Failure> {
    if let Some(stranger) = others.iter().find(|other| !other.is_of_the_same(own)) {
        let because = format!("{} is of another cluster, or of another epoch of it", stranger.name);
        return Err(Refusal::new(Reason::Invalid, NOT_RECOVERED, because)
            .hint("leave its line out: what it has is no part of this cluster's log")
            .into());
    }
    // Of several that are equal, the last one is returned.
    Ok(others.iter().chain([own]).max_by_key(|survivor| survivor.last).unwrap_or(own).clone())
}

/// Which survivors were compared, and what follows.
fn tell(
    survey: &Survey,
    own: &Summary,
    others: &[Summary],
    best: &Summary,
    console: &mut Console<'_>,
) -> io::Result<()> {
    writeln!(console.out)?;
    let mut rows = vec![vec!["SURVIVOR".to_owned(), "LAST ENTRY".to_owned()]];
    rows.extend([own].into_iter().chain(others).map(|survivor| vec![survivor.name.clone(), place(survivor.last)]));
    Aligned::default().print(&rows, console.out)?;
    let err = &mut *console.err;
    writeln!(err)?;
    match best.last > own.last {
        true => writeln!(err, "{} has the most: go on with that one, not with this.", best.name)?,
        false => writeln!(err, "None has more than this one: {}.", own.name)?,
    }
    let compared = |name: &String| [own].into_iter().chain(others).any(|survivor| survivor.name == *name);
    let voters = survey.survivor.voters.iter().map(|node| known(survey, *node));
    let missing: BTreeSet<_> = voters.filter(|name| !compared(name)).collect();
    if !missing.is_empty() {
        let missing = missing.into_iter().collect::<Vec<_>>().join(", ");
        writeln!(err, "Not compared: {missing}. Whoever of them is left may have more.")?;
    }
    Ok(())
}

/// What this survivor has.
fn show(survey: &Survey, console: &mut Console<'_>) -> io::Result<()> {
    let Survey { cluster, node, name, epoch, survivor, .. } = survey;
    let out = &mut *console.out;
    let vote = survivor.voted_for.map_or_else(|| "none".to_owned(), |node| format!("for {}", known(survey, node)));
    writeln!(out, "Cluster:      {cluster}")?;
    writeln!(out, "Node:         {name} ({node})")?;
    writeln!(out, "Epoch:        {epoch}")?;
    writeln!(out, "Term:         {}, voted {vote}", survivor.term)?;
    writeln!(out, "Last entry:   {}", place(survivor.last))?;
    writeln!(out, "Committed:    {}, as far as it knows", place(survivor.committed))?;
    writeln!(out, "Applied:      {}", place(survivor.applied))?;
    writeln!(out, "Revision:     {}", survivor.revision)?;
    writeln!(out, "Voters:       {}", names(survey, &survivor.voters))?;
    writeln!(out, "Members:      {}", names(survey, &survivor.members))?;
    writeln!(out, "To compare:   {}", survey.summary())
}

/// What it would mean to go on with it.
fn explain(survey: &Survey, cut: quorum_loss::Cut, console: &mut Console<'_>) -> io::Result<()> {
    let (survivor, err) = (&survey.survivor, &mut *console.err);
    let tail = entries(survivor.last).saturating_sub(entries(survivor.applied));
    let others = survivor.members.len().saturating_sub(1);
    writeln!(err)?;
    writeln!(
        err,
        "Nothing was changed. This is for a quorum that is lost for good: {} of {} voters must never come back.",
        survivor.voters.len() / 2 + 1,
        survivor.voters.len()
    )?;
    writeln!(
        err,
        "Run the same on every machine that is left, with --compare and the `To compare` line of each before: it says which has the most."
    )?;
    writeln!(err, "What only the others had is lost: anything behind entry {}.", place(survivor.last))?;
    match cut {
        quorum_loss::Cut::Last => writeln!(
            err,
            "All of the log is kept: {tail} entries behind the state would be done, although perhaps nobody was told that they are (--cut applied drops them)."
        )?,
        quorum_loss::Cut::Applied => writeln!(
            err,
            "Only the state is kept: {tail} entries behind it would be dropped, although perhaps somebody was told that they are done (--cut last keeps them)."
        )?,
    }
    writeln!(
        err,
        "With --yes, this node alone is the cluster, in epoch {}. The other {others} stop for good, with their pods, when they hear of it;",
        survey.epoch.number + 1
    )?;
    writeln!(err, "each joins again as a new node: `quorate token create` here, `quorate join TOKEN --fresh` there.")
}

fn done(after: &Survey, console: &mut Console<'_>) -> io::Result<()> {
    writeln!(
        console.out,
        "\nnode/{} is the cluster now: epoch {}, revision {}",
        after.name, after.epoch.number, after.survivor.revision
    )?;
    writeln!(
        console.err,
        "Start it with `quorate up`, as before; `quorate token create` then lets the others join as new nodes: `quorate join TOKEN --fresh`"
    )
}

/// `term 3, number 120`.
fn place(position: Option<Position>) -> String {
    position.map_or_else(|| "none".to_owned(), |at| format!("term {}, number {}", at.term, at.index))
}

/// How many entries there are up to a place.
fn entries(position: Option<Position>) -> u64 {
    position.map_or(0, |at| at.index + 1)
}

fn known(survey: &Survey, node: NodeId) -> String {
    survey.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
}

fn names(survey: &Survey, nodes: &BTreeSet<NodeId>) -> String {
    let names: BTreeSet<_> = nodes.iter().map(|node| known(survey, *node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_proto::{ids::ClusterId, kv::txn::Revision, rpc::handshake::Epoch};

    use super::*;

    fn survey() -> Survey {
        let nodes: Vec<_> = (1..=3_u64).map(NodeId::from).collect();
        let at = |index| Some(Position { term: 3, index });
        Survey {
            cluster: ClusterId::from(7),
            node: nodes[1],
            name: "n2".to_owned(),
            epoch: Epoch::default(),
            survivor: quorum_loss::Survivor {
                term: 4,
                voted_for: Some(nodes[0]),
                last: at(120),
                committed: at(118),
                applied: at(117),
                revision: Revision(96),
                hash: 0,
                voters: nodes.iter().copied().collect(),
                members: nodes.iter().copied().collect(),
            },
            names: BTreeMap::from([(nodes[0], "n1".to_owned()), (nodes[1], "n2".to_owned())]),
        }
    }

    #[test]
    fn the_survivor_with_the_greatest_last_entry_is_named_and_none_goes_on_that_has_less() {
        let mut survey = survey();
        survey.names.insert(NodeId::from(3), "n3".to_owned());
        let own = survey.summary();
        let other = |name, term, index| {
            Summary::new(name, Some(Position { term, index }), survey.cluster, survey.epoch).to_string()
        };
        let told = |lines: &[String]| {
            let others: Vec<Summary> = lines.iter().map(|line| line.parse().unwrap()).collect();
            let (mut out, mut err) = (Vec::new(), Vec::new());
            let best = best(&own, &others).unwrap();
            tell(&survey, &own, &others, &best, &mut Console { out: &mut out, err: &mut err }).unwrap();
            [out, err].map(|bytes| String::from_utf8(bytes).unwrap()).concat()
        };
        // A later term counts more than any number.
        insta::assert_snapshot!(
            [told(&[other("n1", 4, 7)]), told(&[other("n1", 3, 120), other("n3", 2, 500)])].join("---\n")
        );
        let stranger = Summary::new("n9", None, ClusterId::from(8), Epoch::default());
        let refused = best(&own, &[stranger]).unwrap_err().to_string();
        assert!(refused.contains("n9 is of another cluster, or of another epoch of it"), "{refused}");
    }

    #[test]
    fn a_survivor_is_shown_with_what_going_on_alone_means() {
        let said = |write: &dyn Fn(&mut Console<'_>) -> io::Result<()>| {
            let (mut out, mut err) = (Vec::new(), Vec::new());
            write(&mut Console { out: &mut out, err: &mut err }).unwrap();
            [out, err].map(|bytes| String::from_utf8(bytes).unwrap()).concat()
        };
        let survey = survey();
        insta::assert_snapshot!(
            [
                said(&|console| show(&survey, console)),
                said(&|console| explain(&survey, quorum_loss::Cut::Last, console)),
                said(&|console| explain(&survey, quorum_loss::Cut::Applied, console)),
                said(&|console| done(&survey, console)),
            ]
            .join("\n---\n")
        );
    }
}
