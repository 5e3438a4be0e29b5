//! `quorate compose config`: print the resolved project, or the names in it.

use std::{fs::File, io::Write as _, os::unix::fs::OpenOptionsExt as _, path::Path};

use quorate_args::compose::{ComposeConfig, ConfigFormat};
use quorate_client::{
    error::CliError,
    output::{self, Console},
};
use quorate_commands::resource::compose::{self, LocalFiles};
use quorate_compose::{EnvFiles, Options, Outline, Rendered};
use quorate_proto::error::{ApiError, Reason};
use serde_json::Value;

const FAILED: &str = "failed to print the project";

pub(crate) fn run(mut options: Options, arguments: &ComposeConfig, console: &mut Console<'_>) -> Result<(), CliError> {
    if arguments.no_interpolate {
        let because = "the files are merged and checked after their variables are replaced";
        return Err(CliError::usage(FAILED, because, "omit --no-interpolate"));
    }
    if arguments.resolve_image_digests {
        let because = "this command contacts neither the cluster nor a registry";
        return Err(CliError::usage(FAILED, because, "`quorate compose pull` resolves the tags"));
    }
    options.services.clone_from(&arguments.names);
    if arguments.profiles {
        options.profiles = vec!["*".to_owned()];
    }
    let outline = quorate_compose::outline(&options, &LocalFiles).map_err(compose::load_error)?;
    let prints_names =
        arguments.services || arguments.volumes || arguments.networks || arguments.images || arguments.profiles;
    let env_files = if prints_names || arguments.no_env_resolution { EnvFiles::Keep } else { EnvFiles::Inline };
    let Rendered { document, warnings } =
        quorate_compose::render(&options, &LocalFiles, env_files).map_err(compose::load_error)?;
    compose::warn(&warnings, console.err)?;
    if arguments.quiet {
        return Ok(());
    }

    let mut text = Vec::new();
    if prints_names {
        for name in names(arguments, &outline, &document) {
            writeln!(text, "{name}")?;
        }
    } else {
        match arguments.format {
            ConfigFormat::Yaml => output::yaml(&document, &mut text)?,
            ConfigFormat::Json => output::json(&document, &mut text)?,
        }
    }
    match &arguments.output {
        Some(path) => Ok(save(path, &text)?),
        None => Ok(console.out.write_all(&text)?),
    }
}

/// Returns the list that a flag selects.
fn names<'a>(arguments: &ComposeConfig, outline: &'a Outline, document: &'a Value) -> Vec<&'a String> {
    if arguments.services {
        return outline.services.iter().map(|service| &service.name).collect();
    }
    if arguments.images {
        return outline.services.iter().map(|service| &service.image).collect();
    }
    if arguments.profiles {
        return outline.profiles.iter().collect();
    }
    let section = if arguments.volumes { "volumes" } else { "networks" };
    document[section].as_object().map(|definitions| definitions.keys().collect()).unwrap_or_default()
}

/// Writes the result to a file. A new file is private, because the result has the values of all variables.
fn save(path: &Path, text: &[u8]) -> Result<(), ApiError> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text)).map_err(|error| {
        ApiError::new(Reason::BadRequest, format!("failed to write {}", path.display()), error.to_string())
    })
}
