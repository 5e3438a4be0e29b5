//! Checks that a gate lives for one release, and that no other code compares a node with a release.

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, strip_comment};

/// The table of gates.
const TABLE: &str = "proto/objects/src/capability.rs";

/// The module that defines a release.
const DEFINITION: &str = "proto/src/version.rs";

/// Returns the arguments of each version of Quorate that a line of code constructs. Those of a kernel or a runtime have
/// only two numbers.
fn named_releases(line: &str) -> impl Iterator<Item = &str> {
    let arguments = strip_comment(line).split("Version::new(").skip(1).filter_map(|rest| rest.split(')').next());
    arguments.filter(|arguments| arguments.split(',').count() == 3)
}

/// Returns whether a line of code names a release other than the unreleased `major.minor`.
fn names_another_release(line: &str, major: &str, minor: &str) -> bool {
    named_releases(line).any(|arguments| arguments != format!("{major}, {minor}, 0"))
}

#[test]
fn no_gate_has_been_passed_by_the_last_release() {
    let sources = files(".rs");
    assert!(sources.contains_key(TABLE), "{TABLE} was not found");
    let (major, minor) = (env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR"));
    let passed =
        non_test_lines(&sources).filter(|(path, _, line)| *path == TABLE && names_another_release(line, major, minor));
    let violations: Vec<_> = passed.map(|(path, number, _)| format!("{path}:{number}")).collect();
    assert_no_violations("every node has this release: delete its gates, and the branches behind them", &violations);
}

#[test]
fn gate_is_passed_once_the_version_has_moved_on() {
    let gate = "Self::Standby => Version::new(0, 6, 0),";
    assert!(!names_another_release(gate, "0", "6"));
    assert!(names_another_release(gate, "0", "7"));
}

#[test]
fn only_the_table_of_gates_names_releases() {
    let sources = files(".rs");
    let found = non_test_lines(&sources).filter(|(_, _, line)| named_releases(line).next().is_some());
    let elsewhere = found.filter(|(path, ..)| ![TABLE, DEFINITION].contains(path));
    let violations: Vec<_> = elsewhere.map(|(path, number, _)| format!("{path}:{number}")).collect();
    assert_no_violations(&format!("code names a release instead of a capability from {TABLE}"), &violations);
}
