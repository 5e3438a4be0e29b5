//! The benchmark's metrics, their targets, and the values of all rounds (pure).
//!
//! Invariant: a ratio compares two values of one round.

use std::{collections::BTreeMap, fmt};

use quorate_bench::measure::report::format_value;

use crate::plan::Subject;

/// A row of the result table. Less is better in all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Metric {
    CpuPerStart,
    OneStart,
    OneStartWithoutEngine,
    ManyStarts,
    MemoryPerPod,
    IdleMemory,
    IdleAnonymousMemory,
    IdleFileBackedMemory,
    IdleManagerMemory,
    LoadedManagerMemory,
    WholeImageBytes,
    ChangedImageBytes,
    ChangedImageFraction,
    BadLinkCost,
    FollowerLoss,
    LeaderLoss,
}

/// An upper limit for a subject's metric.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) metric: Metric,
    pub(crate) subject: Subject,
    pub(crate) limit: f64,
    /// The subject to whose value the limit is relative. Without one, the limit is absolute.
    pub(crate) reference: Option<Subject>,
}

pub(crate) const TARGETS: [Target; 14] = [
    Target::relative(Metric::CpuPerStart, Subject::Native, 0.3, Subject::Docker),
    Target::relative(Metric::OneStart, Subject::Native, 0.3, Subject::Docker),
    Target::relative(Metric::ManyStarts, Subject::Native, 0.2, Subject::Swarm),
    Target::absolute(Metric::MemoryPerPod, Subject::Native, 0.7),
    Target::absolute(Metric::IdleMemory, Subject::Native, 40.0),
    Target::absolute(Metric::ChangedImageFraction, Subject::Native, 0.1),
    Target::absolute(Metric::ChangedImageFraction, Subject::Docker, 0.1),
    Target::absolute(Metric::BadLinkCost, Subject::Native, 1.1),
    Target::absolute(Metric::OneStartWithoutEngine, Subject::Docker, 60.0),
    Target::relative(Metric::ManyStarts, Subject::Docker, 0.65, Subject::Swarm),
    Target::relative(Metric::IdleManagerMemory, Subject::Docker, 0.4, Subject::Swarm),
    Target::relative(Metric::LoadedManagerMemory, Subject::Docker, 0.4, Subject::Swarm),
    Target::relative(Metric::FollowerLoss, Subject::Docker, 0.35, Subject::Swarm),
    Target::relative(Metric::LeaderLoss, Subject::Docker, 0.15, Subject::Swarm),
];

/// One measured value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    metric: Metric,
    value: f64,
}

/// The values of each metric and subject, by round.
#[derive(Debug, Default)]
pub(crate) struct Results(BTreeMap<Metric, BTreeMap<Subject, BTreeMap<u32, f64>>>);

impl Metric {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::CpuPerStart => "CPU per pod start, ms",
            Self::OneStart => "request → one runs, ms",
            Self::OneStartWithoutEngine => "request → one runs, without engine, ms",
            Self::ManyStarts => "request → all replicas run, s",
            Self::MemoryPerPod => "memory per pod, MiB",
            Self::IdleMemory => "memory of an idle host, MiB",
            Self::IdleAnonymousMemory => "of which anonymous, MiB",
            Self::IdleFileBackedMemory => "of which file-backed, MiB",
            Self::IdleManagerMemory => "memory of its manager, idle, MiB",
            Self::LoadedManagerMemory => "memory of its manager, with pods, MiB",
            Self::WholeImageBytes => "moving a whole image, KiB",
            Self::ChangedImageBytes => "moving a changed image, KiB",
            Self::ChangedImageFraction => "moving a changed image, of the whole",
            Self::BadLinkCost => "pull over a bad link, image sizes",
            Self::FollowerLoss => "follower lost → 9 replicas run, s",
            Self::LeaderLoss => "leader lost → 9 replicas run, s",
        }
    }

    pub(crate) const fn sample(self, value: f64) -> Sample {
        Sample { metric: self, value }
    }
}

impl Target {
    const fn relative(metric: Metric, subject: Subject, limit: f64, reference: Subject) -> Self {
        Self { metric, subject, limit, reference: Some(reference) }
    }

    const fn absolute(metric: Metric, subject: Subject, limit: f64) -> Self {
        Self { metric, subject, limit, reference: None }
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.metric.label(), format_value(self.value))
    }
}

impl Results {
    pub(crate) fn record(&mut self, subject: Subject, round: u32, sample: Sample) {
        self.0.entry(sample.metric).or_default().entry(subject).or_default().insert(round, sample.value);
    }

    /// Returns the metrics that have a value.
    pub(crate) fn metrics(&self) -> impl Iterator<Item = Metric> {
        self.0.keys().copied()
    }

    fn by_round(&self, metric: Metric, subject: Subject) -> impl Iterator<Item = (&u32, &f64)> {
        self.0.get(&metric).and_then(|subjects| subjects.get(&subject)).into_iter().flatten()
    }

    /// Returns a subject's value in each round.
    pub(crate) fn values(&self, metric: Metric, subject: Subject) -> Vec<f64> {
        self.by_round(metric, subject).map(|(_, value)| *value).collect()
    }

    /// Returns the ratio in each round that measured both subjects.
    pub(crate) fn ratios(&self, metric: Metric, subject: Subject, reference: Subject) -> Vec<f64> {
        let references: BTreeMap<_, _> = self.by_round(metric, reference).collect();
        self.by_round(metric, subject).filter_map(|(round, value)| Some(value / *references.get(round)?)).collect()
    }
}
