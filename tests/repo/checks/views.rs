//! Check that production code reads a field through its typed view, if it has one.

use quorate_repo::sources::{files, non_test_lines};

/// The files that declare the views of claims, volumes, Services and workloads.
const VIEW_FILES: [&str; 3] = ["/accessors/service.rs", "/accessors/storage.rs", "/accessors/workload.rs"];

/// The return type of an accessor, and the method of `Object` that it replaces.
const REPLACED_METHODS: [(&str, &str); 4] = [
    (": Option<&'a str>", "text"),
    (": &'a [Value]", "items"),
    (": BTreeMap<&'a str, &'a str>", "strings"),
    (": Option<&'a Value>", "at"),
];

/// Paths that kinds without such a view have too.
const SHARED_PATHS: [&str; 6] = [
    r#"["spec", "nodeName"]"#,
    r#"["spec", "selector"]"#,
    r#"["status", "capacity"]"#,
    r#"["status", "loadBalancer", "ingress"]"#,
    r#"["status", "phase"]"#,
    r#"["status", "startTime"]"#,
];

/// Returns the call that the accessor declared on a line replaces.
fn replaced_call(line: &str) -> Option<String> {
    let (accessor, path) = line.strip_suffix(';')?.split_once(" = ")?;
    let (_, method) = REPLACED_METHODS.iter().find(|(return_type, _)| accessor.ends_with(return_type))?;
    let is_object_path = path.starts_with(r#"["spec", "#) || path.starts_with(r#"["status", "#);
    (is_object_path && !SHARED_PATHS.contains(&path)).then(|| format!(".{method}(&{path})"))
}

#[test]
fn fields_that_have_a_view_are_not_read_by_path() {
    let sources = files(".rs");
    let views = sources.iter().filter(|(path, _)| VIEW_FILES.iter().any(|name| path.ends_with(name)));
    let calls: Vec<String> = views.flat_map(|(_, text)| text.lines()).filter_map(replaced_call).collect();
    assert!(calls.len() > 50, "the declarations of the views were not found");
    let mut violations = Vec::new();
    for (path, number, line) in non_test_lines(&sources).filter(|(.., line)| line.contains("(&[\"s")) {
        let found = calls.iter().filter(|call| line.contains(call.as_str()));
        violations.extend(found.map(|call| format!("{path}:{number}: {call}")));
    }
    assert!(violations.is_empty(), "use the view in `quorate_objects::accessors`:\n  {}", violations.join("\n  "));
}
