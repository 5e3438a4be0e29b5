//! The run that looks for new images of a project, and deploys those that have a schedule.
//!
//! Invariant: without a request, an image is deployed at most once. A failure or a rollback thus holds until the tag
//! moves again.

use std::collections::BTreeMap;

use quorate_client::error::CliError;
use quorate_compose_project::image_update::{NewImage, RunningRelease};
use quorate_objects::source::{ImageStatus, ImageWatch, Phase, UpdatePolicy};
use quorate_policy::source_schedule::is_check_due;

use super::deployment::Run;

pub(super) async fn check(run: &mut Run<'_>, watch: &ImageWatch) -> Result<(), CliError> {
    if run.may_deploy {
        Box::pin(update(run, watch)).await?;
    }
    Box::pin(run.watch()).await?;
    let status = run.status();
    let Some(attempt) = status.attempt.as_ref().filter(|attempt| attempt.phase != Phase::Deploying) else {
        return Ok(());
    };
    for image in status.images.values_mut().filter(|image| image.is_selected) {
        image.is_tried = attempt.has_changed;
        image.failure.clone_from(&attempt.cause);
    }
    Ok(())
}

/// Asks for a release with the new images, if there are any.
async fn update(run: &mut Run<'_>, watch: &ImageWatch) -> Result<(), CliError> {
    let release = Box::pin(RunningRelease::read(&run.session, &run.project)).await?;
    let mut updates = BTreeMap::new();
    if let Some(release) = &release {
        updates = Box::pin(check_tags(run, watch, release)).await?;
        let reasons = release.hold_back(&mut updates);
        run.session.warn(&Vec::from_iter(reasons))?;
    } else {
        let now = run.session.clock.wall().as_second();
        for container in watch.policies.keys() {
            run.status().images.entry(container.clone()).or_default().checked = now;
        }
        run.session.warn(&["nothing is updated, because no release of the project has served".to_owned()])?;
    }
    let Some(release) = release.filter(|_| !updates.is_empty()) else {
        let (request, is_open) =
            (run.tracker.state.request.clone(), run.status().is_unfinished() && !run.is_interrupted());
        match is_open {
            true => run.attempt().request = request,
            false => run.status().attempt = None,
        }
        return Ok(());
    };
    for (container, image) in &mut run.status().images {
        image.is_selected = updates.contains_key(container);
        image.is_tried |= image.is_selected;
    }
    let result = match run.begin("", None).await? {
        Ok(()) => Box::pin(ask(run, watch, &release, &updates)).await.map(Some),
        Err(error) => Err(error),
    };
    run.record(result).await
}

async fn ask(
    run: &mut Run<'_>,
    watch: &ImageWatch,
    release: &RunningRelease,
    updates: &BTreeMap<String, String>,
) -> Result<String, CliError> {
    release.check_author(&run.session, watch).await?;
    let tag = run.announce_operation().await?;
    release.ask(&mut run.session, updates, &tag).await
}

