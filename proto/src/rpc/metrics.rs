//! What containers use: counters, as the nodes that run them read them, and what two readings say together.
//!
//! Nodes only count. Whoever asks keeps the last reading and compares the next one with it, so that nobody's question changes what
//! another is told, and nothing is measured while nobody asks. Readings are sent as JSON, so that fields may be added.
//!
//! Invariant: times are compared only if they are of one clock: that of the same node since the same start of its daemon.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// Readings that are further apart say nothing about now.
const LONGEST: Duration = Duration::from_secs(120);

/// What a node read of its containers: an answer to [`crate::request::Request::Usage`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Reading {
    /// The node's name.
    pub node: String,
    /// Counts the starts of its daemon.
    #[serde(default)]
    pub incarnation: u64,
    /// The containers that ran.
    #[serde(default)]
    pub containers: Vec<Counted>,
    /// Why it could not tell; it has no containers then.
    #[serde(default)]
    pub problem: Option<String>,
}

/// What one container has used up, and holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Counted {
    /// The runtime's id of it.
    pub id: String,
    /// The uid of its pod.
    pub pod: String,
    /// Its name in the pod.
    pub container: String,
    /// When it was read, in microseconds on the node's clock.
    pub at: u64,
    /// The CPU time it has had since it began, in microseconds.
    pub cpu: u64,
    /// The memory it cannot do without (its working set), in bytes.
    pub memory: u64,
}

/// What a container uses, as two readings say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Used {
    /// The name of its node.
    pub node: String,
    /// The uid of its pod.
    pub pod: String,
    /// Its name in the pod.
    pub container: String,
    /// Thousandths of a core, as the mean between the readings, rounded up.
    pub cpu: i64,
    /// Bytes, at the later reading.
    pub memory: i64,
    /// How far the readings were apart.
    pub over: Duration,
}

/// Remembers the last reading of each node.
#[derive(Debug, Default)]
pub struct Meter {
    last: BTreeMap<String, Reading>,
}

impl Meter {
    /// Takes in the newest reading of every node, and says what the containers that were in the last one, too, used since.
    ///
    /// A node that could not tell is compared with its last reading when it can again; one that is not named any more is forgotten.
    pub fn read(&mut self, readings: Vec<Reading>) -> Vec<Used> {
        let mut last = std::mem::take(&mut self.last);
        let mut used = Vec::new();
        for reading in readings {
            let before = last.remove(&reading.node);
            let kept = match before {
                Some(before) if reading.problem.is_some() => before,
                Some(before) => {
                    used.extend(compared(&before, &reading));
                    reading
                }
                None => reading,
            };
            self.last.insert(kept.node.clone(), kept);
        }
        used
    }
}

fn compared<'a>(before: &'a Reading, now: &'a Reading) -> impl Iterator<Item = Used> + use<'a> {
    let same_clock = before.incarnation == now.incarnation;
    let known: BTreeMap<&str, &Counted> =
        before.containers.iter().map(|counted| (counted.id.as_str(), counted)).collect();
    now.containers.iter().filter(move |_| same_clock).filter_map(move |counted| {
        let earlier = known.get(counted.id.as_str())?;
        let over = Duration::from_micros(counted.at.checked_sub(earlier.at)?);
        if over.is_zero() || over > LONGEST {
            return None;
        }
        let cpu = u128::from(counted.cpu.checked_sub(earlier.cpu)?) * 1000;
        Some(Used {
            node: now.node.clone(),
            pod: counted.pod.clone(),
            container: counted.container.clone(),
            cpu: i64::try_from(cpu.div_ceil(over.as_micros())).unwrap_or(i64::MAX),
            memory: i64::try_from(counted.memory).unwrap_or(i64::MAX),
            over,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn container(id: &str, at: u64, cpu: u64) -> Counted {
        let (pod, container) = (format!("uid-{id}"), "app".to_owned());
        Counted { id: id.to_owned(), pod, container, at, cpu, memory: 64 << 20 }
    }

    fn reading(incarnation: u64, containers: &[Counted]) -> Reading {
        Reading { node: "n1".to_owned(), incarnation, containers: containers.to_vec(), problem: None }
    }

    fn cpu(used: &[Used]) -> Vec<(&str, i64)> {
        used.iter().map(|used| (used.pod.as_str(), used.cpu)).collect()
    }

    #[test]
    fn two_readings_make_a_rate_and_one_makes_none() {
        let mut meter = Meter::default();
        assert_eq!(meter.read(vec![reading(1, &[container("a", SECOND, 0)])]), []);
        let used = meter.read(vec![reading(1, &[container("a", 3 * SECOND, SECOND), container("b", 3 * SECOND, 9)])]);
        assert_eq!(cpu(&used), [("uid-a", 500)], "`b` was not there before");
        assert_eq!((used[0].memory, used[0].over), (64 << 20, Duration::from_secs(2)));
        let used =
            meter.read(vec![reading(1, &[container("a", 4 * SECOND, SECOND + 1), container("b", 4 * SECOND, 9)])]);
        assert_eq!(cpu(&used), [("uid-a", 1), ("uid-b", 0)], "whoever uses some is seen to");
    }

    #[test]
    fn a_node_that_could_not_tell_is_measured_since_its_last_reading() {
        let mut meter = Meter::default();
        meter.read(vec![reading(1, &[container("a", 0, 0)])]);
        let silent =
            Reading { node: "n1".to_owned(), problem: Some("it did not answer".to_owned()), ..Reading::default() };
        assert_eq!(meter.read(vec![silent]), []);
        assert_eq!(cpu(&meter.read(vec![reading(1, &[container("a", 30 * SECOND, 3 * SECOND)])])), [("uid-a", 100)]);
    }

    #[test]
    fn readings_of_two_clocks_and_readings_far_apart_are_not_compared() {
        let mut meter = Meter::default();
        meter.read(vec![reading(1, &[container("a", SECOND, 0)])]);
        assert_eq!(meter.read(vec![reading(2, &[container("a", 5 * SECOND, SECOND)])]), [], "the daemon began anew");
        assert_eq!(meter.read(vec![reading(2, &[container("a", 500 * SECOND, SECOND)])]), []);
        assert_eq!(meter.read(Vec::new()), []);
        assert_eq!(meter.read(vec![reading(2, &[container("a", 501 * SECOND, SECOND)])]), [], "the node was forgotten");
    }
}
