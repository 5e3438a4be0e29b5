//! Benchmark plan: the subjects, the parts and their repetition counts (pure).

/// What runs the containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Quorate with the native runtime.
    Native,
    /// Quorate with Docker.
    Docker,
    Swarm,
    /// crun without an orchestrator.
    Crun,
}

/// A group of measurements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Idle,
    Many,
    One,
    Engine,
    Image,
    Follower,
    Leader,
}

/// Sizes and repetition counts of the benchmark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    parts: Vec<Part>,
    subjects: Vec<Subject>,
    /// Number of times that each subject is measured.
    pub(crate) rounds: u32,
    /// Number of replicas in the `many` part.
    pub(crate) replicas: usize,
    /// Number of single-replica starts per round.
    pub(crate) single_starts: usize,
}

impl Subject {
    pub(crate) const ALL: [Self; 4] = [Self::Native, Self::Docker, Self::Swarm, Self::Crun];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Docker => "docker",
            Self::Swarm => "swarm",
            Self::Crun => "crun",
        }
    }
}

impl Part {
    /// In execution order. Memory is measured first, while the hosts are new.
    const ALL: [Self; 7] = [Self::Idle, Self::Many, Self::One, Self::Engine, Self::Image, Self::Follower, Self::Leader];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Many => "many",
            Self::One => "one",
            Self::Engine => "engine",
            Self::Image => "image",
            Self::Follower => "follower",
            Self::Leader => "leader",
        }
    }

    fn applies_to(self, subject: Subject) -> bool {
        match self {
            Self::Many | Self::One => true,
            Self::Idle | Self::Follower | Self::Leader => subject != Subject::Crun,
            Self::Image => matches!(subject, Subject::Native | Subject::Docker),
            Self::Engine => subject == Subject::Docker,
        }
    }
}

impl Plan {
    /// Parses the command line.
    pub(crate) fn parse(mut args: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut parts = Part::ALL.to_vec();
        let mut subjects = Subject::ALL.to_vec();
        let mut is_quick = false;
        let mut rounds = None;
        let mut replicas = None;
        while let Some(word) = args.next() {
            let mut value = || args.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--quick" => is_quick = true,
                "--only" => parts = select(&Part::ALL, Part::name, &value()?)?,
                "--subjects" => subjects = select(&Subject::ALL, Subject::name, &value()?)?,
                "--rounds" => rounds = Some(parse_count(&value()?)?),
                "--replicas" => replicas = Some(parse_count(&value()?)? as usize),
                other => return Err(format!("unknown option `{other}`")),
            }
        }
        let plan = Self {
            parts,
            subjects,
            rounds: rounds.unwrap_or(if is_quick { 1 } else { 3 }),
            replicas: replicas.unwrap_or(if is_quick { 30 } else { 100 }),
            single_starts: if is_quick { 5 } else { 10 },
        };
        if plan.subjects.iter().all(|subject| plan.parts_of(*subject).is_empty()) {
            return Err("none of these parts measures one of these subjects".to_owned());
        }
        Ok(plan)
    }

    /// Returns the subjects of a round. Their order alternates, which cancels a drift of the machine.
    pub(crate) fn subjects_in_order(&self, round: u32) -> Vec<Subject> {
        let mut subjects = self.subjects.clone();
        if !round.is_multiple_of(2) {
            subjects.reverse();
        }
        subjects
    }

    /// Returns the selected parts that measure a subject, in execution order.
    pub(crate) fn parts_of(&self, subject: Subject) -> Vec<Part> {
        self.parts.iter().copied().filter(|part| part.applies_to(subject)).collect()
    }
}

/// Returns those of `all` that are in the comma-separated `names`, in the order of `all`.
fn select<T: Copy>(all: &[T], name_of: fn(T) -> &'static str, names: &str) -> Result<Vec<T>, String> {
    let known: Vec<&str> = all.iter().copied().map(name_of).collect();
    let names: Vec<&str> = names.split(',').collect();
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        return Err(format!("`{unknown}` is not one of {}", known.join(", ")));
    }
    Ok(all.iter().copied().filter(|item| names.contains(&name_of(*item))).collect())
}

fn parse_count(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| format!("`{text}` is not a positive number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Plan, String> {
        Plan::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn selection_keeps_the_execution_order_and_alternates_subjects() {
        let plan = parse("--replicas 7 --only image,one --subjects crun,native --quick").unwrap();
        assert_eq!((plan.rounds, plan.replicas), (1, 7));
        assert_eq!(plan.parts_of(Subject::Native), [Part::One, Part::Image]);
        assert_eq!(plan.parts_of(Subject::Crun), [Part::One]);
        assert_eq!(plan.subjects_in_order(0), [Subject::Native, Subject::Crun]);
        assert_eq!(plan.subjects_in_order(1), [Subject::Crun, Subject::Native]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for (line, expected) in [
            ("--subjects podman", "`podman` is not one of native, docker, swarm, crun"),
            ("--rounds 0", "`0` is not a positive number"),
            ("--only", "--only needs a value"),
            ("--only image --subjects swarm", "none of these parts measures one of these subjects"),
        ] {
            assert_eq!(parse(line).unwrap_err(), expected);
        }
    }
}
