//! `quorate compose --dry-run`: print what a command would change.

use quorate_args::compose::ComposeCommand;
use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS},
    resource::compose,
};
use quorate_compose::{Options, Resource, ServiceOutline};
use quorate_objects::object::Object;
use quorate_schema::patch::LAST_APPLIED;
use serde_json::Value;

use crate::{
    definitions::Definitions,
    deployed::DeployedProject,
    down,
    images::Resolver,
    prepare,
    up::{self, UpSettings},
    write,
};

/// Returns whether a command changes anything.
pub(crate) const fn applies_to(command: &ComposeCommand) -> bool {
    use ComposeCommand::{History, Images, Logs, Port, Ps, Stats, Top, Volumes};
    !matches!(command, History(_) | Images(_) | Logs(_) | Port(_) | Ps(_) | Stats(_) | Top(_) | Volumes(_))
}

/// Describes a command other than those that deploy.
pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    command: &ComposeCommand,
) -> Result<(), CliError> {
    let (names, effect) = match command {
        ComposeCommand::Down(arguments) => {
            let plan = Box::pin(down::Plan::new(session, options, project, arguments)).await?;
            return print_deletions(session, plan.objects());
        }
        ComposeCommand::Stop(arguments) => (&arguments.services, "be stopped"),
        ComposeCommand::Start(arguments) => (&arguments.services, "be started, after its dependencies"),
        ComposeCommand::Restart(arguments) => (&arguments.services, "be restarted"),
        ComposeCommand::Kill(arguments) => (&arguments.services, "get the signal"),
        ComposeCommand::Pause(arguments) => (&arguments.services, "be paused"),
        ComposeCommand::Unpause(arguments) => (&arguments.services, "continue"),
        ComposeCommand::Rm(arguments) if arguments.stop => (&arguments.services, "be deleted"),
        ComposeCommand::Rm(arguments) => (&arguments.services, "be deleted if it has stopped"),
        ComposeCommand::Pull(arguments) => {
            return print_images(session, options, &arguments.services, "pulled", |it| it.has_image_key);
        }
        ComposeCommand::Build(arguments) => {
            return print_images(session, options, &arguments.services, "built", |it| it.is_built);
        }
        _ => {
            let because = "its effects cannot be known without running it";
            return Err(CliError::usage("failed to simulate the command", because, "omit --dry-run"));
        }
    };
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, names, "failed to select the services")?;
    for service in deployed.selected(&selection) {
        writeln!(session.console.out, "{} would {effect}", service.display_name)?;
    }
    Ok(())
}

fn print_images(
    session: &mut Session<'_>,
    options: &Options,
    names: &[String],
    verb: &str,
    is_affected: fn(&ServiceOutline) -> bool,
) -> Result<(), CliError> {
    let options = Options { services: names.to_vec(), ..options.clone() };
    let outline = quorate_compose::outline(&options, &compose::LocalFiles).map_err(compose::load_error)?;
    for service in outline.services.iter().filter(|service| names.is_empty() || names.contains(&service.name)) {
        if is_affected(service) {
            writeln!(session.console.out, "{} would be {verb}", service.image)?;
        }
    }
    Ok(())
}

/// Describes `up`, `create` or `scale`, with the images of the last `up`.
pub(crate) async fn deploy(
    session: &mut Session<'_>,
    options: &Options,
    settings: &UpSettings,
) -> Result<(), CliError> {
    let mut options = prepare::open(session, options).await?;
    let draft = prepare::draft(&options)?;
    options.site.images = Resolver::open(session, &draft, true).await?.resolved();
    let mut project = up::adjust(compose::load(&options, session.console.err)?, &options, settings)?;
    Box::pin(up::check_data(session, &project, &options, settings)).await?;
    let definitions = Definitions::read(session, &draft.id.name).await?;
    prepare::name_secrets(session, &mut project, None).await?;
    let orphans = Box::pin(up::orphans(session, &options, &project, &definitions, settings)).await?;

    let selected = prepare::selected(&project);
    let of_services = selected.iter().flat_map(|service| service.resources.iter().chain([&service.workload]));
    let resources: Vec<&Resource> = project.volumes.iter().chain(of_services).collect();
    for resource in resources {
        let desired = compose::to_manifest(resource, "apply")?.object;
        match inventory::find(session, &desired).await? {
            None => writeln!(session.console.out, "{} would be created", object_name(&desired))?,
            Some(stored) if is_current(&stored, &desired) => {}
            Some(_) => writeln!(session.console.out, "{} would be updated", object_name(&desired))?,
        }
    }
    if !settings.no_start {
        let kinds = [WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS].concat();
        let kept: Vec<&str> = orphans.iter().map(String::as_str).collect();
        let obsolete = write::obsolete(session, &project, &kinds, &kept).await?;
        print_deletions(session, obsolete.iter())?;
    }
    Ok(writeln!(session.console.err, "note: no image was pulled or built; a new one would replace its pods too")?)
}

/// Returns whether an object was last written from the same definition.
fn is_current(stored: &Object, desired: &Object) -> bool {
    if write::holds_data(desired) {
        return write::has_same_data(stored, desired);
    }
    let last = stored.annotation(LAST_APPLIED).and_then(|text| serde_json::from_str::<Value>(text).ok());
    let Some(mut last) = last.and_then(|last| Object::from_value(last).ok()) else { return false };
    up::remove_additions(&mut last, desired);
    last.at(&["spec"]) == desired.at(&["spec"])
}

fn print_deletions<'a>(session: &mut Session<'_>, objects: impl Iterator<Item = &'a Object>) -> Result<(), CliError> {
    for object in objects.filter(|object| !object.is_owned()) {
        writeln!(session.console.out, "{} would be deleted", object_name(object))?;
    }
    Ok(())
}
