//! Generator for the field reference page.
//!
//! Invariant: the page matches the field support table. `UPDATE=1` regenerates the page, so that
//! changes can be reviewed as a diff.

use std::{collections::BTreeSet, env, fmt::Write as _, fs, path::Path};

use quorate_schema::schema::{self, Field, SupportLevel};

const HEAD: &str = "# Fields\n\nHow Quorate handles each field of the kinds that it serves. This page is generated from the field support table\n(`labels.txt`) by `tests/suites/contracts/fields.rs`; do not edit it. The CLI reports the same information, with file and line,\nbefore it sends a manifest to the cluster.\n\n| label | meaning |\n|---|---|\n| honoured | behaves as documented by Kubernetes |\n| warned | is stored but has no effect; setting it produces a warning |\n| refused | an object that sets it is rejected |\n| server | is written by the cluster; a value from a user is accepted and discarded |\n\nEmpty values (`null`, `\"\"`, `[]`, `{}`) are always accepted. A field that is not listed is unknown and is rejected. Subfields\nof a field that is not honoured are not listed. A pod template has the fields of\na Pod. The template of a CronJob has the fields of a Job, and an init or ephemeral container has the fields of a container.\n";

/// Excludes nested fields that are already listed elsewhere, such as those of a pod template.
fn is_listed(field: &Field) -> bool {
    ["template.", "spec.template.", "spec.jobTemplate.", "spec.initContainers[].", "spec.ephemeralContainers[]."]
        .iter()
        .all(|path| !field.path.starts_with(path))
}

fn render_support(field: &Field) -> String {
    let label = match field.label {
        SupportLevel::Honoured => return "honoured".to_owned(),
        SupportLevel::Server => return "server".to_owned(),
        SupportLevel::Warned => "**warned**",
        SupportLevel::Refused => "**refused**",
    };
    let mut text = label.to_owned();
    if !field.unless.is_empty() {
        let values: Vec<_> = field.unless.iter().map(|value| format!("`{value}`")).collect();
        write!(text, " unless {}", values.join(", ")).unwrap();
    }
    write!(text, ": {}", field.reason).unwrap();
    text
}

fn render_page() -> String {
    let mut page = HEAD.to_owned();
    for kind in schema::kinds() {
        let fields: Vec<_> = schema::fields(kind).into_iter().filter(is_listed).collect();
        write!(page, "\n## {} ({})\n\n", kind.kind, kind.api_version()).unwrap();
        page.push_str("| field | type | |\n|---|---|---|\n");
        for field in &fields {
            let required = if field.required { ", required" } else { "" };
            writeln!(page, "| `{}` | {}{required} | {} |", field.path, field.type_name, render_support(field)).unwrap();
        }
    }
    page
}

#[test]
fn fields_page_matches_support_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/fields.md");
    let page = render_page();
    if env::var_os("UPDATE").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, &page).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap();
    let [written, page] = [&written, &page].map(|text| text.lines().collect::<BTreeSet<_>>());
    let changed: Vec<_> = written.symmetric_difference(&page).collect();
    assert!(changed.is_empty(), "docs/reference/fields.md is out of date; run with UPDATE=1: {changed:#?}");
}
