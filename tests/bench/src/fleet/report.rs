//! The result table. Each row is printed as soon as it is known.

use quorate_tests::progress::print_progress;

pub(crate) fn print_header() {
    print_progress("| Measurement | Result | Target |\n|---|---|---|");
}

/// Prints a result that has no target.
pub(crate) fn print_value(measurement: &str, result: &str) {
    print_progress(&format!("| {measurement} | {result} | |"));
}

/// Prints a result with its target.
pub(crate) fn print_result(measurement: &str, result: &str, target: &str, is_met: bool) {
    print_progress(&format!("| {measurement} | {result} | {target}{} |", if is_met { "" } else { ", missed" }));
}

/// Prints a number whose target is an upper limit.
pub(crate) fn print_limited(measurement: &str, value: f64, limit: f64, unit: &str) {
    print_result(measurement, &format!("{value:.1} {unit}"), &format!("≤ {limit} {unit}"), value <= limit);
}
