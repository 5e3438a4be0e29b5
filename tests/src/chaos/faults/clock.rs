//! A leader whose wall clock jumps, by hours, by years and to 1970, there and back: leases and elections know monotonic time only.
//!
//! Invariant: the monotonic clock of the node goes on as it did.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_node::clock::SystemClock;
use quorate_proto::clock::{Clock as _, rfc3339};
use tokio::time::sleep;

use super::Done;
use crate::{
    chaos::{
        cluster::World,
        schedule::{Round, Who, targets},
    },
    stores::{
        Failure,
        cluster::Cluster,
        quorate::{self, Launch},
    },
};

/// What has a node go by another wall clock, as a library that is loaded before all others.
const LIBRARY: &str = include_str!("clock.c");

/// In seconds.
const HOUR: i64 = 60 * 60;
const DAY: i64 = 24 * HOUR;

/// The characters of a time up to its seconds.
const SECONDS: usize = 19;

/// Where the clock jumps to: so many seconds from the true time, or to where one stands that has lost its battery.
const JUMPS: [(&str, Option<i64>); 7] = [
    ("+1h", Some(HOUR)),
    ("-1h", Some(-HOUR)),
    ("+24h", Some(DAY)),
    ("-24h", Some(-DAY)),
    ("+3650d", Some(3650 * DAY)),
    ("-3650d", Some(-3650 * DAY)),
    ("1970", None),
];

/// How long it stays there.
const STAY: Duration = Duration::from_secs(2);

/// Longer than any election: nobody may be kept from writing for so long by a clock.
const AT_MOST: Duration = Duration::from_secs(5);

/// How long a lease lives that is held meanwhile: longer than all of this takes, and not as long as a clock jumps.
const LEASE: &str = "30m";

/// So many leaders in a row may be others than the node that is to lead.
const TRIES: usize = 30;

pub(super) async fn strike(world: &mut World, round: &Round) -> Result<Done, Failure> {
    let Cluster::Ours(cluster) = &world.cluster else {
        return Err("etcd's members ask the kernel for the time".into());
    };
    let directory = cluster.directory().to_owned();
    let clock = WallClock::make(&directory)?;
    clock.set(DAY)?;
    let node = targets(Who::Follower, world.leader().await?, round.choice).first().copied().unwrap_or(0);
    let launch = Launch { environment: clock.environment(), ..Launch::default() };
    let log = directory.join(format!("n{node}.log"));
    world.kill(node)?;
    let told = fs::read_to_string(&log)?.len();
    world.start_as(node, &launch)?;
    world.all_serve().await?;
    let (log, now) = (fs::read_to_string(&log)?, rfc3339(SystemClock::start().wall()));
    // Both are written so that the later one sorts later.
    if !log
        .get(told..)
        .is_some_and(|log| log.lines().any(|line| line.starts_with('2') && line.get(..SECONDS) > now.get(..SECONDS)))
    {
        return Err(format!("n{node} was started with its clock a day ahead and did not notice").into());
    }
    // Leases are the leader's to end.
    has_lead(world, node).await?;
    let lease = said(&directory, node, &["lease", "grant", LEASE])?;
    let jumps = [round.choice as usize, (round.choice >> 8) as usize].map(|choice| JUMPS[choice % JUMPS.len()]);
    let mut longest = Duration::ZERO;
    for (jump, ahead) in jumps.into_iter().chain([("+0", Some(0))]) {
        clock.set(ahead.unwrap_or_else(to_1970))?;
        let until = world.now() + u64::try_from(STAY.as_micros())?;
        while world.now() < until {
            world.mark();
            longest = longest.max(world.back().await?);
        }
        world.all_serve().await.map_err(|failure| format!("after the clock of n{node} jumped to {jump}: {failure}"))?;
        sleep(round.phase / 4).await;
    }
    if longest > AT_MOST {
        return Err(format!("nothing was written for {longest:?} after the clock of n{node} jumped").into());
    }
    said(&directory, node, &["lease", "revoke", &lease])
        .map_err(|failure| format!("a lease did not live on when the clock of n{node} jumped: {failure}"))?;
    world.kill(node)?;
    world.start(node)?;
    let jumps = jumps.map(|(jump, _)| jump).join(", then ");
    Ok(Done { text: format!("n{node} to {jumps}, and back"), back: Some(longest) })
}

/// Has a node lead: whoever else does is killed, and started again.
async fn has_lead(world: &mut World, node: usize) -> Result<(), Failure> {
    for _ in 0..TRIES {
        let leader = world.leader().await?;
        if leader == node {
            return Ok(());
        }
        world.kill(leader)?;
        world.start(leader)?;
        world.all_serve().await?;
    }
    Err(format!("n{node} never led").into())
}

/// What `quorate kv` prints that asks a node.
fn said(directory: &Path, node: usize, words: &[&str]) -> Result<String, Failure> {
    let socket = format!("unix://{}", directory.join(format!("n{node}/api.sock")).display());
    let mut command = quorate::command(directory, &Launch::default())?;
    let output = command.args(["--endpoint", &socket, "kv"]).args(words).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?.trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned().into()),
    }
}

/// From the true time to the second day of 1970, in seconds.
fn to_1970() -> i64 {
    DAY - SystemClock::start().wall().as_second()
}

/// A wall clock of their own for processes that are started with it.
struct WallClock {
    library: PathBuf,
    /// How many seconds it is ahead. Processes have it mapped, so it is never cut.
    ahead: PathBuf,
}

impl WallClock {
    /// Compiles it, in a directory.
    fn make(directory: &Path) -> Result<Self, Failure> {
        let [source, library, ahead] = ["clock.c", "clock.so", "clock"].map(|name| directory.join(name));
        fs::write(&source, LIBRARY)?;
        let compiler =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl").output();
        let compiler = compiler.map_err(|error| format!("cc: {error}; tools/install chaos installs it"))?;
        match compiler.status.success() {
            true => Ok(Self { library, ahead }),
            false => Err(String::from_utf8_lossy(&compiler.stderr).into_owned().into()),
        }
    }

    /// Has it jump to so many seconds from the true time.
    fn set(&self, ahead: i64) -> std::io::Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(&self.ahead)?;
        file.write_all_at(&ahead.to_ne_bytes(), 0)
    }

    /// What a process goes by it with.
    fn environment(&self) -> Vec<(String, String)> {
        let variables = [("LD_PRELOAD", &self.library), ("CLOCK_AHEAD", &self.ahead)];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string())).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_go_by_the_clock_that_they_are_given_and_ours_start_with_it() {
        let directory = tempfile::tempdir().unwrap();
        let clock = WallClock::make(directory.path()).unwrap();
        clock.set(to_1970()).unwrap();
        let date = Command::new("date").args(["-u", "+%F"]).envs(clock.environment()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&date.stdout), "1970-01-02\n");
        let launch = Launch { environment: clock.environment(), ..Launch::default() };
        let ours = quorate::command(directory.path(), &launch).unwrap().arg("--version").output().unwrap();
        assert!(ours.status.success(), "{ours:?}");
    }
}
