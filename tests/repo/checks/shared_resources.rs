//! Checks that the table of shared resources has every concurrency limit and bounded queue of a node.
//!
//! Whoever adds one must thus say how namespaces share it, or why they need not.

use std::collections::BTreeMap;

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, strip_comment};

const PAGE: &str = "docs/internals/shared-resources.md";

/// The calls that create a concurrency limit or a bounded queue.
const CONSTRUCTORS: [&str; 14] = [
    "Semaphore::new(",
    "Semaphore::const_new(",
    "mpsc::channel",
    "sync_channel",
    "broadcast::channel",
    ".buffered(",
    ".buffer_unordered(",
    "for_each_concurrent(",
    "FairSlots::new(",
    "FairShareLimiter::new(",
    "FairShareLimiter::<",
    "FairShareLimiter::per_client(",
    "Budget::new(",
    "ConnectionPool::new(",
];

/// A command serves one user, CEL's budget belongs to one evaluation, and the limiters are listed where they are used.
const EXEMPT: [&str; 4] = ["cli/", "node/api/cel/", "proto/src/limits/", "node/sys/offload/src/fair_slots.rs"];

fn is_constructor(line: &str) -> bool {
    let code = strip_comment(line);
    // The channel of the standard library takes no capacity, and is unbounded.
    let is_unbounded = code.contains("mpsc::channel()") || code.contains("mpsc::channel::<") && code.contains(">()");
    CONSTRUCTORS.iter().any(|call| code.contains(call)) && !is_unbounded
}

/// Returns the number of lines with a constructor in each production file that has any.
fn in_sources() -> BTreeMap<String, usize> {
    let sources = files(".rs");
    let mut counts = BTreeMap::new();
    for (path, _, line) in non_test_lines(&sources) {
        if is_constructor(line) && !EXEMPT.iter().any(|prefix| path.starts_with(prefix)) {
            *counts.entry(path.to_owned()).or_default() += 1;
        }
    }
    counts
}

/// Returns the sum of the numbers in parentheses that follow each path.
fn in_page(page: &str) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    let parts: Vec<&str> = page.split('`').collect();
    for pair in parts.windows(2).filter(|pair| pair[0].ends_with(".rs")) {
        let number = pair[1].strip_prefix(" (").and_then(|rest| rest.split(')').next()?.parse::<usize>().ok());
        if let Some(number) = number {
            *counts.entry(pair[0].to_owned()).or_default() += number;
        }
    }
    counts
}

#[test]
fn shared_resources_page_lists_every_limit_and_bounded_queue() {
    let (found, listed) = (in_sources(), in_page(&files(PAGE)[PAGE]));
    assert!(found.len() > 30, "only these files were found: {found:?}");
    let mut violations = Vec::new();
    for path in found.keys().chain(listed.keys().filter(|path| !found.contains_key(*path))) {
        let [found, listed] = [&found, &listed].map(|counts| counts.get(path).copied().unwrap_or_default());
        if found != listed {
            violations.push(format!("{path} has {found}, and the table has {listed}"));
        }
    }
    assert_no_violations(&format!("{PAGE} must say how namespaces share each limit and queue"), &violations);
}
