//! The choice of the site backup, or of the restore that an earlier command has begun.

use quorate_args::site::SiteRestoreArgs;
use quorate_client::{error::CliError, output::Console};
use quorate_operations::site::{
    catalog::{self, SelectError, SiteBackup},
    plan::SitePlan,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};

use super::RESTORE_FAILED;
use crate::commands::site::snapshots;

/// Returns the backup that the arguments select. If the user must choose, it shows the candidates and fails.
pub(super) fn select<'a>(
    backups: &'a [SiteBackup],
    arguments: &SiteRestoreArgs,
    now: Timestamp,
    console: &mut Console<'_>,
) -> Result<&'a SiteBackup, CliError> {
    let cluster = arguments.cluster.as_deref();
    let selected = match &arguments.snapshot {
        Some(start) => catalog::find(backups, start),
        None => catalog::latest(backups, cluster, now.as_second()),
    };
    let error = match selected {
        Ok(backup) => return Ok(backup),
        Err(error) => error,
    };
    let mut candidates = backups.to_vec();
    candidates.retain(|backup| backup.cluster.starts_with(cluster.unwrap_or_default()));
    match error {
        SelectError::SeveralClusters => candidates = newest_of_each_cluster(&candidates),
        SelectError::UnknownOrder => {}
        SelectError::Empty | SelectError::Unknown(_) | SelectError::Ambiguous(_) | SelectError::UnknownCluster(_) => {
            let hint = "`quorate site snapshots` lists the backups, and `quorate backup now` writes one";
            return Err(ApiError::new(Reason::NotFound, RESTORE_FAILED, error.to_string()).hint(hint).into());
        }
    }
    snapshots::print_table(&candidates, now, console.err)?;
    let refusal = ApiError::new(Reason::Conflict, RESTORE_FAILED, error.to_string());
    Err(refusal.hint("`quorate site snapshots` lists all backups").into())
}

/// `backups` and the result are oldest first.
fn newest_of_each_cluster(backups: &[SiteBackup]) -> Vec<SiteBackup> {
    let mut newest: Vec<SiteBackup> = Vec::new();
    for backup in backups {
        newest.retain(|earlier| earlier.cluster != backup.cluster);
        newest.push(backup.clone());
    }
    newest
}

/// Returns whether the arguments ask for the restore that `plan` describes. By now the target may also have
/// backups of the cluster that this restore has created.
pub(super) fn is_continued(
    plan: &SitePlan,
    arguments: &SiteRestoreArgs,
    backups: &[SiteBackup],
    now: Timestamp,
) -> bool {
    let has_same_flags = plan.minimum_nodes == arguments.nodes && plan.resumes_schedules == arguments.resume_schedules;
    if arguments.dry_run || !has_same_flags {
        return false;
    }
    let is_planned = |backup: &SiteBackup| backup.id == plan.backup;
    if let Some(start) = &arguments.snapshot {
        return catalog::find(backups, start).is_ok_and(is_planned);
    }
    let planned_cluster = backups.iter().find(|backup| is_planned(backup)).map(|backup| backup.cluster.as_str());
    if let Some(start) = &arguments.cluster
        && !planned_cluster.is_some_and(|cluster| cluster.starts_with(start.as_str()))
    {
        return false;
    }
    // The old cluster may have a newer backup by now. Only `--fresh` starts again with that.
    !arguments.fresh || catalog::latest(backups, planned_cluster, now.as_second()).is_ok_and(is_planned)
}

#[cfg(test)]
mod tests {
    use quorate_args::{Verb, restore::RestoreCommand};
    use quorate_client::output::Escaping;
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    /// Parses backups, oldest first, each as `ID:CLUSTER`.
    fn backups(text: &str) -> Vec<SiteBackup> {
        let mut backups = Vec::new();
        for (sequence, entry) in (1_u64..).zip(text.split(' ')) {
            let (id, cluster) = entry.split_once(':').unwrap();
            let (id, cluster) = (id.to_owned(), cluster.to_owned());
            backups.push(SiteBackup { id, cluster, sequence: Some(sequence), ..SiteBackup::default() });
        }
        backups
    }

    fn arguments(flags: &str) -> Box<SiteRestoreArgs> {
        let line = format!("quorate restore site /mnt/backups --password-file password {flags}");
        match quorate_args::parse(line.split_whitespace()).unwrap().verb {
            Verb::Restore(RestoreCommand::Site(arguments)) => arguments,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn several_clusters_need_a_choice_between_their_newest_backups() {
        let backups = backups("a1:old a2:old b1:new");
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut console = Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) };
        assert_eq!(select(&backups, &arguments("--cluster ol"), NOW, &mut console).unwrap().id, "a2");
        assert_eq!(select(&backups, &arguments("--snapshot a1"), NOW, &mut console).unwrap().id, "a1");
        let error = select(&backups, &arguments(""), NOW, &mut console).unwrap_err();
        assert!(error.cause().contains("--cluster ID"), "{error}");
        let table = String::from_utf8(err).unwrap();
        assert_eq!(table.lines().map(|line| &line[..2]).collect::<Vec<_>>(), ["ID", "a2", "b1"]);
    }

    #[test]
    fn repeated_command_continues_although_the_new_cluster_has_backups() {
        let plan = json!({"location": "/mnt/backups", "backup": "a1", "minimumNodes": 1, "resumesSchedules": false,
            "restores": [], "lostClaims": [], "images": {}, "lostImages": []});
        let plan: SitePlan = serde_json::from_value(plan).unwrap();
        for (listed, flags, expected) in [
            ("a1:old b1:new", "", true),
            ("a1:old b1:new", "--fresh", true),
            ("a1:old b1:new", "--cluster old --fresh", true),
            ("a1:old b1:new", "--snapshot a1", true),
            ("a1:old b1:new", "--cluster new", false),
            ("a1:old b1:new", "--snapshot b1", false),
            ("a1:old b1:new", "--nodes 2", false),
            ("a1:old a2:old", "", true),
            ("a1:old a2:old", "--fresh", false),
        ] {
            assert_eq!(is_continued(&plan, &arguments(flags), &backups(listed), NOW), expected, "{listed} {flags}");
        }
    }
}
