//! `quorate compose pull`: update the images that the next `up` runs. It restarts nothing.

use quorate_args::compose::ComposePull;
use quorate_client::{error::CliError, session::Session};
use quorate_compose::{Options, PullPolicy};

use crate::{
    images::{self, ImageFailure, LocalEngine, Resolver},
    prepare, write,
};

pub(crate) async fn run(session: &mut Session<'_>, options: &Options, arguments: &ComposePull) -> Result<(), CliError> {
    let options = Options { services: arguments.services.clone(), ..options.clone() };
    let options = prepare::open(session, &options).await?;
    let mut project = prepare::draft(&options)?;
    if !arguments.include_deps {
        prepare::deselect_dependencies(&mut project, &options.services);
    }
    // The record of the images is in the namespace.
    write::create_namespace(session, &project).await?;

    let mut resolver = Resolver::open(session, &project, arguments.quiet).await?;
    let wanted = images::wanted(&prepare::selected(&project), arguments.policy);
    resolver.use_local_engine(LocalEngine::observe(&wanted).await);
    let mut errors = Vec::new();
    for image in wanted {
        let is_buildable = !image.builds.is_empty();
        let policy = match image.policy {
            _ if is_buildable && arguments.ignore_buildable => continue,
            Some(PullPolicy::Never | PullPolicy::Build) => continue,
            Some(PullPolicy::Missing) => PullPolicy::Missing,
            Some(PullPolicy::Always | PullPolicy::Every { .. }) | None => PullPolicy::Always,
        };
        match Box::pin(resolver.obtain(session, image.name, policy)).await {
            Ok(()) => {}
            Err(ImageFailure::Unobtainable(error)) => {
                if is_buildable || arguments.ignore_pull_failures {
                    writeln!(session.console.err, "warning: {}: {}", error.what, error.because)?;
                } else {
                    errors.push(error);
                }
                continue;
            }
            Err(failure) => return Err(failure.into()),
        }
        let change = resolver.unsaved_change(image.name);
        resolver.save(session, &project).await?;
        if let Some(change) = change.filter(|_| !arguments.quiet) {
            writeln!(session.console.out, "{} {change}", resolver.reference(image.name))?;
        }
    }
    CliError::if_any(errors)
}
