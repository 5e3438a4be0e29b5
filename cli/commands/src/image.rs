//! `quorate image`: load images into the cluster without a registry.
//!
//! An archive is uploaded to one node in chunks addressed by offset. The other nodes then fetch its
//! images peer to peer. Only one chunk is in memory at a time, and every retried step is
//! idempotent.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_args::{Image, Load};
use quorate_client::{
    client::{Client, is_retryable, unexpected},
    error::CliError,
    output::{self, progress::Progress},
    session::{Filter, Session},
};
use quorate_objects::kinds::NODES;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::{
        Request, Response,
        image::{ImageAction, ImageRequest, ImageResponse, LoadedImage, UPLOAD_CHUNK_SIZE},
    },
};
use tokio::time::{Instant, sleep, timeout};

/// Number of nodes that fetch images concurrently. Nodes that have finished serve the later ones.
const FETCH_CONCURRENCY: usize = 3;
/// Maximum number of attempts after transient errors.
const MAX_ATTEMPTS: usize = 5;
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Interval between progress messages if there is no terminal for a progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The summary line of upload errors.
const LOAD_FAILED: &str = "failed to load images";

pub(crate) async fn run(session: &mut Session<'_>, verb: Image, stdin: &mut dyn Read) -> Result<(), CliError> {
    match verb {
        Image::Load(arguments) => load(session, arguments, stdin).await,
        Image::List => list(session).await,
        Image::Remove { names } => remove(session, names).await,
    }
}

async fn load(session: &mut Session<'_>, arguments: Load, mut stdin: &mut dyn Read) -> Result<(), CliError> {
    let filter = Filter::labelled(arguments.selector);
    let nodes = match session.list(&NODES, &filter).await {
        // The nodes then fetch an image when they need it.
        Err(error) if error.reason == Reason::Forbidden && filter.labels.is_empty() => Vec::new(),
        listed => listed?,
    };
    let nodes: BTreeSet<String> = nodes.iter().map(|node| node.name().to_owned()).collect();
    // A mistyped name must fail before the archives ahead of it are loaded.
    for archive in arguments.archives.iter().filter(|archive| archive.as_path() != Path::new("-")) {
        std::fs::metadata(archive).map_err(|error| read_error(&archive.display().to_string(), &error))?;
    }
    let mut failures = Vec::new();
    for archive in &arguments.archives {
        let is_stdin = archive == Path::new("-");
        let name = if is_stdin { "standard input".to_owned() } else { archive.display().to_string() };
        let sent = if is_stdin {
            send(session, &name, &mut stdin, None).await
        } else {
            let mut file = File::open(archive).map_err(|error| read_error(&name, &error))?;
            let mut rewindable = file.try_clone().map_err(|error| read_error(&name, &error))?;
            send(session, &name, &mut file, Some(&mut rewindable)).await
        };
        let Loaded { images, namespace } = match sent {
            // The node does not know the file's name, so its errors do not say which archive failed.
            Err(CliError::Api(mut errors)) if arguments.archives.len() > 1 => {
                for error in &mut errors {
                    error.what = format!("{name}: {}", error.what);
                }
                return Err(CliError::Api(errors));
            }
            sent => sent?,
        };
        // A name has one image for each architecture.
        let names: BTreeSet<&str> = images.iter().map(|image| image.name.as_str()).collect();
        for name in &names {
            writeln!(session.console.out, "image/{name} loaded")?;
        }
        if let Some(namespace) = namespace {
            writeln!(
                session.console.err,
                "note: only namespace {namespace} has it; an administrator loads images for all"
            )?;
            continue;
        }
        let failed = distribute(session, &images, &nodes).await?;
        if !failed.is_empty() {
            // The command fails, so it must say what it has changed nonetheless.
            for name in &names {
                writeln!(
                    session.console.err,
                    "image/{name} stays loaded, and new rollouts use it; {} of {} nodes failed to fetch it, and \
                     will retry when a pod needs it",
                    failed.len(),
                    nodes.len()
                )?;
            }
        }
        failures.extend(failed);
    }
    CliError::if_any(failures)
}

