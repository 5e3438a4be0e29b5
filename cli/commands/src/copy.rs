//! `quorate cp`: copy files and directories between this machine and containers.
//!
//! As in `kubectl`, a directory copied from a pod takes the local name, and a source copied into a
//! directory in a pod keeps its own name. The container does not need `tar` or any other program.
//!
//! Invariant: data from a container is written only at or below the local destination path.

mod pack;
mod unpack;

use std::{
    io,
    path::{Path, PathBuf},
};

use futures_util::{Stream, StreamExt as _, future::LocalBoxFuture};
use quorate_objects::{accessors::Container, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        streaming::{Connect, Input, StreamKind},
    },
};

use self::{
    pack::Owner,
    unpack::{EntryKind, Unpacked},
};
pub(crate) use self::{
    pack::with_path,
    unpack::{plain_path, unpack_entries},
};
use quorate_args::Copy;
use quorate_client::{
    client::unexpected,
    error::CliError,
    session::Session,
    terminal::blocking_io::{self, ChannelReader, ChannelWriter},
};

use crate::resource::pod_selection;

/// Maximum number of symlinks followed when resolving a path, as in the kernel.
const MAX_LINKS: usize = 40;

/// The source or destination of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
enum CopyLocation {
    Local(PathBuf),
    Remote { namespace: Option<String>, pod: String, path: String },
}

/// A reference to a container in a pod.
struct ContainerRef {
    namespace: String,
    pod: String,
    container: Option<String>,
}

impl ContainerRef {
    /// Creates the reference. If `namespace` is given, it also becomes the session's namespace.
    fn new(session: &mut Session<'_>, namespace: Option<String>, pod: String, container: Option<String>) -> Self {
        if namespace.is_some() {
            session.named_namespace = namespace;
        }
        Self { namespace: session.namespace().to_owned(), pod, container }
    }

    fn connect(&self, purpose: StreamKind) -> Connect {
        Connect {
            namespace: self.namespace.clone(),
            pod: self.pod.clone(),
            container: self.container.clone(),
            purpose,
            requested_by: None,
        }
    }
}

/// The place of a source whose destination is an existing directory in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// The source becomes an entry of the directory.
    Inside,
    /// The source's entries are added to the directory.
    Merged,
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Copy) -> Result<(), CliError> {
    copy(session, arguments, Placement::Inside).await
}

/// Copies in either direction.
pub fn copy<'a>(
    session: &'a mut Session<'_>,
    arguments: Copy,
    placement: Placement,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let Copy { from, to, container } = arguments;
        let skipped = match (parse_location(&from), parse_location(&to)) {
            (CopyLocation::Local(from), CopyLocation::Remote { namespace, pod, path }) => {
                let remote = ContainerRef::new(session, namespace, pod, container);
                send(session, &from, remote, &path, placement).await?
            }
            (CopyLocation::Remote { namespace, pod, path }, CopyLocation::Local(to)) => {
                let remote = ContainerRef::new(session, namespace, pod, container);
                fetch(session, remote, &path, &to).await?
            }
            _ => {
                let because = "exactly one of the two paths must be in a pod";
                return Err(CliError::usage("failed to copy", because, "use POD:PATH for the path in the pod"));
            }
        };
        for what in skipped {
            writeln!(session.console.err, "note: {what}")?;
        }
        Ok(())
    })
}

/// Parses `PATH`, `POD:PATH` or `NAMESPACE/POD:PATH`.
fn parse_location(text: &str) -> CopyLocation {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|char| char.is_ascii_alphanumeric() || "-.".contains(char))
    };
    let remote = text.split_once(':').and_then(|(pod, path)| {
        let (namespace, pod) = match pod.split_once('/') {
            Some((namespace, pod)) => (Some(namespace), pod),
            None => (None, pod),
        };
        let names = namespace.into_iter().chain([pod]).all(is_name);
        names.then(|| CopyLocation::Remote {
            namespace: namespace.map(str::to_owned),
            pod: pod.to_owned(),
            path: path.to_owned(),
        })
    });
    remote.unwrap_or_else(|| CopyLocation::Local(text.into()))
}

