//! Checks that the reference pages omit nothing that the sources define.
//!
//! A generated table lacks whatever has no marker, so these checks look for the definitions themselves.
//! `tests/suites/contracts/` has the checks that need the product's code.

use std::{collections::BTreeSet, sync::LazyLock};

use quorate_repo::{
    pages,
    sources::{assert_no_violations, files, non_test_lines},
};

use crate::manual::{self, Source, metric};

/// Returns the names in a column of a page, which `UPDATE=1` has rewritten first.
fn names_in_column(page: &str, heading: &str, column: usize) -> BTreeSet<String> {
    LazyLock::force(&manual::VIOLATIONS);
    pages::names_in_column(page, heading, column)
}

/// Returns the production sources as one text, without the white space that formatting adds.
fn production_code() -> String {
    let sources = files(".rs");
    non_test_lines(&sources).map(|(_, _, line)| line.trim()).collect()
}

/// Returns the string literals that follow `prefix`, which ends with the opening quote.
fn literals_after<'a>(code: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    code.split(prefix).skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

#[test]
fn settings_page_lists_every_flag_of_the_daemon() {
    let arguments = names_in_column("cli.md", "quorate daemon", 0);
    let flags = arguments.iter().filter_map(|argument| argument.strip_prefix("--")?.split([' ', '[']).next());
    let keys: BTreeSet<_> = flags.filter(|flag| *flag != "config").map(str::to_owned).collect();
    assert_eq!(names_in_column("settings.md", "Node", 0), keys);
}

#[test]
fn settings_page_lists_every_key_of_dns_01() {
    let code = production_code();
    let mut keys = literals_after(&code, "lines.required(\"");
    keys.extend(literals_after(&code, "lines.optional(\""));
    assert_eq!(names_in_column("settings.md", "DNS-01", 1), keys.into_iter().map(str::to_owned).collect());
}

/// Returns the reasons that findings, alarms and the faults of nodes have.
fn reasons(code: &str) -> BTreeSet<&str> {
    let mut reasons = BTreeSet::new();
    for arguments in ["Finding::error(", "Finding::warning("].iter().flat_map(|call| code.split(call).skip(1)) {
        let reason = arguments.split(',').next().unwrap_or_default();
        match reason.strip_prefix('"') {
            Some(literal) => reasons.extend(literal.strip_suffix('"')),
            // Unrelated constants have this name too.
            None if reason == "REASON" => {}
            None => reasons.extend(literals_after(code, &format!("const {reason}: &str = \""))),
        }
    }
    let alarms = code.split("NodeAlarm {").skip(1).filter_map(|rest| rest.split('}').next());
    reasons.extend(alarms.flat_map(|fields| literals_after(fields, "reason: \"")));

    let (_, faults) = code.split_once("fn condition_type(self) -> &'static str {").unwrap();
    reasons.extend(literals_after(faults.split('}').next().unwrap(), "=> \""));

    // The findings of `quorate doctor` start with the name of their check, in lower case.
    reasons.retain(|reason| reason.starts_with(char::is_uppercase));
    reasons
}

#[test]
fn problems_page_lists_every_reason() {
    let unlisted = [
        // The daemon replaces it with a more exact reason.
        "Alarm",
        // Only `explain why` shows it.
        "NotListening",
        // These conditions of a Node are lists, whose entries are problems of other objects.
        "IngressesFailing",
        "PortsNotListening",
        "PortsTaken",
        "RestoreSpaceLacking",
    ];
    let code = production_code();
    let reasons = reasons(&code);
    assert!(reasons.len() > 100, "only these reasons were found: {reasons:?}");

    let listed = names_in_column("problems.md", "Reasons", 0);
    let missing = reasons.into_iter().filter(|reason| !listed.contains(*reason) && !unlisted.contains(reason));
    assert_no_violations("docs/reference/problems.md omits a reason", &Vec::from_iter(missing.map(str::to_owned)));
}

#[test]
fn metrics_page_lists_every_metric() {
    let rust_files = files(".rs");
    let mut names = Vec::from_iter(metric::all_of(&Source::all(&rust_files)).into_iter().map(|metric| metric.name));
    assert!(names.len() > 80, "only these metrics were found: {names:?}");

    let sections = ["Daemon", "Containers", "Probes and resources"];
    let listed: BTreeSet<_> = sections.iter().flat_map(|section| names_in_column("metrics.md", section, 0)).collect();
    // This one is only a part of the names of a pod's traffic.
    names.retain(|name| !listed.contains(name) && name != "packets_dropped");
    assert_no_violations("docs/reference/metrics.md omits a metric", &names);
}

#[test]
fn permissions_page_lists_every_resource_of_the_commands() {
    let listed = names_in_column("permissions.md", "Commands", 0);
    let sources = files("access/request_attributes.rs");
    let calls = non_test_lines(&sources).filter_map(|(_, _, line)| line.split_once("own(\""));
    // The arguments are a verb and a resource.
    let resources: BTreeSet<_> = calls.filter_map(|(_, arguments)| arguments.split('"').nth(2)).collect();
    assert!(resources.len() > 5, "only these resources were found: {resources:?}");
    let missing = resources.into_iter().filter(|resource| !listed.contains(*resource));
    assert_no_violations("docs/reference/permissions.md omits a resource", &Vec::from_iter(missing.map(str::to_owned)));
}

#[test]
fn every_place_names_the_same_kubernetes_version() {
    let read = |path: &str| std::fs::read_to_string(quorate_repo::sources::root().join(path)).unwrap();
    let discovery = read("node/api/server/src/rest/discovery.rs");
    let minor = literals_after(&discovery, "const MINOR: &str = \"").pop_first().unwrap();
    for (path, before) in [
        ("Cargo.toml", "\"v1_"),
        ("tools/schema/openapi.py", "VERSION = \"v1."),
        ("tools/bench-api", "kubernetes-server=1."),
        ("proto/schema/src/schema/fields.txt", "Kubernetes v1."),
        ("proto/schema/src/go_types.txt", "kube-apiserver v1."),
        ("node/api/server/src/rest/server/tests/differential.txt", "kube-apiserver 1."),
        ("node/api/server/src/rest/server/tests/causes.txt", "kube-apiserver 1."),
        ("node/api/server/src/rest/server/tests/zero_values.txt", "kube-apiserver 1."),
        ("docs/reference/compatibility.md", "serves the API of Kubernetes 1."),
        ("README.md", "The Kubernetes 1."),
    ] {
        assert!(read(path).contains(&format!("{before}{minor}")), "{path} does not name Kubernetes 1.{minor}");
    }
}