/// The images of an archive.
struct Loaded {
    images: Vec<LoadedImage>,
    /// The namespace to which they are limited, if the user may not load images for the cluster.
    namespace: Option<String>,
}

/// An archive that a node has received.
struct Uploaded {
    id: RequestId,
    size: u64,
    /// See [`Loaded::namespace`].
    namespace: Option<String>,
}

/// Uploads an archive to a node and registers its images. If the node is lost and the archive is
/// `rewindable`, restarts the upload.
async fn send(
    session: &mut Session<'_>,
    name: &str,
    archive: &mut impl Read,
    mut rewindable: Option<&mut File>,
) -> Result<Loaded, CliError> {
    let metadata = rewindable.as_ref().and_then(|file| file.metadata().ok());
    let total = metadata.filter(std::fs::Metadata::is_file).map(|metadata| metadata.len());
    let mut attempt = 1;
    loop {
        let sent = match upload(session, name, archive, total).await {
            Ok(uploaded) => {
                let _progress = Progress::spinner(&format!("Importing {name}"));
                register_images(&session.client, uploaded).await
            }
            Err(CliError::Api(mut errors)) if errors.len() == 1 => Err(errors.remove(0)),
            Err(failure) => return Err(failure),
        };
        let api_error = match sent {
            Ok(images) => return Ok(images),
            Err(api_error) => api_error,
        };
        let lost = api_error.reason == Reason::Conflict || is_retryable(&api_error);
        match &mut rewindable {
            Some(rewindable) if lost && attempt < MAX_ATTEMPTS => {
                writeln!(session.console.err, "{name}: retrying upload: {}", api_error.because)?;
                rewindable.seek(SeekFrom::Start(0)).map_err(|error| read_error(name, &error))?;
                sleep(RETRY_DELAY).await;
            }
            _ => return Err(api_error.into()),
        }
        attempt += 1;
    }
}

/// Uploads an archive in chunks.
async fn upload(
    session: &mut Session<'_>,
    name: &str,
    archive: &mut impl Read,
    total: Option<u64>,
) -> Result<Uploaded, CliError> {
    let progress = Progress::bytes(&format!("Uploading {name}"), total);
    let upload = session.client.request_id();
    let (mut offset, mut last_report) = (0, Instant::now());
    let mut namespace: Option<String> = None;
    loop {
        let mut chunk = Vec::with_capacity(UPLOAD_CHUNK_SIZE);
        archive
            .by_ref()
            .take(UPLOAD_CHUNK_SIZE as u64)
            .read_to_end(&mut chunk)
            .map_err(|error| read_error(name, &error))?;
        let is_last = chunk.is_empty();
        let next = offset + chunk.len() as u64;
        let part = Bytes::from(chunk);
        let for_cluster = Request::Image(ImageRequest::Upload { upload, offset, part: part.clone() });
        let own = in_namespace(session.namespace(), ImageAction::Upload { upload, offset, part });
        let request = if namespace.is_some() { &own } else { &for_cluster };
        let response = match final_response(&session.client, request).await {
            Err(refusal) if refusal.reason == Reason::Forbidden && offset == 0 => {
                namespace = Some(session.namespace().to_owned());
                let hint = format!(
                    "an editor may load images for its namespace; this command has used {}, and -n selects another",
                    session.namespace()
                );
                final_response(&session.client, &own).await.map_err(|error| first_refusal(refusal.hint(hint), error))?
            }
            response => response?,
        };
        match response {
            ImageResponse::Received(received) if received == next => {
                progress.advance(next - offset);
                offset = next;
            }
            ImageResponse::Received(received) => {
                let because = format!("the node received {received} of the {next} bytes sent");
                return Err(ApiError::new(Reason::Conflict, LOAD_FAILED, because).hint("run the command again").into());
            }
            response => return Err(unexpected(request, &Response::Image(response)).into()),
        }
        if is_last {
            return Ok(Uploaded { id: upload, size: offset, namespace });
        }
        if !progress.is_visible() && last_report.elapsed() >= PROGRESS_INTERVAL {
            writeln!(session.console.err, "{name}: {} MiB sent", offset >> 20)?;
            last_report = Instant::now();
        }
    }
}

