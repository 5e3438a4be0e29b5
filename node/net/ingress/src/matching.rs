//! Keeps long matches of regular expressions off the threads that serve other clients.

use quorate_offload::offload_if;
use quorate_routing::ingress::Pattern;

/// The most steps that a request may take on a worker. Ordinary texts need a small part of their worst case.
const MAX_INLINE_COST: usize = 10_000_000;

/// Runs `compute`, which matches some of `patterns` against a text.
pub(crate) fn run<'a, Output>(
    patterns: impl IntoIterator<Item = &'a Pattern>,
    text: &str,
    compute: impl FnOnce() -> Output,
) -> Output {
    let cost = patterns.into_iter().map(|pattern| pattern.cost(text)).fold(0, usize::saturating_add);
    offload_if(cost > MAX_INLINE_COST, compute)
}
