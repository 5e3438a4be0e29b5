//! `quorate compose build`: `docker build` on this machine, then `docker save` into the cluster.
//!
//! The `docker` program is used instead of the Engine API, because it implements `.dockerignore`,
//! contexts, registry credentials and BuildKit sessions.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufReader, Read, Seek as _, Write as _},
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

use quorate_args::{Image, Load, Verb, compose::ComposeBuild};
use quorate_client::{error::CliError, session::Session};
use quorate_commands::{compose_state::observed_storage::list_if_allowed, image, volume::format};
use quorate_compose::{Build, Options};
use quorate_image::archive::{ArchiveError, LayerFilter};
use quorate_objects::{kinds::NODES, node_role::DOCKER_RUNTIME};
use quorate_process::Program;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::image::{ImageAction, ImageName, ImageResponse, LoadedImage},
};

use crate::prepare;

/// Timeout for the first response of the engine, which systemd may have to start.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    arguments: &ComposeBuild,
) -> Result<(), CliError> {
    let options = Options { services: arguments.services.clone(), ..options.clone() };
    let options = prepare::open(session, &options).await?;
    let mut project = prepare::draft(&options)?;
    if !arguments.with_dependencies {
        prepare::deselect_dependencies(&mut project, &options.services);
    }
    let builds: Vec<&Build> = prepare::selected(&project).into_iter().flat_map(|service| &service.builds).collect();
    if builds.is_empty() {
        writeln!(session.console.err, "No service has an image to build")?;
    }
    let switches = [("no-cache", arguments.no_cache), ("pull", arguments.pull), ("force-rm", arguments.force_rm)];
    for build in builds {
        let mut build = build.clone();
        build.flags.extend(switches.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| (*flag, None)));
        // The last value of an argument counts, so these override the file's.
        build.flags.extend(arguments.build_arg.iter().map(|argument| ("build-arg", Some(argument.clone()))));
        Box::pin(build_and_load(session, &build, arguments.quiet)).await?;
    }
    Ok(())
}

