//! `quorate cluster recover`: disaster recovery from a single surviving member after permanent
//! quorum loss.
//!
//! The command first prints everything that the operator needs to decide. It changes nothing
//! without `--yes`, or if a reachable member shows that the cluster still has a quorum.

use std::{collections::BTreeSet, io};

use quorate_args::{Cut, Recover};
use quorate_client::{
    error::CliError,
    output::{self, Console},
};
use quorate_options::log_summary::{EntryId, LogSummary};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::NodeId,
};
use quorate_recovery::quorum_loss::{self, Position, SurvivorReport};

/// The summary line of every recovery error.
const RECOVER_FAILED: &str = "failed to recover the cluster";

pub(crate) async fn recover(arguments: &Recover, console: &mut Console<'_>) -> Result<(), CliError> {
    let Recover { data_dir, cut, compare, yes } = arguments;
    let cut = match cut {
        Cut::Last => quorum_loss::RecoveryPoint::Last,
        Cut::Applied => quorum_loss::RecoveryPoint::Applied,
    };
    if *yes {
        quorum_loss::check_peers(data_dir).await?;
    }
    let survey = quorum_loss::inspect(data_dir)?;
    print_state(&survey, console)?;
    let own = survey.summary();
    let best = most_up_to_date(&own, compare)?;
    if !compare.is_empty() {
        print_comparison(&survey, &own, compare, &best, console)?;
    }
    if !yes {
        print_consequences(&survey, cut, console)?;
        return Ok(());
    }
    if best.last > own.last {
        let because = format!("{} has a more recent log: {}", best.name, format_last_entry(&best));
        return Err(ApiError::new(Reason::Conflict, RECOVER_FAILED, because)
            .hint("recover on that node instead; if it is lost or has another history, omit its --compare line")
            .into());
    }
    let after = quorum_loss::recover(data_dir, cut)?;
    print_result(&after, console)?;
    Ok(())
}

/// Returns the surviving member with the most recent log. A tie goes to this node.
fn most_up_to_date(own: &LogSummary, others: &[LogSummary]) -> Result<LogSummary, CliError> {
    if let Some(foreign) = others.iter().find(|other| !other.is_comparable_with(own)) {
        let because = format!("{} belongs to a different cluster or epoch", foreign.name);
        return Err(ApiError::new(Reason::Invalid, RECOVER_FAILED, because)
            .hint("omit its --compare line: its entries are not part of this cluster's log")
            .into());
    }
    // `max_by_key` returns the last of several equal elements.
    Ok(others.iter().chain([own]).max_by_key(|survivor| survivor.last).unwrap_or(own).clone())
}

/// Prints the compared members and which one to recover on.
fn print_comparison(
    survey: &SurvivorReport,
    own: &LogSummary,
    others: &[LogSummary],
    best: &LogSummary,
    console: &mut Console<'_>,
) -> io::Result<()> {
    writeln!(console.out)?;
    let rows = [own].into_iter().chain(others).map(|survivor| vec![survivor.name.clone(), format_last_entry(survivor)]);
    output::table(&["SURVIVOR", "LAST ENTRY"], rows, console.out)?;
    let err = &mut *console.err;
    writeln!(err)?;
    match best.last > own.last {
        true => writeln!(err, "{} has the most recent log: recover on that node instead.", best.name)?,
        false => writeln!(err, "This node, {}, has the most recent log.", own.name)?,
    }
    writeln!(
        err,
        "If `quorate problems` has reported TwoHistories, ignore this: a longer log need not contain the others."
    )?;
    let compared = |name: &String| [own].into_iter().chain(others).any(|survivor| survivor.name == *name);
    let voters = survey.survivor.voters.iter().map(|node| node_name(survey, *node));
    let missing: BTreeSet<_> = voters.filter(|name| !compared(name)).collect();
    if !missing.is_empty() {
        let missing = missing.into_iter().collect::<Vec<_>>().join(", ");
        writeln!(err, "Not compared: {missing}. Any of them that survived may have a more recent log.")?;
    }
    Ok(())
}

/// Prints this member's Raft state.
fn print_state(survey: &SurvivorReport, console: &mut Console<'_>) -> io::Result<()> {
    let SurvivorReport { cluster, node, name, epoch, survivor, .. } = survey;
    let out = &mut *console.out;
    let vote = survivor.voted_for.map_or_else(|| "none".to_owned(), |node| format!("for {}", node_name(survey, node)));
    writeln!(out, "Cluster:      {cluster}")?;
    writeln!(out, "Node:         {name} ({node})")?;
    writeln!(out, "Epoch:        {epoch}")?;
    writeln!(out, "Term:         {}, voted {vote}", survivor.term)?;
    writeln!(out, "Last entry:   {}", format_position(survivor.last))?;
    writeln!(out, "Committed:    {} (last known)", format_position(survivor.committed))?;
    writeln!(out, "Applied:      {}", format_position(survivor.applied))?;
    writeln!(out, "Revision:     {}", survivor.revision)?;
    writeln!(out, "Voters:       {}", node_names(survey, &survivor.voters))?;
    writeln!(out, "Members:      {}", node_names(survey, &survivor.members))?;
    writeln!(out, "To compare:   {}", survey.summary())
}

