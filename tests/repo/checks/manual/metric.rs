//! Finds the registrations of metrics, whose help strings are their rows in the manual.

use super::{Source, code_of, leading_identifier, strip_visibility};

/// A metric, under the name that a scrape shows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Metric {
    pub(crate) name: String,
    pub(crate) help: String,
}

/// Returns the metrics that `code` registers, which is a part of `source`.
///
/// A registration is a literal in snake case, followed by the variable `help` or by a literal that starts with a
/// capital.
pub(crate) fn registered_in(code: &str, source: &Source<'_>, sources: &[Source<'_>]) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for (start, _) in code.match_indices('"') {
        let (before, name) = (&code[..start], leading_identifier(&code[start + 1..]));
        let Some(arguments) = code[start + 1 + name.len()..].strip_prefix("\", ") else { continue };
        if !name.contains('_') || name.contains(char::is_uppercase) {
            continue;
        }
        let parts = match arguments.strip_prefix("help, ") {
            Some(value) => last_help(before).map(|help| (help, value)),
            None => arguments.strip_prefix('"').and_then(|rest| rest.split_once("\", ")),
        };
        let Some((help, value)) = parts.filter(|(help, _)| help.starts_with(char::is_uppercase)) else { continue };
        // The library appends this suffix to the name of a counter.
        let has_suffix = before.trim_end().ends_with(".register(") && is_counter(value, source, sources);
        let suffix = if has_suffix { "_total" } else { "" };
        metrics.push(Metric { name: format!("{name}{suffix}"), help: help.to_owned() });
    }
    metrics
}

fn last_help(code: &str) -> Option<&str> {
    let (_, literal) = code.rsplit_once("let help = \"")?;
    literal.split('"').next()
}

/// Returns whether `argument` starts with a counter: a variable or field of `source`, or a static that it imports.
fn is_counter(argument: &str, source: &Source<'_>, sources: &[Source<'_>]) -> bool {
    let path = argument.split([',', ')']).next().unwrap_or_default().trim_end_matches(".clone(");
    let variable = path.rsplit('.').next().unwrap_or_default();
    let declarations = [format!("{variable}: "), format!("static {variable}: "), format!("let {variable} = ")];
    let mut lines: Vec<&&str> = source.lines.iter().collect();
    lines.retain(|line| declarations.iter().any(|declaration| strip_visibility(line.trim()).starts_with(declaration)));
    if lines.is_empty() {
        let declaration = format!("static {variable}: ");
        lines.extend(sources.iter().flat_map(|other| &other.lines).filter(|line| line.contains(&declaration)));
    }
    lines.iter().any(|line| line.contains("Counter"))
}

/// Returns all metrics that the sources register.
pub(crate) fn all_of(sources: &[Source<'_>]) -> Vec<Metric> {
    // Elsewhere, pairs of literals have the form of a registration by chance.
    let has_registry = |line: &&str| line.contains("prometheus_client") || line.contains("Exposition");
    let with_registry = sources.iter().filter(|source| source.lines.iter().any(has_registry));
    with_registry.flat_map(|source| registered_in(&code_of(&source.lines), source, sources)).collect()
}

#[test]
fn counters_get_their_suffix_and_labels_are_no_metrics() {
    let lines = vec![
        "use prometheus_client::registry::Registry;",
        "static CALLS: LazyLock<Counter> = LazyLock::new(Counter::default);",
        r#"registry.register("api_calls", "Calls", CALLS.clone());"#,
        r#"let help = "Open files";"#,
        r#"registry.register("open_files", help, FILES.clone());"#,
        "Self { runs: Counter::default(), pending: Gauge::default() }",
        r#"registry.register("pending_pods", "Pods", PASSES.pending.clone());"#,
        r#"labels([("git_version", "gitVersion"), ("a", "b")]);"#,
    ];
    let metric = |name: &str, help: &str| Metric { name: name.to_owned(), help: help.to_owned() };
    let expected =
        [metric("api_calls_total", "Calls"), metric("open_files", "Open files"), metric("pending_pods", "Pods")];
    assert_eq!(all_of(&[Source { path: "a.rs", lines }]), expected);
}