fn read_error(name: &str, error: &io::Error) -> ApiError {
    ApiError::new(Reason::NotFound, LOAD_FAILED, format!("{name}: {error}")).hint("check the file name")
}

/// Returns the final response to a short-lived request.
async fn final_response(client: &Client, request: &Request) -> Result<ImageResponse, ApiError> {
    let mut responses = client.request_all(request.clone()).await?;
    match responses.pop() {
        Some(Response::Image(ImageResponse::Working(_))) | None => Err(ended_early()),
        Some(Response::Image(response)) => Ok(response),
        Some(response) => Err(unexpected(request, &response)),
    }
}

/// Registers the images of an uploaded archive with the cluster.
async fn register_images(client: &Client, uploaded: Uploaded) -> Result<Loaded, ApiError> {
    let (request, Uploaded { id: upload, size, namespace }) = (client.request_id(), uploaded);
    let request = match &namespace {
        Some(namespace) => in_namespace(namespace, ImageAction::Load { request, upload, size }),
        None => Request::Image(ImageRequest::Load { request, upload, size }),
    };
    match wait_for_result(client, &request, |_| {}).await? {
        ImageResponse::Loaded(images) => Ok(Loaded { images, namespace }),
        response => Err(unexpected(&request, &Response::Image(response))),
    }
}

/// Waits for the result of a long-running request. Calls `progress` with the number of bytes
/// transferred.
pub async fn wait_for_result(
    client: &Client,
    request: &Request,
    progress: impl Fn(u64),
) -> Result<ImageResponse, ApiError> {
    let mut responses = client.stream(request).await?;
    while let Some(response) = responses.next().await {
        match response? {
            Response::Image(ImageResponse::Working(bytes)) => progress(bytes),
            Response::Image(response) => return Ok(response),
            response => return Err(unexpected(request, &response)),
        }
    }
    Err(ended_early())
}

fn ended_early() -> ApiError {
    ApiError::new(Reason::Timeout, "no response was received", "the node closed the stream early")
        .hint("it is safe to retry")
}

/// Makes each node fetch the images from its peers, and prints progress. Returns an error for each
/// node that failed.
async fn distribute(
    session: &mut Session<'_>,
    images: &[LoadedImage],
    nodes: &BTreeSet<String>,
) -> Result<Vec<ApiError>, CliError> {
    // Deduplicate by ID, because an image may have several names.
    let ids: BTreeMap<&str, &Vec<String>> = images.iter().map(|image| (image.id.as_str(), &image.nodes)).collect();
    let client = session.client.clone();
    let progress = RefCell::new(BTreeMap::new());
    let bar = Progress::items("Distributing to nodes", nodes.len());
    let got = |node: &String| {
        let (client, node, progress, bar) = (client.clone(), node.clone(), &progress, &bar);
        let missing: Vec<String> =
            ids.iter().filter(|(_, have)| !have.contains(&node)).map(|(id, _)| (*id).to_owned()).collect();
        let mut present = ids.len() - missing.len();
        async move {
            let mut unfit = None;
            for id in missing {
                let count = |bytes: u64| {
                    progress.borrow_mut().insert(node.clone(), bytes);
                    bar.set_message(&format!("{node}: {} MiB received", bytes >> 20));
                };
                match fetch(&client, &node, id, count).await {
                    Ok(()) => present += 1,
                    // The image is for another architecture.
                    Err(error) if error.reason == Reason::Invalid => unfit = Some(error.because),
                    Err(error) => return (node, Err(error)),
                }
            }
            (node, Ok(unfit.filter(|_| present == 0)))
        }
    };
    let mut in_flight = stream::iter(nodes.iter().map(got)).buffer_unordered(FETCH_CONCURRENCY);
    let mut failures = Vec::new();
    loop {
        match timeout(PROGRESS_INTERVAL, in_flight.next()).await {
            Ok(Some((node, got))) => {
                progress.borrow_mut().remove(&node);
                bar.advance(1);
                match got {
                    Ok(None) => writeln!(session.console.err, "node/{node} has the images")?,
                    Ok(Some(because)) => writeln!(session.console.err, "node/{node} skipped: {because}")?,
                    Err(error) => failures.push(error),
                }
            }
            Ok(None) => break,
            Err(_) if bar.is_visible() => {}
            Err(_) => {
                for (node, bytes) in progress.borrow().iter() {
                    writeln!(session.console.err, "node/{node}: {} MiB received", bytes >> 20)?;
                }
            }
        }
    }
    Ok(failures)
}

