//! File corruption on a stopped node.
//!
//! The fault flips one bit or truncates the file. An identity file may also be removed.
//!
//! Invariant: the node either starts with intact data, or fences itself and is resynchronised from
//! its peers. A process exit is a bug. The exception is a lost identity: the node must then refuse
//! to start, log the cause, change no file, and work as before once the file is restored.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{FaultOutcome, describe_nodes};
use crate::{
    chaos::{
        cluster::ChaosCluster,
        schedule::{FaultTarget, Round, seeded_rng, targets},
    },
    error::BoxError,
    stores::cluster::StoreCluster,
};

/// The files that hold a node's identity.
const IDENTITY_FILES: [&str; 3] = ["node.json", "cluster.key", IDENTITY];
const IDENTITY: &str = "identity.pem";

/// PEM header of a certificate. The first certificate in the file is the node's own.
const CERTIFICATE_HEADER: &str = "-----BEGIN CERTIFICATE-----";

/// Time allowed for a daemon to fail at startup, even on a heavily loaded machine.
const STARTUP_FAILURE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    let StoreCluster::Quorate(cluster) = &world.cluster else {
        return Err("corruption faults do not apply to etcd, which does not resynchronise corrupt members".into());
    };
    let directory = cluster.directory().to_owned();
    let leader = world.leader().await?;
    let target = if round.target == FaultTarget::Leader { FaultTarget::Leader } else { FaultTarget::Follower };
    let node = targets(target, leader, round.choice).first().copied().unwrap_or(leader);
    sleep(round.delay).await;
    world.mark_fault();
    // Half of the rounds skip the graceful shutdown.
    if round.choice >> 8 & 1 == 0 {
        world.kill(node)?;
    } else {
        world.stop(node).await?;
    }
    let recovery_time = world.wait_for_recovery().await?;
    let mut random = seeded_rng(round.choice, 1);
    if random.random_range(0..4) == 0 {
        let refused = check_corrupt_identity_blocks_start(world, node, &directory, &mut random).await?;
        return Ok(FaultOutcome {
            description: format!("{}, {refused}", describe_nodes(&[node], leader)),
            recovery_time: Some(recovery_time),
        });
    }
    let fences = || {
        fs::read_to_string(directory.join(format!("n{node}.log")))
            .map(|log| log.matches("moved the corrupt store aside").count())
    };
    let before = fences()?;
    let corrupted = corrupt_store(&directory.join(format!("n{node}/store")), &mut random)?;
    let text = format!("{}, {corrupted}", describe_nodes(&[node], leader));
    world.start(node)?;
    world.wait_until_serving(node).await.map_err(|failure| format!("{text}: {failure}"))?;
    world.wait_until_all_voters().await.map_err(|failure| format!("{text}: {failure}"))?;
    let outcome = if fences()? > before { "the node was fenced and resynchronised" } else { "the node started" };
    Ok(FaultOutcome { description: format!("{text}: {outcome}"), recovery_time: Some(recovery_time) })
}

/// Corrupts a random file of a store and returns a description of the change.
fn corrupt_store(store: &Path, random: &mut StdRng) -> Result<String, BoxError> {
    let files = store_files(store)?;
    let path = files.get(random.random_range(0..files.len().max(1))).ok_or("the store has no file to corrupt")?;
    corrupt_file(path, &path.strip_prefix(store)?.display().to_string(), random)
}

/// Corrupts or removes an identity file, checks that the node refuses to start, and restores the
/// file.
async fn check_corrupt_identity_blocks_start(
    world: &mut ChaosCluster,
    node: usize,
    directory: &Path,
    random: &mut StdRng,
) -> Result<String, BoxError> {
    let name = IDENTITY_FILES[random.random_range(0..IDENTITY_FILES.len())];
    let (home, log) = (directory.join(format!("n{node}")), directory.join(format!("n{node}.log")));
    let (path, backup, log_offset) = (home.join(name), directory.join("aside"), fs::read_to_string(&log)?.len());
    // Copy the file so that its mode is restored too.
    fs::copy(&path, &backup)?;
    let text = if random.random_range(0..3) == 0 {
        fs::remove_file(&path)?;
        format!("{name} removed")
    } else if name == IDENTITY {
        corrupt_identity(&path, random)?
    } else {
        corrupt_file(&path, name, random)?
    };
    let expected_cause = format!("{name} is {}", if path.exists() { "corrupt" } else { "missing" });
    let left = read_identity_files(&home);
    world.start(node)?;
    let until = Instant::now() + STARTUP_FAILURE_TIMEOUT;
    let status = loop {
        if let Some(status) = world.cluster.process(node).ok_or("the node was not started")?.try_wait()? {
            break status;
        }
        if Instant::now() > until {
            return Err(format!("{text}: n{node} did not refuse to start").into());
        }
        sleep(Duration::from_millis(20)).await;
    };
    world.nodes.mark_down(node);
    let log = fs::read_to_string(&log)?;
    let output = log.get(log_offset..).unwrap_or_default();
    if status.success() || !output.contains("failed to start the daemon") || !output.contains(&expected_cause) {
        return Err(format!("{text}: n{node} exited with {status} without logging the cause: {output}").into());
    }
    if read_identity_files(&home) != left {
        return Err(format!("{text}: n{node} refused to start but modified its identity files").into());
    }
    fs::rename(&backup, &path)?;
    world.start(node)?;
    world.wait_until_serving(node).await.map_err(|failure| format!("{text}, then restored: {failure}"))?;
    Ok(format!("{text}: the node refused to start until the file was restored"))
}

/// Reads the identity files. A missing file yields `None`.
fn read_identity_files(home: &Path) -> [Option<Vec<u8>>; 3] {
    IDENTITY_FILES.map(|name| fs::read(home.join(name)).ok())
}

/// Flips a bit in the node's certificate or truncates its identity file, and returns a description
/// of the change. Bits elsewhere in the file may have no effect, such as those in line endings and
/// in the CA's dates.
fn corrupt_identity(path: &Path, random: &mut StdRng) -> Result<String, BoxError> {
    let mut text = fs::read(path)?;
    if random.random_range(0..3) == 0 {
        let left = random.random_range(0..text.len() - 32);
        fs::write(path, &text[..left])?;
        return Ok(format!("{IDENTITY} truncated to {left} of {} bytes", text.len()));
    }
    let (_, certificate) = std::str::from_utf8(&text)?
        .split_once(CERTIFICATE_HEADER)
        .ok_or("the identity file contains no certificate")?;
    let start = text.len() - certificate.len();
    let letters = certificate.bytes().take_while(|byte| *byte != b'-').enumerate();
    let letters: Vec<_> = letters.filter(|(_, byte)| !byte.is_ascii_whitespace()).map(|(at, _)| start + at).collect();
    let at = letters[random.random_range(0..letters.len())];
    text[at] ^= 1 << random.random_range(0..8);
    fs::write(path, &text)?;
    Ok(format!("a bit of the certificate in {IDENTITY} flipped, at {at} of {}", text.len()))
}

/// Flips a bit in a file or truncates it, and returns a description of the change.
fn corrupt_file(path: &Path, name: &str, random: &mut StdRng) -> Result<String, BoxError> {
    let file = File::options().read(true).write(true).open(path)?;
    let length = file.metadata()?.len();
    let at = random.random_range(0..length);
    let text = if random.random_range(0..3) == 0 {
        file.set_len(at)?;
        format!("{name} truncated to {at} of {length} bytes")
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

/// Lists the non-empty files of a store in sorted order, except its diagnostic `LOG*` files.
fn store_files(store: &Path) -> Result<Vec<PathBuf>, BoxError> {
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
