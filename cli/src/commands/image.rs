//! `quorate image`: gives the cluster images that no registry has.
//!
//! An archive goes to one node in pieces, each asked for by where it begins; the nodes then get its images from each other.
//!
//! Invariant: of an archive no more than a piece is in memory; whatever is done again after a failure does nothing twice.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use quorate_objects::kinds::NODES;
use quorate_proto::{
    error::{Reason, Refusal},
    ids::RequestId,
    rpc::{
        Answer, Request,
        image::{ImageAnswer, ImageRequest, LoadedImage, PIECE},
    },
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    args::{Image, Load},
    client::{Client, may_pass, unexpected},
    error::Failure,
    output::Aligned,
    session::{Filter, Session},
};

/// Nodes that get images at the same time: the first ones help the others.
const AT_ONCE: usize = 3;
/// How often something is tried that may pass.
const TRIES: usize = 5;
/// How long to wait before it is tried again.
const RETRY: Duration = Duration::from_secs(2);
/// How often it is said how far an archive is.
const TELL: Duration = Duration::from_secs(5);
/// What was not done if an archive did not arrive.
const NOT_LOADED: &str = "the images were not loaded";

pub(crate) async fn run(session: &mut Session<'_>, verb: Image, stdin: &mut dyn Read) -> Result<(), Failure> {
    match verb {
        Image::Load(arguments) => load(session, arguments, stdin).await,
        Image::List => list(session).await,
        Image::Remove { names } => remove(session, names).await,
    }
}

async fn load(session: &mut Session<'_>, arguments: Load, mut stdin: &mut dyn Read) -> Result<(), Failure> {
    let filter = Filter { labels: arguments.selector, ..Filter::default() };
    let (_, nodes) = session.list(&NODES, &filter).await?;
    let nodes: BTreeSet<String> = nodes.iter().map(|node| node.name().to_owned()).collect();
    let mut failures = Vec::new();
    for archive in &arguments.archives {
        let images = if archive == Path::new("-") {
            send(session, "standard input", &mut stdin, None).await?
        } else {
            let name = archive.display().to_string();
            let mut file = File::open(archive).map_err(|error| not_read(&name, &error))?;
            let mut again = file.try_clone().map_err(|error| not_read(&name, &error))?;
            send(session, &name, &mut file, Some(&mut again)).await?
        };
        for image in &images {
            writeln!(session.console.out, "image/{} loaded", image.name)?;
        }
        failures.extend(spread(session, &images, &nodes).await?);
    }
    Failure::if_any(failures)
}

/// Sends an archive to a node, and has the cluster know its images. One that can be read `again` is sent anew if its node is lost.
async fn send(
    session: &mut Session<'_>,
    name: &str,
    archive: &mut impl Read,
    mut again: Option<&mut File>,
) -> Result<Vec<LoadedImage>, Failure> {
    let mut tries = 1;
    loop {
        let sent = match upload(session, name, archive).await {
            Ok((upload, size)) => take(&session.client, upload, size).await,
            Err(Failure::Refused(mut refusals)) if refusals.len() == 1 => Err(refusals.remove(0)),
            Err(failure) => return Err(failure),
        };
        let refusal = match sent {
            Ok(images) => return Ok(images),
            Err(refusal) => refusal,
        };
        let lost = refusal.reason == Reason::Conflict || may_pass(&refusal);
        match &mut again {
            Some(again) if lost && tries < TRIES => {
                writeln!(session.console.err, "{name} is sent again: {}", refusal.because)?;
                again.seek(SeekFrom::Start(0)).map_err(|error| not_read(name, &error))?;
                sleep(RETRY).await;
            }
            _ => return Err(refusal.into()),
        }
        tries += 1;
    }
}

/// Sends the pieces of an archive. Returns under which number, and how long it was.
async fn upload(session: &mut Session<'_>, name: &str, archive: &mut impl Read) -> Result<(RequestId, u64), Failure> {
    let upload = session.client.request_id();
    let (mut offset, mut told) = (0, Instant::now());
    loop {
        let mut piece = Vec::with_capacity(PIECE);
        archive.by_ref().take(PIECE as u64).read_to_end(&mut piece).map_err(|error| not_read(name, &error))?;
        let ends = piece.is_empty();
        let next = offset + piece.len() as u64;
        let request = Request::Image(ImageRequest::Upload { upload, offset, part: piece.into() });
        match last(&session.client, &request).await? {
            ImageAnswer::Received(received) if received == next => offset = next,
            ImageAnswer::Received(received) => {
                let because = format!("the node has {received} bytes of it, and {next} were sent");
                return Err(Refusal::new(Reason::Conflict, NOT_LOADED, because).hint("load it again").into());
            }
            answer => return Err(unexpected(&request, &Answer::Image(answer)).into()),
        }
        if ends {
            return Ok((upload, offset));
        }
        if told.elapsed() >= TELL {
            writeln!(session.console.err, "{name}: {} MiB sent", offset >> 20)?;
            told = Instant::now();
        }
    }
}

fn not_read(name: &str, error: &io::Error) -> Refusal {
    Refusal::new(Reason::NotFound, NOT_LOADED, format!("{name}: {error}")).hint("is the name right?")
}