/// Copies from a pod. Returns a message for each skipped entry.
async fn fetch(
    session: &mut Session<'_>,
    mut remote: ContainerRef,
    path: &str,
    to: &Path,
) -> Result<Vec<String>, CliError> {
    if remote.container.is_none() {
        let pod = pod_selection::get_pod(session, &remote.pod).await?;
        remote.container = pod_selection::select_container(session, &pod, None)?;
    }
    let name = Path::new(path).file_name().map(ToOwned::to_owned);
    let mut requested = PathBuf::from(path);
    for _ in 0..MAX_LINKS {
        let (name, to) = (name.clone(), to.to_owned());
        let read = move |archive| unpack::unpack(archive, &to, name.as_deref());
        match receive(session, &remote, &requested, read).await? {
            Unpacked::All { skipped } => return Ok(skipped),
            Unpacked::Link(target) => requested = resolve_link(&requested, &target),
        }
    }
    Err(too_many_links(&remote, path).into())
}

/// Copies to a pod. Returns a message for each skipped entry.
async fn send(
    session: &mut Session<'_>,
    from: &Path,
    mut remote: ContainerRef,
    path: &str,
    placement: Placement,
) -> Result<Vec<String>, CliError> {
    let failed = |error: io::Error| {
        let what = format!("failed to copy {} to pod/{}", from.display(), remote.pod);
        ApiError::new(Reason::Invalid, what, error.to_string())
    };
    let found = from.canonicalize().map_err(|error| failed(with_path(from, &error)))?;
    let pod = pod_selection::get_pod(session, &remote.pod).await?;
    remote.container = pod_selection::select_container(session, &pod, remote.container.take())?;
    let owner = owner(&pod, remote.container.as_deref());
    let to = Path::new(path);
    let (directory, name) = match (to.file_name(), from.file_name().or_else(|| found.file_name())) {
        (Some(name), own) => match (is_directory(session, &remote, to).await?, own) {
            (true, Some(own)) if placement == Placement::Inside => (to, own),
            // `Path` ignores the slash, so the file would get the name that was meant for its directory.
            (false, _) if path.ends_with('/') && !found.is_dir() => {
                let because = format!("{path} is not a directory in the container");
                let error = failed(io::Error::other(because));
                return Err(error.hint("create the directory, or name the file without a final slash").into());
            }
            _ => (to.parent().unwrap_or(to), name),
        },
        (None, Some(own)) => (to, own),
        (None, None) => {
            return Err(CliError::usage(
                "failed to copy",
                "neither path has a file name",
                "specify a name for the destination",
            ));
        }
    };

    let directory = if directory == Path::new("") { ".".to_owned() } else { directory.to_string_lossy().into_owned() };
    let connect = remote.connect(StreamKind::Write { path: directory });
    let request = Request::Connect(connect.clone());
    let (mut input_sender, mut responses) = session.client.connect(connect).await?;
    let (sender, mut receiver) = blocking_io::chunk_channel();
    let name = PathBuf::from(name);
    let packed = tokio::task::spawn_blocking(move || pack::pack(ChannelWriter(sender), &found, &name, owner));
    let mut skipped = Vec::new();
    let upload = async {
        while let Some(chunk) = receiver.recv().await {
            if input_sender.send(Input::Data(chunk)).await.is_err() {
                // The response stream will report why the peer stopped reading.
                return std::future::pending().await;
            }
        }
        skipped = packed.await.map_err(io::Error::other).flatten().map_err(failed)?;
        // This fails only if the peer has stopped reading.
        let _ = input_sender.send(Input::End).await;
        std::future::pending().await
    };
    let ended = tokio::select! {
        response = responses.next() => response.unwrap_or(Ok(Response::End))?,
        failed = upload => return failed,
    };
    match ended {
        Response::End => Ok(skipped),
        response => Err(unexpected(&request, &response).into()),
    }
}

