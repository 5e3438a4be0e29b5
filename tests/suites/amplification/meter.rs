//! Measures the consumers of objects, and holds the bounds that they must keep.

use std::collections::BTreeMap;

/// The peak memory that a consumer may need for each byte of its input. Parsed JSON alone takes up to 40.
const MEMORY_PER_BYTE: u64 = 200;

/// The allocations that it may make for each byte. They stand for its steps, and do not depend on the machine.
const ALLOCATIONS_PER_BYTE: u64 = 40;

/// The allocations that it may make besides, within the product's fixed limits.
const FIXED_ALLOCATIONS: u64 = 1_000_000;

/// A part of the product that acts on objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Consumer {
    Api,
    Controllers,
    Scheduler,
    Agent,
    Endpoints,
    Policies,
    Dns,
    Ingress,
    Problems,
}

impl Consumer {
    const ALL: [Self; 9] = [
        Self::Api,
        Self::Controllers,
        Self::Scheduler,
        Self::Agent,
        Self::Endpoints,
        Self::Policies,
        Self::Dns,
        Self::Ingress,
        Self::Problems,
    ];

    /// Returns the memory that the product's fixed limits let the consumer use for any input.
    const fn fixed_memory(self) -> u64 {
        match self {
            // Two records for each endpoint of each port of a headless Service.
            Self::Dns => 64 << 20,
            _ => 24 << 20,
        }
    }
}

/// One run of a consumer.
#[derive(Debug, Clone)]
struct Measurement {
    consumer: Consumer,
    case: String,
    input_bytes: u64,
    peak_bytes: u64,
    allocations: u64,
}

impl Measurement {
    /// Returns the larger of its memory and its allocations, in percent of their bounds.
    fn percent(&self) -> u64 {
        let memory = self.consumer.fixed_memory() + MEMORY_PER_BYTE * self.input_bytes;
        let allocations = FIXED_ALLOCATIONS + ALLOCATIONS_PER_BYTE * self.input_bytes;
        (100 * self.peak_bytes).div_ceil(memory).max((100 * self.allocations).div_ceil(allocations))
    }

    fn describe(&self) -> String {
        let Self { consumer, case, input_bytes, peak_bytes, allocations } = self;
        let percent = self.percent();
        format!(
            "{consumer:?} at {percent}%: {input_bytes} bytes took {peak_bytes} bytes and {allocations} allocations: {case}"
        )
    }
}

/// The measurements of some cases.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    case: String,
    measurements: Vec<Measurement>,
}

impl Meter {
    /// Names the case of the following measurements.
    pub(crate) fn start_case(&mut self, case: String) {
        self.case = case;
    }

    /// Runs a consumer. Only the allocations of this thread count.
    pub(crate) fn run<Output>(
        &mut self,
        consumer: Consumer,
        input_bytes: usize,
        run: impl FnOnce() -> Output,
    ) -> Output {
        let mut output = None;
        let counts = allocation_counter::measure(|| output = Some(run()));
        self.measurements.push(Measurement {
            consumer,
            case: self.case.clone(),
            input_bytes: input_bytes as u64,
            peak_bytes: counts.bytes_max,
            allocations: counts.count_total,
        });
        output.unwrap()
    }

    pub(crate) fn absorb(&mut self, other: Self) {
        self.measurements.extend(other.measurements);
    }

    /// Prints the most expensive case of each consumer, and fails for all that exceed a bound.
    pub(crate) fn assert_within_bounds(&self) {
        let mut by_consumer = BTreeMap::<Consumer, Vec<&Measurement>>::new();
        for measurement in &self.measurements {
            by_consumer.entry(measurement.consumer).or_default().push(measurement);
        }
        for runs in by_consumer.values() {
            let worst = runs.iter().max_by_key(|run| run.percent()).unwrap();
            println!("worst of {} runs: {}", runs.len(), worst.describe());
        }
        let excessive = self.measurements.iter().filter(|measurement| measurement.percent() > 100);
        let excessive: Vec<String> = excessive.map(Measurement::describe).collect();
        assert!(excessive.is_empty(), "these runs exceed their bounds:\n{}", excessive.join("\n"));
    }

    /// Fails for a consumer that has never had anything to do, which takes fewer allocations.
    pub(crate) fn assert_every_consumer_ran(&self) {
        for consumer in Consumer::ALL {
            let has_run =
                |measurement: &Measurement| measurement.consumer == consumer && measurement.allocations > 1000;
            assert!(self.measurements.iter().any(has_run), "no case has reached {consumer:?}");
        }
    }
}