/// The last answer to a request that is answered soon.
async fn last(client: &Client, request: &Request) -> Result<ImageAnswer, Refusal> {
    let mut answers = client.ask_for_all(request.clone()).await?;
    match answers.pop() {
        Some(Answer::Image(ImageAnswer::Working(_))) | None => Err(ended_early()),
        Some(Answer::Image(answer)) => Ok(answer),
        Some(answer) => Err(unexpected(request, &answer)),
    }
}

/// Has the cluster know the images of an archive that has arrived.
async fn take(client: &Client, upload: RequestId, size: u64) -> Result<Vec<LoadedImage>, Refusal> {
    let request = Request::Image(ImageRequest::Load { request: client.request_id(), upload, size });
    match outcome(client, &request, |_| {}).await? {
        ImageAnswer::Loaded(images) => Ok(images),
        answer => Err(unexpected(&request, &Answer::Image(answer))),
    }
}

/// What comes of something that lasts; `arrived` hears how far it is.
async fn outcome(client: &Client, request: &Request, arrived: impl Fn(u64)) -> Result<ImageAnswer, Refusal> {
    let mut answers = client.follow(request).await?;
    while let Some(answer) = answers.next().await {
        match answer? {
            Answer::Image(ImageAnswer::Working(bytes)) => arrived(bytes),
            Answer::Image(answer) => return Ok(answer),
            answer => return Err(unexpected(request, &answer)),
        }
    }
    Err(ended_early())
}

fn ended_early() -> Refusal {
    Refusal::new(Reason::Timeout, "the answer did not arrive", "the node ended it too early")
        .hint("asking again is safe")
}

/// Has nodes get images from those that have them, and says which have them then. Returns who did not get them, and why.
async fn spread(
    session: &mut Session<'_>,
    images: &[LoadedImage],
    nodes: &BTreeSet<String>,
) -> Result<Vec<Refusal>, Failure> {
    // An image may have several names.
    let ids: BTreeMap<&str, &Vec<String>> = images.iter().map(|image| (image.id.as_str(), &image.nodes)).collect();
    let client = session.client.clone();
    let arrived = RefCell::new(BTreeMap::new());
    let got = |node: &String| {
        let (client, node, arrived) = (client.clone(), node.clone(), &arrived);
        let missing: Vec<String> =
            ids.iter().filter(|(_, have)| !have.contains(&node)).map(|(id, _)| (*id).to_owned()).collect();
        async move {
            for id in missing {
                let count = |bytes| _ = arrived.borrow_mut().insert(node.clone(), bytes);
                if let Err(refusal) = fetch(&client, &node, id, count).await {
                    return (node, Err(refusal));
                }
            }
            (node, Ok(()))
        }
    };
    let mut under_way = stream::iter(nodes.iter().map(got)).buffer_unordered(AT_ONCE);
    let mut failures = Vec::new();
    loop {
        match timeout(TELL, under_way.next()).await {
            Ok(Some((node, got))) => {
                arrived.borrow_mut().remove(&node);
                match got {
                    Ok(()) => writeln!(session.console.err, "node/{node} has what was loaded")?,
                    Err(refusal) => failures.push(refusal),
                }
            }
            Ok(None) => break,
            Err(_) => {
                for (node, bytes) in arrived.borrow().iter() {
                    writeln!(session.console.err, "node/{node}: {} MiB arrived", bytes >> 20)?;
                }
            }
        }
    }
    Ok(failures)
}

async fn fetch(client: &Client, node: &str, id: String, arrived: impl Fn(u64)) -> Result<(), Refusal> {
    let request = Request::Image(ImageRequest::Fetch { node: node.to_owned(), id });
    for tries in 1.. {
        match outcome(client, &request, &arrived).await {
            Ok(ImageAnswer::Done) => break,
            Ok(answer) => return Err(unexpected(&request, &Answer::Image(answer))),
            Err(refusal) if may_pass(&refusal) && tries < TRIES => sleep(RETRY).await,
            Err(refusal) => return Err(refusal),
        }
    }
    Ok(())
}

async fn list(session: &mut Session<'_>) -> Result<(), Failure> {
    let request = Request::Image(ImageRequest::List);
    let images = match last(&session.client, &request).await? {
        ImageAnswer::Images(images) => images,
        answer => return Err(unexpected(&request, &Answer::Image(answer)).into()),
    };
    if images.is_empty() {
        writeln!(session.console.err, "no images were loaded")?;
        return Ok(());
    }
    let mut rows = vec![["IMAGE", "ID", "NODES"].map(str::to_owned).to_vec()];
    rows.extend(images.into_iter().map(|image| {
        let nodes = if image.nodes.is_empty() { "<none>".to_owned() } else { image.nodes.join(",") };
        vec![image.name, short(&image.id), nodes]
    }));
    Aligned::default().print(&rows, session.console.out)?;
    Ok(())
}

/// As much of an id as `docker images` shows.
fn short(id: &str) -> String {
    id.trim_start_matches("sha256:").chars().take(12).collect()
}

async fn remove(session: &mut Session<'_>, names: Vec<String>) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for name in names {
        let request = session.client.request_id();
        let request = Request::Image(ImageRequest::Remove { request, name: name.clone() });
        match last(&session.client, &request).await {
            Ok(_) => writeln!(session.console.out, "image/{name} removed")?,
            Err(refusal) => failures.push(refusal),
        }
    }
    Failure::if_any(failures)
}

#[cfg(test)]
mod tests;
