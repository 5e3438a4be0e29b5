//! `quorate cp`: copies files and directories between this machine and containers.
//!
//! As with `kubectl`, a directory of a pod becomes the one that is named here, and what is copied into a directory of a pod keeps its name
//! there. Containers need no program for it.
//!
//! Invariant: what a container sends is written below the path that was named here, and nowhere else.

mod pack;
mod unpack;

use std::{
    io,
    path::{Path, PathBuf},
};

use futures_util::StreamExt as _;
use quorate_objects::object::Object;
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer, Request,
        streaming::{Connect, Input, Purpose},
    },
};

use self::{
    pack::Owner,
    unpack::{Kind, Unpacked},
};
use crate::{
    args::Copy,
    client::unexpected,
    error::Failure,
    resource::pod_selection,
    session::Session,
    terminal::blocking_io::{self, Arriving, Leaving},
};

/// How many links are followed to what was named, as in the kernel.
const MAX_LINKS: usize = 40;

/// What is copied, or where to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Side {
    Here(PathBuf),
    There { namespace: Option<String>, pod: String, path: String },
}

/// A container.
struct There {
    namespace: String,
    pod: String,
    container: Option<String>,
}

impl There {
    /// A container as it was named. The session's namespace is the pod's from now on.
    fn new(session: &mut Session<'_>, namespace: Option<String>, pod: String, container: Option<String>) -> Self {
        if namespace.is_some() {
            session.named_namespace = namespace;
        }
        Self { namespace: session.namespace().to_owned(), pod, container }
    }

    fn connect(&self, purpose: Purpose) -> Connect {
        Connect {
            namespace: self.namespace.clone(),
            pod: self.pod.clone(),
            container: self.container.clone(),
            purpose,
            asked_by: None,
        }
    }
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Copy) -> Result<(), Failure> {
    let Copy { from, to, container } = arguments;
    let left_out = match (side(&from), side(&to)) {
        (Side::Here(from), Side::There { namespace, pod, path }) => {
            let there = There::new(session, namespace, pod, container);
            send(session, &from, there, &path).await?
        }
        (Side::There { namespace, pod, path }, Side::Here(to)) => {
            let there = There::new(session, namespace, pod, container);
            fetch(session, there, &path, &to).await?
        }
        _ => {
            let because = "one of the two must be in a pod, and the other here";
            return Err(Failure::usage("nothing was copied", because, "write POD:PATH for what is in a pod"));
        }
    };
    for what in left_out {
        writeln!(session.console.err, "note: {what}")?;
    }
    Ok(())
}

/// Reads `PATH`, `POD:PATH` or `NAMESPACE/POD:PATH`.
fn side(text: &str) -> Side {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|char| char.is_ascii_alphanumeric() || "-.".contains(char))
    };
    let there = text.split_once(':').and_then(|(pod, path)| {
        let (namespace, pod) = match pod.split_once('/') {
            Some((namespace, pod)) => (Some(namespace), pod),
            None => (None, pod),
        };
        let names = namespace.into_iter().chain([pod]).all(is_name);
        names.then(|| Side::There {
            namespace: namespace.map(str::to_owned),
            pod: pod.to_owned(),
            path: path.to_owned(),
        })
    });
    there.unwrap_or_else(|| Side::Here(text.into()))
}

/// Copies from a pod, and returns what was left out, and why.
async fn fetch(session: &mut Session<'_>, mut there: There, path: &str, to: &Path) -> Result<Vec<String>, Failure> {
    if there.container.is_none() {
        let pod = pod_selection::known(session, &there.pod).await?;
        there.container = pod_selection::container(session, &pod, None)?;
    }
    let name = Path::new(path).file_name().map(ToOwned::to_owned);
    let mut asked = PathBuf::from(path);
    for _ in 0..MAX_LINKS {
        let (name, to) = (name.clone(), to.to_owned());
        let read = move |archive| unpack::unpack(archive, &to, name.as_deref());
        match receive(session, &there, &asked, read).await? {
            Unpacked::All { left_out } => return Ok(left_out),
            Unpacked::Link(target) => asked = followed(&asked, &target),
        }
    }
    Err(too_many_links(&there, path).into())
}

