//! The run that looks for new images of a project, and deploys those that have a schedule.
//!
//! Invariant: without a request, an image is deployed at most once. A failure or a rollback thus holds until the tag
//! moves again.

use std::{collections::BTreeMap, time::Duration};

use quorate_client::error::CliError;
use quorate_compose_project::unattended::{NewImage, WatchedRelease};
use quorate_objects::source::{IMAGES_SUFFIX, ImageStatus, ImageWatch, UpdatePolicy};
use quorate_policy::source_schedule::is_check_due;

use super::deployment::Run;

/// The time for the services to become ready after a rollback.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) async fn check(run: &mut Run<'_>, watch: &ImageWatch) -> Result<(), CliError> {
    let project = run.tracker.name.trim_end_matches(IMAGES_SUFFIX).to_owned();
    if run.status().returning_to.is_some() {
        Box::pin(run.finish_return(&project, WAIT_TIMEOUT)).await?;
        record_failure(run);
        return Ok(());
    }
    let release = Box::pin(WatchedRelease::read(&run.session, &project, watch)).await?;
    let is_continued = run.status().is_unfinished();
    if !is_continued {
        Box::pin(check_tags(run, watch, &release)).await?;
    }
    // Only the digest may come from the status, which an editor can write.
    let deployed = release.images();
    let same_tag = |container: &String, image: &String| {
        let tag = |image: &str| image.split('@').next().map(str::to_owned);
        watch.policies.contains_key(container) && deployed.get(container).and_then(|it| tag(it)) == tag(image)
    };
    let selected = run.status().images.iter().filter(|(_, image)| image.is_selected);
    let mut updates: BTreeMap<String, String> =
        selected.filter_map(|(container, image)| Some((container.clone(), image.available.clone()?))).collect();
    updates.retain(|container, image| same_tag(container, image));

    let may_deploy = release.is_running(&run.session).await? || is_continued && release.is_unfinished_update();
    if updates.is_empty() || !may_deploy {
        if !updates.is_empty() {
            run.session
                .warn(&["nothing is updated, because the project is stopped or its release has failed".to_owned()])?;
        }
        run.status().attempt = None;
        run.status().images.values_mut().for_each(|image| image.is_selected = false);
        return Ok(());
    }
    let result = match run.begin("").await? {
        Ok(()) => release.deploy(&mut run.session, &updates).await,
        Err(error) => Err(error),
    };
    if run.end(result)? {
        for image in run.status().images.values_mut().filter(|image| image.is_selected) {
            image.is_selected = false;
            image.is_tried = true;
        }
        return Ok(());
    }
    Box::pin(run.return_if_asked(&project, WAIT_TIMEOUT)).await?;
    record_failure(run);
    Ok(())
}

/// Asks the registries for the images that are due, and selects those to deploy.
async fn check_tags(run: &mut Run<'_>, watch: &ImageWatch, release: &WatchedRelease) -> Result<(), CliError> {
    let (now, is_requested) = (run.session.clock.wall(), run.tracker.state.is_requested());
    run.status().images.retain(|container, _| watch.policies.contains_key(container));
    let mut answers: BTreeMap<String, Option<NewImage>> = BTreeMap::new();
    let mut failure = None;
    for (container, running) in release.images() {
        let Some(policy) = watch.policies.get(&container) else { continue };
        if !is_requested && !is_check_due(policy, run.status().images.get(&container), now) {
            continue;
        }
        // This comes first, so that neither a refusal nor a crash makes the source ask again at once.
        run.status().images.entry(container.clone()).or_default().checked = now.as_second();
        run.save().await?;
        if !answers.contains_key(&running) {
            match release.check(&run.session, &running).await {
                Ok(answer) => answers.insert(running.clone(), answer),
                Err(error) => {
                    failure = Some(run.describe(&error));
                    continue;
                }
            };
        }
        let answer = answers[&running].clone();
        let outcome = answer.as_ref().map_or("is current", |_| "has a new image");
        writeln!(run.session.console.out, "Service {container} {outcome}")?;
        let known = run.status().images.entry(container).or_default();
        *known = next_status(known, running, answer, is_requested, policy);
    }
    match failure {
        Some(cause) => run.record_unreachable(&cause),
        None => run.status().obstacle = None,
    }
    Ok(())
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
        // A user may still roll it back.
        let runs_update = known.is_tried && known.available.as_ref() == Some(&current.running);
        return ImageStatus {
            available: runs_update.then(|| current.running.clone()),
            is_tried: runs_update,
            ..current
        };
    };
    if known.is_tried && known.available.as_ref() == Some(&reference) && !is_requested {
        return ImageStatus { running: current.running, ..known.clone() };
    }
    let is_wanted = is_requested || *policy != UpdatePolicy::Notify;
    let failure = new_volume.filter(|_| is_wanted).map(|path| {
        format!("the new image keeps data in {path}, which needs a volume; run `quorate compose pull` and `up`")
    });
    let is_selected = is_wanted && failure.is_none();
    ImageStatus { available: Some(reference), is_selected, is_tried: failure.is_some(), failure, ..current }
}

/// Gives the selected images the cause of the deployment's failure.
fn record_failure(run: &mut Run<'_>) {
    let status = run.status();
    let cause = status.attempt.as_ref().and_then(|attempt| attempt.cause.clone());
    for image in status.images.values_mut().filter(|image| image.is_selected) {
        image.is_selected = false;
        image.is_tried = true;
        image.failure.clone_from(&cause);
    }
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