/// Returns whether a path in a container is a directory or a symlink to one.
async fn is_directory(session: &Session<'_>, remote: &ContainerRef, path: &Path) -> Result<bool, ApiError> {
    let mut requested = path.to_owned();
    for _ in 0..MAX_LINKS {
        // The first entry decides. The container's user may be unable to read the rest of a directory.
        let (kind_sender, mut kind_receiver) = tokio::sync::oneshot::channel();
        // Sending fails only if the copy was cancelled.
        let read = move |archive| unpack::kind(archive).map(|kind| drop(kind_sender.send(kind)));
        let received = receive(session, remote, &requested, read).await;
        match kind_receiver.try_recv().or_else(|_| received.map(|()| EntryKind::Other)) {
            Ok(EntryKind::Directory) => return Ok(true),
            Ok(EntryKind::Link(target)) => requested = resolve_link(&requested, &target),
            Ok(EntryKind::Other) => return Ok(false),
            Err(error) if error.reason == Reason::NotFound => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Err(too_many_links(remote, &path.to_string_lossy()))
}

/// Streams an archive from a container to `read`, which runs on a blocking thread and may stop
/// before the end.
async fn receive<T: Send + 'static>(
    session: &Session<'_>,
    remote: &ContainerRef,
    path: &Path,
    read: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let connect = remote.connect(StreamKind::Read { path: path.to_string_lossy().into_owned() });
    let undone = connect.failure_summary();
    let request = Request::Connect(connect.clone());
    // Keep the sending half open, because closing it signals a disconnect.
    let (_input_sender, responses) = session.client.connect(connect).await?;
    read_responses(&request, responses, &undone, read).await
}

/// Streams the data of a request's responses to `read`, which runs on a blocking thread. `what` names its failure.
pub(crate) async fn read_responses<T: Send + 'static>(
    request: &Request,
    mut responses: impl Stream<Item = Result<Response, ApiError>> + Unpin,
    what: &str,
    read: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let (sender, receiver) = blocking_io::chunk_channel();
    let reading = tokio::task::spawn_blocking(move || read(ChannelReader::new(receiver)));
    let mut lost = None;
    while let Some(response) = responses.next().await {
        lost = match response {
            // The reader stops when it is done or has failed. Its result is checked below.
            Ok(Response::Data(chunk)) => match sender.send(chunk).await {
                Ok(()) => continue,
                Err(_) => None,
            },
            Ok(Response::End) => None,
            Ok(response) => Some(unexpected(request, &response)),
            Err(api_error) => Some(api_error),
        };
        break;
    }
    drop(sender);
    let read = reading.await.map_err(io::Error::other).flatten();
    match lost {
        Some(api_error) => Err(api_error),
        None => read.map_err(|error| ApiError::new(Reason::Invalid, what, error.to_string())),
    }
}

/// Resolves a symlink's target relative to the link.
fn resolve_link(link: &Path, target: &Path) -> PathBuf {
    // An absolute target replaces the whole path.
    link.parent().unwrap_or(Path::new("/")).join(target)
}

fn too_many_links(remote: &ContainerRef, path: &str) -> ApiError {
    let because = format!("{path}: too many levels of symbolic links (limit {MAX_LINKS})");
    ApiError::new(Reason::Invalid, format!("failed to copy to or from pod/{}", remote.pod), because)
}

/// Returns the owner for files copied to a container: its `runAsUser` and `runAsGroup`, if set.
fn owner(pod: &Object, container: Option<&str>) -> Owner {
    let (own, spec) = (pod_selection::container_spec(pod, container), pod.as_pod().spec());
    Owner {
        user: own.and_then(Container::run_as_user).or(spec.run_as_user()).unwrap_or_default(),
        group: own.and_then(Container::run_as_group).or(spec.run_as_group()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests;
