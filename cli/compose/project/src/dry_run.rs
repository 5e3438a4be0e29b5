//! `quorate compose --dry-run`: print what a command would change.

use quorate_args::compose::ComposeCommand;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::resource::compose;
use quorate_compose::{Options, ServiceOutline};
use quorate_objects::object::Object;

use crate::{deployed::DeployedProject, down, plan, rollback, settings::UpSettings, up};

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
        ComposeCommand::Rollback(arguments) => {
            let lines = Box::pin(rollback::describe(session, project, arguments)).await?;
            return print_lines(session, &lines);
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
    let lines = Box::pin(up::describe(session, options, settings)).await?;
    print_lines(session, &lines)?;
    Ok(writeln!(session.console.err, "note: no image was pulled or built; a new one would replace its pods too")?)
}

fn print_lines(session: &mut Session<'_>, lines: &[String]) -> Result<(), CliError> {
    Ok(lines.iter().try_for_each(|line| writeln!(session.console.out, "{line}"))?)
}

fn print_deletions<'a>(session: &mut Session<'_>, objects: impl Iterator<Item = &'a Object>) -> Result<(), CliError> {
    for object in objects.filter(|object| !object.is_owned()) {
        writeln!(session.console.out, "{} would be deleted", plan::step_subject(object))?;
    }
    Ok(())
}
