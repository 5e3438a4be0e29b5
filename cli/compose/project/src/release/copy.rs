//! The choice of the data that is copied before a release, and the description of the copy for the user.
//!
//! The copy covers the whole project, because the service that migrates a database usually has no volume itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_args::compose::DataCopyFlag;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::volume::project::release_copy::{self, Need};
use quorate_compose::written_claims;
use quorate_objects::{
    compose::{
        PROJECT_LABEL,
        release::{CopyKind, DataCopy},
    },
    host_paths::written_paths,
    object::Object,
};
use quorate_storage::{
    in_place::{self, InPlace},
    volume_backup::{Interval, ScheduleSettings, restores::UNDO_DAYS},
};

use super::Contents;

/// The reason for a release, which decides about its copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// New definitions. The data is at risk if they replace a pod.
    Update,
    /// A task runs again, or pods are replaced on request. Files that they mount may have changed.
    Rerun,
    /// A return to an earlier release, which no copy may block.
    Rollback,
}

/// The change from one release of a project to the next.
#[derive(Clone, Copy)]
pub(crate) struct Transition<'a> {
    pub(crate) project: &'a str,
    pub(crate) current: Option<&'a Contents>,
    pub(crate) next: &'a Contents,
    pub(crate) occasion: Occasion,
    pub(crate) flag: DataCopyFlag,
}

/// The copy of a project's data that precedes a release.
#[derive(Debug)]
pub(crate) struct CopyPlan {
    /// The claims that are copied.
    wanted: BTreeSet<String>,
    /// All claims with data, each with its name in messages.
    written: BTreeMap<String, String>,
    need: Need,
}

impl CopyPlan {
    /// Returns `None` if the change puts no data at risk. `claims` are those of the namespace.
    pub(crate) fn new(transition: Transition<'_>, claims: &[Object]) -> Option<Self> {
        let Transition { project, current, next, occasion, flag } = transition;
        if flag != DataCopyFlag::Always && occasion != Occasion::Rerun && !starts_new_pods(current, next) {
            return None;
        }
        // The claims of other projects are left out, because their services would keep running while a rollback
        // replaces the data.
        let is_own = |claim: &&Object| claim.label(PROJECT_LABEL).is_none_or(|owner| owner == project);
        let claims: Vec<Object> = claims.iter().filter(is_own).cloned().collect();
        let names = data_claims(&claims, current.into_iter().chain([next]));
        let (mut wanted, mut written) = (BTreeSet::new(), BTreeMap::new());
        for claim in claims.iter().filter(|claim| names.contains(claim.name())) {
            // A separate volume may be large, and a rollback must not replace what other programs have written there.
            let separate = in_place::separate_path(claim);
            // A claim that opts out of backups must not reach the target this way either.
            let opts_out =
                next.uncopied.contains(claim.name()) || ScheduleSettings::read(claim).every == Some(Interval::Never);
            if separate.is_none() && !opts_out && flag != DataCopyFlag::Never {
                wanted.insert(claim.name().to_owned());
            }
            written.insert(claim.name().to_owned(), separate.unwrap_or_else(|| claim.name().to_owned()));
        }
        let need = match (flag, occasion) {
            (DataCopyFlag::Always, _) => Need::Backup,
            (_, Occasion::Rollback) => Need::Optional,
            (_, Occasion::Update | Occasion::Rerun) => Need::AnyCopy,
        };
        (!written.is_empty()).then_some(Self { wanted, written, need })
    }

    /// Describes the step, unless it copies nothing.
    pub(crate) fn describe(&self) -> Option<String> {
        let claims = Vec::from_iter(self.wanted.iter().cloned()).join(", ");
        (!claims.is_empty()).then(|| format!("the data of {claims} would be copied first"))
    }
}

/// Makes the copy that a plan has, if it has one.
pub(crate) async fn take(session: &mut Session<'_>, plan: Option<&CopyPlan>) -> Result<Option<DataCopy>, CliError> {
    let Some(CopyPlan { wanted, written, need }) = plan else { return Ok(None) };
    let mut copy = DataCopy::default();
    if !wanted.is_empty() {
        copy.parts = Box::pin(release_copy::take(session, wanted, *need)).await?;
    }
    let left_out = written.iter().filter(|(claim, _)| copy.parts.iter().all(|part| !part.claims.contains(claim)));
    copy.left_out = left_out.map(|(_, name)| name.clone()).collect();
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
