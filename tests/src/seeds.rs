//! Runs a test for many seeds on all cores, and collects the result of each seed.
//!
//! `SEEDS=1..200` (inclusive) or `SEED=7` in the environment overrides a test's default seeds.
//!
//! Invariant: a run depends only on its seed, not on its thread or on concurrent runs.

use std::{
    any::Any,
    env,
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind},
};

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;

/// Returns the seeds from `SEED` or `SEEDS`, or `default` if neither is set.
///
/// # Panics
/// If the variable is not a valid seed or range.
#[must_use]
pub fn from_env_or(default: RangeInclusive<u64>) -> Vec<u64> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed must be a number");
    match (env::var("SEED"), env::var("SEEDS")) {
        (Ok(seed), _) => vec![number(&seed)],
        (_, Ok(seeds)) => {
            let (from, to) = seeds.split_once("..").expect("SEEDS must have the form 1..200");
            (number(from)..=number(to)).collect()
        }
        _ => default.collect(),
    }
}

/// Runs `run` for each seed and returns its result or its panic message.
#[must_use]
pub fn run<T: Send>(seeds: Vec<u64>, run: impl Fn(u64) -> T + Sync) -> Vec<(u64, Result<T, String>)> {
    let (next, done) = (Mutex::new(seeds.into_iter()), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.lock().next();
                    let Some(seed) = seed else { return };
                    let result = catch_unwind(AssertUnwindSafe(|| run(seed))).map_err(|panic| panic_message(&*panic));
                    done.lock().push((seed, result));
                }
            });
        }
    });
    let mut done = done.into_inner();
    done.sort_by_key(|(seed, _)| *seed);
    done
}

/// Extracts the message from a panic payload.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message").to_owned()
}

/// Enables logging as configured by `RUST_LOG`.
pub fn init_logging() {
    if env::var_os("RUST_LOG").is_some() {
        // A second run in the same process finds the subscriber already set.
        drop(tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env()).with_test_writer().try_init());
    }
}
