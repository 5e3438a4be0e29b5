//! A file of a stopped node that is not as it was written: one bit flipped, or the end cut off. One that says who it is may also be gone.
//!
//! Invariant: the node starts sound, or fences itself and is filled anew by the others; a process that ends instead is a fault of ours.
//! Only if it cannot know who it is, it must refuse to start, say why, change nothing, and be as it was when the file is put back.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{Done, named};
use crate::{
    chaos::{
        cluster::World,
        schedule::{Round, Who, random, targets},
    },
    stores::{Failure, cluster::Cluster},
};

/// The files by which a node knows who it is.
const OWN: [&str; 3] = ["node.json", "cluster.key", IDENTITY];
const IDENTITY: &str = "identity.pem";

/// What a certificate begins with in a file; the first one is the node's own.
const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";

/// How long a daemon may take to refuse, on the busiest machine.
const REFUSE: Duration = Duration::from_secs(60);

pub(super) async fn strike(world: &mut World, round: &Round) -> Result<Done, Failure> {
    let Cluster::Ours(cluster) = &world.cluster else { return Err("etcd's members are not filled anew".into()) };
    let directory = cluster.directory().to_owned();
    let leader = world.leader().await?;
    let who = if round.who == Who::Leader { Who::Leader } else { Who::Follower };
    let node = targets(who, leader, round.choice).first().copied().unwrap_or(leader);
    sleep(round.phase).await;
    world.mark();
    // Half of the time nothing was put in order before.
    if round.choice >> 8 & 1 == 0 {
        world.kill(node)?;
    } else {
        world.stop(node).await?;
    }
    let back = world.back().await?;
    let mut random = random(round.choice, 1);
    if random.random_range(0..4) == 0 {
        let refused = refuses(world, node, &directory, &mut random).await?;
        return Ok(Done { text: format!("{}, {refused}", named(&[node], leader)), back: Some(back) });
    }
    let fences =
        || fs::read_to_string(directory.join(format!("n{node}.log"))).map(|log| log.matches("set aside").count());
    let before = fences()?;
    let damaged = damage(&directory.join(format!("n{node}/store")), &mut random)?;
    let text = format!("{}, {damaged}", named(&[node], leader));
    world.start(node)?;
    world.serves(node).await.map_err(|failure| format!("{text}: {failure}"))?;
    world.all_vote().await.map_err(|failure| format!("{text}: {failure}"))?;
    let came = if fences()? > before { "it was fenced, and filled anew" } else { "it started" };
    Ok(Done { text: format!("{text}: {came}"), back: Some(back) })
}

/// Damages one file of a store; which, and how.
fn damage(store: &Path, random: &mut StdRng) -> Result<String, Failure> {
    let files = files(store)?;
    let path = files.get(random.random_range(0..files.len().max(1))).ok_or("there is no file to damage")?;
    spoil(path, &path.strip_prefix(store)?.display().to_string(), random)
}

/// Damages or removes a file by which a node knows who it is, starts it, and puts the file back.
async fn refuses(world: &mut World, node: usize, directory: &Path, random: &mut StdRng) -> Result<String, Failure> {
    let name = OWN[random.random_range(0..OWN.len())];
    let (home, log) = (directory.join(format!("n{node}")), directory.join(format!("n{node}.log")));
    let (path, aside, told) = (home.join(name), directory.join("aside"), fs::read_to_string(&log)?.len());
    // A copy, so that it comes back with its mode.
    fs::copy(&path, &aside)?;
    let text = if random.random_range(0..3) == 0 {
        fs::remove_file(&path)?;
        format!("{name} removed")
    } else if name == IDENTITY {
        spoil_identity(&path, random)?
    } else {
        spoil(&path, name, random)?
    };
    let flaw = format!("{name} is {}", if path.exists() { "damaged" } else { "missing" });
    let left = own(&home);
    world.start(node)?;
    let until = Instant::now() + REFUSE;
    let status = loop {
        if let Some(status) = world.cluster.process(node).ok_or("it was not started")?.end()? {
            break status;
        }
        if Instant::now() > until {
            return Err(format!("{text}: n{node} did not refuse to start").into());
        }
        sleep(Duration::from_millis(20)).await;
    };
    world.nodes.down(node);
    let log = fs::read_to_string(&log)?;
    let said = log.get(told..).unwrap_or_default();
    if status.success() || !said.contains("the daemon did not start") || !said.contains(&flaw) {
        return Err(format!("{text}: n{node} ended with {status} and did not say why: {said}").into());
    }
    if own(&home) != left {
        return Err(format!("{text}: n{node} refused to start, and changed who it is").into());
    }
    fs::rename(&aside, &path)?;
    world.start(node)?;
    world.serves(node).await.map_err(|failure| format!("{text}, and put back: {failure}"))?;
    Ok(format!("{text}: it refused to start until that was put back"))
}

/// What there is of the files by which a node knows who it is.
fn own(home: &Path) -> [Option<Vec<u8>>; 3] {
    OWN.map(|name| fs::read(home.join(name)).ok())
}

/// Flips a bit in the certificate of a node, or cuts the end of its identity off; which, in words. Elsewhere there are bits that say
/// nothing: in the ends of lines, and in the dates of the authority.
fn spoil_identity(path: &Path, random: &mut StdRng) -> Result<String, Failure> {
    let mut text = fs::read(path)?;
    if random.random_range(0..3) == 0 {
        let left = random.random_range(0..text.len() - 32);
        fs::write(path, &text[..left])?;
        return Ok(format!("{IDENTITY} cut to {left} of {} bytes", text.len()));
    }
    let (_, certificate) = std::str::from_utf8(&text)?.split_once(CERTIFICATE).ok_or("it has no certificate")?;
    let start = text.len() - certificate.len();
    let letters = certificate.bytes().take_while(|byte| *byte != b'-').enumerate();
    let letters: Vec<_> = letters.filter(|(_, byte)| !byte.is_ascii_whitespace()).map(|(at, _)| start + at).collect();
    let at = letters[random.random_range(0..letters.len())];
    text[at] ^= 1 << random.random_range(0..8);
    fs::write(path, &text)?;
    Ok(format!("a bit of the certificate in {IDENTITY} flipped, at {at} of {}", text.len()))
}

/// Flips a bit of a file, or cuts its end off; which, in words.
fn spoil(path: &Path, name: &str, random: &mut StdRng) -> Result<String, Failure> {
    let file = File::options().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    let at = random.random_range(0..length);
    let text = if random.random_range(0..3) == 0 {
        file.set_len(at)?;
        format!("{name} cut to {at} of {length} bytes")
    } else {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 1 << random.random_range(0..8);
        file.write_all_at(&byte, at)?;
        format!("a bit of {name} flipped, at {at} of {length}")
    };
    file.sync_all()?;
    Ok(text)
}

/// What a store consists of, in order; what it only says about itself is not part of it.
fn files(store: &Path) -> Result<Vec<PathBuf>, Failure> {
    let (mut found, mut directories) = (Vec::new(), vec![store.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if entry.file_type()?.is_dir() {
                directories.push(path);
            } else if entry.metadata()?.len() > 0 && !name.starts_with("LOG") {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}