/// Returns the loaded images that these names refer to in the session's namespace, or `None` if the user cannot know.
pub(crate) async fn loaded_images(
    session: &Session<'_>,
    names: Vec<String>,
) -> Result<Option<Vec<LoadedImage>>, ApiError> {
    let find = image::in_namespace(session.namespace(), ImageAction::Find(names));
    let mut found = image::request_images(&session.client, &find).await;
    // A user who may not list pods may still have the right to list the cluster's images.
    if found.as_ref().is_err_and(|error| error.reason == Reason::Forbidden) {
        found = image::loaded(&session.client).await;
    }
    match found {
        Err(error) if error.reason == Reason::Forbidden => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the IDs under which an image is loaded in the cluster, one for each architecture.
pub(crate) fn loaded_ids(loaded: &[LoadedImage], image: &str) -> Vec<String> {
    // The API server reports an invalid name.
    let Ok(name) = image.parse::<ImageName>() else { return Vec::new() };
    let name = name.to_string();
    loaded.iter().filter(|loaded| loaded.name == name).map(|loaded| loaded.id.clone()).collect()
}

/// Returns whether a build has something to build from. A file that was downloaded without its
/// repository may have `build` beside an `image` that is meant to be pulled.
pub(crate) fn has_dockerfile(build: &Build) -> bool {
    if build.inline_dockerfile.is_some() {
        return true;
    }
    if !build.context.is_absolute() {
        return true; // It is a URL.
    }
    match build.flags.iter().find(|(flag, _)| *flag == "file") {
        Some((_, Some(file))) => Path::new(file).exists(),
        _ => ["Dockerfile", "dockerfile"].iter().any(|name| build.context.join(name).exists()),
    }
}

/// Fails unless this machine can use a Docker Engine. The error says where the build would work.
pub(crate) async fn ensure_engine(session: &Session<'_>, build: &Build) -> Result<(), ApiError> {
    let query = Program::new("docker").arg("version").share_process_group().timeout(ENGINE_TIMEOUT);
    let Err(error) = query.run().await else { return Ok(()) };
    let nodes = list_if_allowed(session, &NODES).await?;
    let example = match nodes.iter().find(|node| node.as_node().runtime() == Some(DOCKER_RUNTIME)) {
        Some(node) => format!("node {}", node.name()),
        None => "a workstation with access to the cluster".to_owned(),
    };
    let because = format!(
        "{}: building needs Docker on the machine that runs this command, whatever runtime the nodes use: {}",
        build.location,
        error.plain_message()
    );
    Err(ApiError::new(Reason::BadRequest, format!("failed to build image {}", build.image), because).hint(format!(
        "run the command where Docker works, such as on {example}; or load the image with `quorate image load`, and \
         run `up --no-build`"
    )))
}

/// Builds an image, and loads it unless the cluster already has the result.
pub(crate) async fn build_and_load(session: &mut Session<'_>, build: &Build, is_quiet: bool) -> Result<(), CliError> {
    Box::pin(ensure_engine(session, build)).await?;
    let Build { image, location, .. } = build;
    let failed = |mut error: ApiError| {
        error.what = format!("failed to build image {image}");
        error.because = format!("{location}: {}", error.because);
        error
    };
    let mut build = build.clone();
    if !build.flags.iter().any(|(flag, _)| *flag == "platform")
        && let Some(architecture) = foreign_architecture(session).await?
    {
        build.flags.push(("platform", Some(format!("linux/{architecture}"))));
    }
    // Attestations contain the build time, which would give every build a new image ID.
    let mut command = docker().args(arguments(&build, is_quiet)).env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
    if is_quiet {
        command = command.stdout(Stdio::null());
    } else {
        writeln!(session.console.err, "Building {}", build.image)?;
        command = command.stdout(io::stderr());
    }
    if let Some(text) = &build.inline_dockerfile {
        let file = temporary_file(text)
            .map_err(|error| failed(docker_error(format!("failed to write a temporary Dockerfile: {error}"))))?;
        command = command.stdin(file);
    }
    start(command).and_then(finish).map_err(failed)?;

    let inspect = docker().args(["image", "inspect", "--format={{.Id}}", "--", &build.image]);
    let id = start(inspect.stdout(Stdio::piped())).and_then(finish).map_err(failed)?;
    load(session, &build.image, id.trim()).await
}

/// Returns the architecture of most nodes, if none has that of this machine's engine.
async fn foreign_architecture(session: &Session<'_>) -> Result<Option<String>, ApiError> {
    let nodes = list_if_allowed(session, &NODES).await?;
    let of_nodes: Vec<&str> = nodes.iter().filter_map(|node| node.as_node().architecture()).collect();
    let own = start(docker().args(["version", "--format={{.Server.Arch}}"]).stdout(Stdio::piped())).and_then(finish)?;
    Ok(select_architecture(own.trim(), &of_nodes).map(str::to_owned))
}

fn select_architecture<'a>(own: &str, of_nodes: &[&'a str]) -> Option<&'a str> {
    let count = |name: &&str| of_nodes.iter().filter(|other| *other == name).count();
    // A witness reports no architecture.
    of_nodes.iter().copied().filter(|name| !name.is_empty()).max_by_key(count).filter(|_| !of_nodes.contains(&own))
}

/// Loads an image of this machine's engine, unless the cluster has it under that name.
pub(crate) async fn load(session: &mut Session<'_>, name: &str, id: &str) -> Result<(), CliError> {
    let is_loaded = |loaded: Option<Vec<LoadedImage>>| {
        loaded_ids(&loaded.unwrap_or_default(), name).iter().any(|loaded| loaded == id)
    };
    if is_loaded(loaded_images(session, vec![name.to_owned()]).await?) {
        return Ok(());
    }
    let partial = Box::pin(load_missing_layers(session, name)).await;
    if is_loaded(loaded_images(session, vec![name.to_owned()]).await?) {
        return Ok(());
    }
    // The partial upload fails if the node has lost a layer meanwhile, or if another node has received the upload. An
    // upload of the whole image works in both cases.
    if let Err(error) = partial {
        writeln!(session.console.err, "note: failed to send only the new layers of {name}: {}", error.cause())?;
    }
    let mut save = start(docker().args(["save", "--", name]).stdout(Stdio::piped()))?;
    let mut archive = save.stdout.take().ok_or_else(|| docker_error("`docker save` has no output".to_owned()))?;
    let result = upload(session, &mut archive).await;
    // Closing the pipe ends `docker save` if the upload has failed.
    drop(archive);
    let saved = finish(save);
    // A node that is down must not stop the deployment. It fetches the image when a pod needs it.
    if result.is_err() && !is_loaded(loaded_images(session, vec![name.to_owned()]).await?) {
        return result;
    }
    Ok(saved.map(drop)?)
}