/// Prints the consequences of recovering from this member.
fn print_consequences(
    survey: &SurvivorReport,
    cut: quorum_loss::RecoveryPoint,
    console: &mut Console<'_>,
) -> io::Result<()> {
    let (survivor, err) = (&survey.survivor, &mut *console.err);
    let tail = entry_count(survivor.last).saturating_sub(entry_count(survivor.applied));
    let others = survivor.members.len().saturating_sub(1);
    writeln!(err)?;
    writeln!(
        err,
        "Nothing was changed. Recover only after permanent quorum loss: {} of {} voters must never come back.",
        survivor.voters.len() / 2 + 1,
        survivor.voters.len()
    )?;
    writeln!(
        err,
        "Run this command on every surviving machine, passing each earlier `To compare` line with --compare, to \
         find the most recent log."
    )?;
    writeln!(
        err,
        "Entries that only other members had are lost: everything after entry {}.",
        format_position(survivor.last)
    )?;
    match cut {
        quorum_loss::RecoveryPoint::Last => writeln!(
            err,
            "The entire log is kept: {tail} unapplied entries would be applied, although they may never have been \
             acknowledged (--cut applied drops them)."
        )?,
        quorum_loss::RecoveryPoint::Applied => writeln!(
            err,
            "Only the applied state is kept: {tail} unapplied entries would be dropped, although they may have been \
             acknowledged (--cut last keeps them)."
        )?,
    }
    writeln!(
        err,
        "With --yes, this node becomes the only member, in epoch {}. The other {others} stop permanently, with \
         their pods, when they learn of it;",
        survey.epoch.number + 1
    )?;
    writeln!(
        err,
        "each must rejoin as a new node: run `quorate token create` here and `quorate join TOKEN --fresh` there."
    )
}

fn print_result(after: &SurvivorReport, console: &mut Console<'_>) -> io::Result<()> {
    writeln!(
        console.out,
        "\nnode/{} is now the only member: epoch {}, revision {}",
        after.name, after.epoch.number, after.survivor.revision
    )?;
    writeln!(
        console.err,
        "Start it with `quorate up` as before. Then run `quorate token create`, and rejoin the others as new nodes \
         with `quorate join TOKEN --fresh`"
    )
}

fn format_last_entry(summary: &LogSummary) -> String {
    format_position(summary.last.map(|EntryId { term, index }| Position { term, index }))
}

/// Formats a log position as `term 3, index 120`.
fn format_position(position: Option<Position>) -> String {
    position.map_or_else(|| "none".to_owned(), |at| format!("term {}, index {}", at.term, at.index))
}

/// Returns the number of entries up to and including a position.
fn entry_count(position: Option<Position>) -> u64 {
    position.map_or(0, |at| at.index + 1)
}

fn node_name(survey: &SurvivorReport, node: NodeId) -> String {
    survey.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
}

fn node_names(survey: &SurvivorReport, nodes: &BTreeSet<NodeId>) -> String {
    let names: BTreeSet<_> = nodes.iter().map(|node| node_name(survey, *node)).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_client::output::Escaping;
    use quorate_proto::{ids::ClusterId, kv::txn::Revision, rpc::handshake::Epoch};

    use super::*;

    fn survey() -> SurvivorReport {
        let nodes: Vec<_> = (1..=3_u64).map(NodeId::from).collect();
        let at = |index| Some(Position { term: 3, index });
        SurvivorReport {
            cluster: ClusterId::from(7),
            node: nodes[1],
            name: "n2".to_owned(),
            epoch: Epoch::default(),
            survivor: quorum_loss::SurvivorState {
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
    fn comparison_selects_member_with_most_recent_log() {
        let mut survey = survey();
        survey.names.insert(NodeId::from(3), "n3".to_owned());
        let own = survey.summary();
        let other = |name, term, index| {
            LogSummary::new(name, Some(EntryId { term, index }), survey.cluster, survey.epoch).to_string()
        };
        let render = |lines: &[String]| {
            let others: Vec<LogSummary> = lines.iter().map(|line| line.parse().unwrap()).collect();
            let (mut out, mut err) = (Vec::new(), Vec::new());
            let best = most_up_to_date(&own, &others).unwrap();
            print_comparison(
                &survey,
                &own,
                &others,
                &best,
                &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
            )
            .unwrap();
            [out, err].map(|bytes| String::from_utf8(bytes).unwrap()).concat()
        };
        // A higher term wins regardless of the index.
        insta::assert_snapshot!(
            [render(&[other("n1", 4, 7)]), render(&[other("n1", 3, 120), other("n3", 2, 500)])].join("---\n")
        );
        let foreign = LogSummary::new("n9", None, ClusterId::from(8), Epoch::default());
        let refused = most_up_to_date(&own, &[foreign]).unwrap_err().to_string();
        assert!(refused.contains("n9 belongs to a different cluster or epoch"), "{refused}");
    }

    #[test]
    fn prints_member_state_and_recovery_consequences() {
        let capture = |write: &dyn Fn(&mut Console<'_>) -> io::Result<()>| {
            let (mut out, mut err) = (Vec::new(), Vec::new());
            write(&mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) }).unwrap();
            [out, err].map(|bytes| String::from_utf8(bytes).unwrap()).concat()
        };
        let survey = survey();
        insta::assert_snapshot!(
            [
                capture(&|console| print_state(&survey, console)),
                capture(&|console| print_consequences(&survey, quorum_loss::RecoveryPoint::Last, console)),
                capture(&|console| print_consequences(&survey, quorum_loss::RecoveryPoint::Applied, console)),
                capture(&|console| print_result(&survey, console)),
            ]
            .join("\n---\n")
        );
    }
}