/// Asks the registries for the images whose check is due, and returns the images to deploy, by container. No returned
/// image comes from the status, which an editor can write.
async fn check_tags(
    run: &mut Run<'_>,
    watch: &ImageWatch,
    release: &RunningRelease,
) -> Result<BTreeMap<String, String>, CliError> {
    let (now, is_interrupted) = (run.session.clock.wall(), run.is_interrupted());
    let has_request = run.tracker.state.has_new_request();
    run.status().images.retain(|container, _| watch.policies.contains_key(container));
    let (mut answers, mut updates) = (BTreeMap::<String, Option<NewImage>>::new(), BTreeMap::new());
    let mut failure = None;
    for (container, running) in release.images() {
        let Some(policy) = watch.policies.get(&container) else { continue };
        let known = run.status().images.get(&container);
        let is_requested = has_request || is_interrupted && known.is_some_and(|known| known.is_selected);
        if !is_requested && !is_check_due(policy, known, now) {
            continue;
        }
        // The time is saved before the check, so that neither a refusal nor a crash makes the source ask again at once.
        run.status().images.entry(container.clone()).or_default().checked = now.as_second();
        run.save().await?;
        if !answers.contains_key(&running) {
            match release.check(&run.session, &running).await {
                Ok(answer) => answers.insert(running.clone(), answer),
                Err(error) => {
                    failure = Some(run.describe(error));
                    continue;
                }
            };
        }
        let answer = answers[&running].clone();
        let outcome = answer.as_ref().map_or("is current", |_| "has a new image");
        writeln!(run.session.console.out, "Service {container} {outcome}")?;
        let known = run.status().images.entry(container.clone()).or_default();
        if let Some(rejected) = answer.as_ref().filter(|answer| release.has_rejected(&answer.reference)) {
            known.available = Some(rejected.reference.clone());
            known.is_tried = true;
        }
        *known = next_status(known, running, answer, is_requested, policy);
        if std::mem::take(&mut known.is_selected) {
            updates.extend(known.available.clone().map(|reference| (container, reference)));
        }
    }
    match failure {
        Some(cause) => run.record_unreachable(&cause),
        None => run.status().obstacle = None,
    }
    Ok(updates)
}

/// Returns the status of a container after a check (pure).
fn next_status(
    known: &ImageStatus,
    running: String,
    answer: Option<NewImage>,
    is_requested: bool,
    policy: &UpdatePolicy,
) -> ImageStatus {
    let current = ImageStatus { checked: known.checked, running, ..ImageStatus::default() };
    let Some(NewImage { reference, new_volume }) = answer else {
        // The update stays marked as tried, because a user may still roll it back.
        let runs_update = known.is_tried && known.available.as_ref() == Some(&current.running);
        return ImageStatus {
            available: runs_update.then(|| current.running.clone()),
            is_tried: runs_update,
            ..current
        };
    };
    if known.is_tried && known.available.as_ref() == Some(&reference) && !is_requested {
        return ImageStatus { running: current.running, is_selected: false, ..known.clone() };
    }
    let is_wanted = is_requested || *policy != UpdatePolicy::Notify;
    let failure = new_volume.filter(|_| is_wanted).map(|path| {
        format!("the new image keeps data in {path}, which needs a volume; run `quorate compose pull` and `up`")
    });
    let is_selected = is_wanted && failure.is_none();
    ImageStatus { available: Some(reference), is_selected, is_tried: failure.is_some(), failure, ..current }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_deployed_once_and_only_with_a_schedule_or_a_request() {
        let daily = UpdatePolicy::Schedule("daily".to_owned());
        let next = |known: &ImageStatus, digest: &str, volume: Option<&str>, is_requested, policy| {
            let answer = NewImage { reference: format!("web@{digest}"), new_volume: volume.map(str::to_owned) };
            next_status(known, "web@1".to_owned(), Some(answer), is_requested, policy)
        };
        let fresh = ImageStatus::default();
        assert!(next(&fresh, "2", None, false, &daily).is_selected);
        assert!(!next(&fresh, "2", None, false, &UpdatePolicy::Notify).is_selected);
        assert!(next(&fresh, "2", None, true, &UpdatePolicy::Notify).is_selected);
        let with_volume = next(&fresh, "2", Some("/data"), false, &daily);
        assert!(!with_volume.is_selected && with_volume.failure.is_some());

        let tried = ImageStatus { available: Some("web@2".to_owned()), is_tried: true, ..fresh };
        assert!(!next(&tried, "2", None, false, &daily).is_selected);
        assert!(
            next(&tried, "2", None, true, &daily).is_selected && next(&tried, "3", None, false, &daily).is_selected
        );
        let running = next_status(&tried, "web@2".to_owned(), None, false, &daily);
        assert!(!next(&running, "2", None, false, &daily).is_selected, "a later rollback holds");
    }
}