/// Loads an image without the layers that the node already has. Does nothing if the node has none of the layers, or
/// cannot count them.
async fn load_missing_layers(session: &mut Session<'_>, name: &str) -> Result<(), CliError> {
    let inspect = docker().args(["image", "inspect", "--format={{range .RootFS.Layers}}{{.}} {{end}}", "--", name]);
    let layers: Vec<String> =
        start(inspect.stdout(Stdio::piped())).and_then(finish)?.split_whitespace().map(str::to_owned).collect();
    let total = layers.len();
    let request = image::in_namespace(session.namespace(), ImageAction::CountLayers(layers));
    let present = match image::wait_for_result(&session.client, &request, |_| ()).await {
        Ok(ImageResponse::Received(present @ 1..)) => usize::try_from(present).unwrap_or(0).min(total),
        // A fault recurs in the upload of the whole image, which reports it.
        _ => return Ok(()),
    };
    // An archive names its layers only at its end, so it is read twice.
    let (mut whole, mut filtered) = (tempfile::tempfile()?, tempfile::tempfile()?);
    start(docker().args(["save", "--", name]).stdout(whole.try_clone()?)).and_then(finish)?;
    let invalid = |error: ArchiveError| docker_error(error.to_string());
    whole.rewind()?;
    let filter = LayerFilter::scan(BufReader::new(&whole), present).map_err(invalid)?;
    whole.rewind()?;
    filter.copy(BufReader::new(&whole), &mut filtered).map_err(invalid)?;
    let size = format::size(filtered.stream_position()?);
    filtered.rewind()?;
    writeln!(session.console.err, "Sending {} of {total} layers ({size})", total - present)?;
    upload(session, &mut filtered).await
}

async fn upload(session: &mut Session<'_>, archive: &mut dyn Read) -> Result<(), CliError> {
    let load = Load { archives: vec!["-".into()], selector: String::new() };
    quorate_commands::run(session, Verb::Image(Image::Load(load)), archive).await
}

/// Returns the arguments of `docker`. Each value is joined to its flag, so none is read as a flag.
fn arguments(build: &Build, is_quiet: bool) -> Vec<OsString> {
    let flags = build.flags.iter().map(|(flag, value)| match value {
        Some(value) => format!("--{flag}={value}"),
        None => format!("--{flag}"),
    });
    let mut words = vec!["build".to_owned(), format!("--tag={}", build.image)];
    words.extend(flags);
    if build.inline_dockerfile.is_some() {
        words.push("--file=-".to_owned());
    }
    words.extend(is_quiet.then(|| "--quiet".to_owned()));
    words.into_iter().map(OsString::from).chain(["--".into(), build.context.clone().into()]).collect()
}

/// Returns an unnamed file from which `text` can be read. Unlike a pipe, it needs no concurrent writer.
fn temporary_file(text: &str) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(text.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

/// Prepares a call whose messages go to the terminal.
fn docker() -> Program {
    Program::new("docker").foreground().stdin(Stdio::null())
}

fn start(command: Program) -> Result<Child, ApiError> {
    command.spawn_detached().map_err(|error| docker_error(format!("failed to run `docker`: {error}")))
}

/// Waits for `docker` and returns its output, if that is captured.
fn finish(child: Child) -> Result<String, ApiError> {
    let output = child.wait_with_output().map_err(|error| docker_error(format!("`docker` was lost: {error}")))?;
    if !output.status.success() {
        return Err(docker_error(format!("`docker` failed with {}", output.status)).hint("see its output above"));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn docker_error(because: String) -> ApiError {
    ApiError::new(Reason::BadRequest, "failed to export an image from this machine", because)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_built_for_the_nodes_only_if_none_could_run_it() {
        assert_eq!(select_architecture("arm64", &["amd64", "", "", "riscv64", "amd64", ""]), Some("amd64"));
        assert_eq!(select_architecture("arm64", &["amd64", "amd64", "arm64"]), None);
        assert_eq!(select_architecture("arm64", &[]), None);
    }

    #[test]
    fn inline_dockerfile_is_read_from_its_start() {
        let file = temporary_file("FROM base\n").unwrap();
        assert_eq!(io::read_to_string(file).unwrap(), "FROM base\n");
    }
}