async fn fetch(client: &Client, node: &str, id: String, progress: impl Fn(u64)) -> Result<(), ApiError> {
    let request = Request::Image(ImageRequest::Fetch { node: node.to_owned(), id });
    for attempt in 1.. {
        match wait_for_result(client, &request, &progress).await {
            Ok(ImageResponse::Done) => break,
            Ok(response) => return Err(unexpected(&request, &Response::Image(response))),
            Err(error) if is_retryable(&error) && attempt < MAX_ATTEMPTS => sleep(RETRY_DELAY).await,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the request for an action on the images of a namespace.
pub fn in_namespace(namespace: &str, action: ImageAction) -> Request {
    Request::Image(ImageRequest::InNamespace { namespace: namespace.to_owned(), action })
}

/// Returns the error of a request for the cluster, unless the same request for the namespace has got further.
fn first_refusal(for_cluster: ApiError, for_namespace: ApiError) -> ApiError {
    let is_refused = matches!(for_namespace.reason, Reason::Forbidden | Reason::NotFound);
    if is_refused { for_cluster } else { for_namespace }
}

/// Sends a request whose response is a list of images.
pub async fn request_images(client: &Client, request: &Request) -> Result<Vec<LoadedImage>, ApiError> {
    match final_response(client, request).await? {
        ImageResponse::Images(images) | ImageResponse::Loaded(images) => Ok(images),
        response => Err(unexpected(request, &Response::Image(response))),
    }
}

/// Returns the images that are loaded for the cluster.
pub async fn loaded(client: &Client) -> Result<Vec<LoadedImage>, ApiError> {
    request_images(client, &Request::Image(ImageRequest::List)).await
}

async fn list(session: &mut Session<'_>) -> Result<(), CliError> {
    let of_cluster = loaded(&session.client).await;
    let own = request_images(&session.client, &in_namespace(session.namespace(), ImageAction::List)).await;
    let images = match (of_cluster, own) {
        (Ok(mut images), Ok(own)) => {
            images.retain(|image| own.iter().all(|other| other.name != image.name));
            [images, own].concat()
        }
        (Ok(images), Err(error)) if error.reason == Reason::Forbidden => images,
        (Err(error), Ok(own)) if error.reason == Reason::Forbidden => own,
        (Err(error), _) | (_, Err(error)) => return Err(error.into()),
    };
    if images.is_empty() {
        writeln!(session.console.err, "No loaded images found")?;
        return Ok(());
    }
    let rows = images.into_iter().map(|image| {
        let nodes = if image.nodes.is_empty() { "<none>".to_owned() } else { image.nodes.join(",") };
        vec![image.name, short_id(&image.id), nodes]
    });
    output::table(&["IMAGE", "ID", "NODES"], rows, session.console.out)?;
    Ok(())
}

/// Abbreviates an image ID as `docker images` does.
fn short_id(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(12).collect()
}

async fn remove(session: &mut Session<'_>, names: Vec<String>) -> Result<(), CliError> {
    let mut failures = Vec::new();
    for name in names {
        let request = session.client.request_id();
        let own = in_namespace(session.namespace(), ImageAction::Remove { request, name: name.clone() });
        let request = Request::Image(ImageRequest::Remove { request, name: name.clone() });
        let removed = match final_response(&session.client, &request).await {
            Err(refusal) if matches!(refusal.reason, Reason::Forbidden | Reason::NotFound) => {
                final_response(&session.client, &own).await.map_err(|error| first_refusal(refusal, error))
            }
            removed => removed,
        };
        match removed {
            Ok(_) => writeln!(session.console.out, "image/{name} removed")?,
            Err(error) => failures.push(error),
        }
    }
    CliError::if_any(failures)
}

#[cfg(test)]
mod tests;
