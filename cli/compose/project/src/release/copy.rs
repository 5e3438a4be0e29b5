//! The choice of the data that is copied before a release, and the words for the result.
//!
//! The data belongs to the project. It is usually a service without any volume that migrates the database.

use std::collections::{BTreeMap, BTreeSet};

use quorate_args::compose::DataCopyFlag;
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::volume::project::release_copy::{self, Need};
use quorate_compose::written_claims;
use quorate_objects::{
    compose::{
        PROJECT_LABEL,
        release::{CopyKind, DataCopy},
    },
    host_paths::written_paths,
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
};
use quorate_storage::{
    in_place::{self, InPlace},
    volume_backup::{Interval, ScheduleSettings, restores::UNDO_DAYS},
};

use super::{Contents, History};

/// The reason for a release, which decides about its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// New definitions. The data is at risk if they replace a pod.
    Update,
    /// A task runs again, or pods are replaced on request. Files that they mount may have changed.
    Rerun,
    /// A return to an earlier release, which no copy may block.
    WayBack,
}

/// Copies the project's data if the change from the current release to `next` calls for it.
pub(crate) async fn before(
    session: &mut Session<'_>,
    history: &History,
    current: Option<&Contents>,
    next: &Contents,
    flag: DataCopyFlag,
    occasion: Occasion,
) -> Result<Option<DataCopy>, CliError> {
    if flag != DataCopyFlag::Always && occasion != Occasion::Rerun && !starts_new_pods(current, next) {
        return Ok(None);
    }
    let mut claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    // Another project's release would go on running while its data is replaced.
    claims.retain(|claim| claim.label(PROJECT_LABEL).is_none_or(|owner| owner == history.project));
    let written = data_claims(&claims, current.into_iter().chain([next]));
    if written.is_empty() {
        return Ok(None);
    }
    let mut wanted: BTreeSet<String> = written.difference(&next.uncopied).cloned().collect();
    // A claim that opts out of backups must not reach the target this way either.
    for claim in claims.iter().filter(|claim| ScheduleSettings::read(claim).every == Some(Interval::Never)) {
        wanted.remove(claim.name());
    }
    // A separate volume may be large, and a rollback must not replace what other programs have written there.
    let mut separate = BTreeMap::new();
    for claim in &claims {
        if let Some(path) = in_place::separate_path(claim) {
            wanted.remove(claim.name());
            separate.insert(claim.name(), path);
        }
    }
    let mut copy = DataCopy::default();
    if flag != DataCopyFlag::Never && !wanted.is_empty() {
        let need = match (flag, occasion) {
            (DataCopyFlag::Always, _) => Need::Backup,
            (_, Occasion::WayBack) => Need::Optional,
            (_, Occasion::Update | Occasion::Rerun) => Need::AnyCopy,
        };
        copy.parts = Box::pin(release_copy::take(session, &wanted, need)).await?;
    }
    let is_copied = |claim: &&String| copy.parts.iter().any(|part| part.claims.contains(claim));
    let left_out = written.iter().filter(|claim| !is_copied(claim));
    copy.left_out = left_out.map(|claim| separate.get(claim.as_str()).unwrap_or(claim).clone()).collect();
    let keeping = if copy.parts.iter().any(|part| part.kind != CopyKind::Backup) {
        format!(", kept for {UNDO_DAYS} days while there is room")
    } else {
        String::new()
    };
    writeln!(session.console.out, "Data from before this release: {}{keeping}", describe(&copy))?;
    Ok(Some(copy))
}

/// Returns whether a service is new, or its pods are replaced.
fn starts_new_pods(current: Option<&Contents>, next: &Contents) -> bool {
    let deployed = |name: &str| current.and_then(|current| current.service(name));
    next.services.iter().any(|service| deployed(&service.name).is_none_or(|it| !it.has_same_pods(service)))
}

/// Returns the claims with a volume that a service of these releases can write to.
fn data_claims<'a>(claims: &[Object], releases: impl Iterator<Item = &'a Contents>) -> BTreeSet<String> {
    let (mut names, mut paths) = (BTreeSet::new(), Vec::new());
    for service in releases.flat_map(|contents| &contents.services) {
        names.extend(written_claims(&service.workload["spec"]["template"]["spec"]));
        paths.extend(written_paths(service.pod_spec()).into_iter().map(|written| written.path));
    }
    // The claim of the project's own files counts only if a container writes to one, so a rollback leaves the others.
    let is_written = |claim: &&Object| match InPlace::of(claim) {
        Ok(Some(place)) if paths.iter().any(|path| place.contains(&path.to_string_lossy())) => true,
        _ => names.contains(claim.name()),
    };
    let bound = claims.iter().filter(|claim| claim.as_claim().bound_volume().is_some() && !claim.is_terminating());
    bound.filter(is_written).map(|claim| claim.name().to_owned()).collect()
}

/// Names the parts of a copy, and what it lacks.
pub(crate) fn describe(copy: &DataCopy) -> String {
    let names = copy.parts.iter().map(|part| match part.kind {
        CopyKind::Backup => format!("backup {:.8}", part.id),
        CopyKind::Checkpoint | CopyKind::Replaced => "local copy".to_owned(),
    });
    let names = Vec::from_iter(names.collect::<BTreeSet<_>>()).join(" and ");
    match (names.is_empty(), copy.left_out.is_empty()) {
        (true, true) => "no copy".to_owned(),
        (true, false) => format!("no copy of {}", copy.left_out.join(", ")),
        (false, true) => names,
        (false, false) => format!("{names} without {}", copy.left_out.join(", ")),
    }
}