/// Copies to a pod, and returns what was left out, and why.
async fn send(session: &mut Session<'_>, from: &Path, mut there: There, path: &str) -> Result<Vec<String>, Failure> {
    let failed = |error: io::Error| {
        let what = format!("{} was not copied to pod/{}", from.display(), there.pod);
        Refusal::new(Reason::Invalid, what, error.to_string())
    };
    let found = from.canonicalize().map_err(|error| failed(pack::at(from, &error)))?;
    let pod = pod_selection::known(session, &there.pod).await?;
    there.container = pod_selection::container(session, &pod, there.container.take())?;
    let owner = owner(&pod, there.container.as_deref());
    let to = Path::new(path);
    let (directory, name) = match (to.file_name(), from.file_name().or_else(|| found.file_name())) {
        (Some(name), own) => match (is_directory(session, &there, to).await?, own) {
            (true, Some(own)) => (to, own),
            _ => (to.parent().unwrap_or(to), name),
        },
        (None, Some(own)) => (to, own),
        (None, None) => {
            return Err(Failure::usage("nothing was copied", "neither path has a name", "name what it is to become"));
        }
    };

    let directory = if directory == Path::new("") { ".".to_owned() } else { directory.to_string_lossy().into_owned() };
    let connect = there.connect(Purpose::Write { path: directory });
    let request = Request::Connect(connect.clone());
    let (mut speech, mut answers) = session.client.connect(connect).await?;
    let (sender, mut receiver) = blocking_io::way();
    let name = PathBuf::from(name);
    let packed = tokio::task::spawn_blocking(move || pack::pack(Leaving(sender), &found, &name, owner));
    let mut left_out = Vec::new();
    let says = async {
        while let Some(piece) = receiver.recv().await {
            if speech.say(Input::Data(piece)).await.is_err() {
                // Why nobody listens any more is on its way.
                return std::future::pending().await;
            }
        }
        left_out = packed.await.map_err(io::Error::other).flatten().map_err(failed)?;
        // It fails only if nobody listens any more.
        let _ = speech.say(Input::End).await;
        std::future::pending().await
    };
    let ended = tokio::select! {
        answer = answers.next() => answer.unwrap_or(Ok(Answer::End))?,
        failed = says => return failed,
    };
    match ended {
        Answer::End => Ok(left_out),
        answer => Err(unexpected(&request, &answer).into()),
    }
}

/// Whether a path in a container is a directory, or leads to one.
async fn is_directory(session: &Session<'_>, there: &There, path: &Path) -> Result<bool, Refusal> {
    let mut asked = path.to_owned();
    for _ in 0..MAX_LINKS {
        match receive(session, there, &asked, unpack::kind).await {
            Ok(Kind::Directory) => return Ok(true),
            Ok(Kind::Link(target)) => asked = followed(&asked, &target),
            Ok(Kind::Other) => return Ok(false),
            Err(refusal) if refusal.reason == Reason::NotFound => return Ok(false),
            Err(refusal) => return Err(refusal),
        }
    }
    Err(too_many_links(there, &path.to_string_lossy()))
}

/// Has an archive of a container read on a thread that may wait for files. Who reads it may have enough before its end.
async fn receive<T: Send + 'static>(
    session: &Session<'_>,
    there: &There,
    path: &Path,
    read: impl FnOnce(Arriving) -> io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    let connect = there.connect(Purpose::Read { path: path.to_string_lossy().into_owned() });
    let undone = connect.undone();
    let request = Request::Connect(connect.clone());
    // Our side stays open: closed, it would say that we have gone.
    let (_speech, mut answers) = session.client.connect(connect).await?;
    let (sender, receiver) = blocking_io::way();
    let reading = tokio::task::spawn_blocking(move || read(Arriving::new(receiver)));
    let mut lost = None;
    while let Some(answer) = answers.next().await {
        lost = match answer {
            // It stops to listen when it has enough, or has failed, which it tells.
            Ok(Answer::Data(piece)) => match sender.send(piece).await {
                Ok(()) => continue,
                Err(_) => None,
            },
            Ok(Answer::End) => None,
            Ok(answer) => Some(unexpected(&request, &answer)),
            Err(refusal) => Some(refusal),
        };
        break;
    }
    drop(sender);
    let read = reading.await.map_err(io::Error::other).flatten();
    match lost {
        Some(refusal) => Err(refusal),
        None => read.map_err(|error| Refusal::new(Reason::Invalid, undone, error.to_string())),
    }
}

/// Where a link leads.
fn followed(link: &Path, target: &Path) -> PathBuf {
    // An absolute target replaces all before it.
    link.parent().unwrap_or(Path::new("/")).join(target)
}

fn too_many_links(there: &There, path: &str) -> Refusal {
    let because = format!("{path} leads through more links than the limit of {MAX_LINKS}");
    Refusal::new(Reason::Invalid, format!("nothing was copied between here and pod/{}", there.pod), because)
}

/// To whom files belong that are copied to a container: whom it runs as, if its pod says that.
fn owner(pod: &Object, container: Option<&str>) -> Owner {
    let own = pod_selection::specified(pod, container).map(|container| &container["securityContext"]);
    let id = |field: &str| {
        let own = own.and_then(|own| own[field].as_u64());
        own.or_else(|| pod.at(&["spec", "securityContext", field])?.as_u64()).unwrap_or_default()
    };
    Owner { user: id("runAsUser"), group: id("runAsGroup") }
}

#[cfg(test)]
mod tests;
