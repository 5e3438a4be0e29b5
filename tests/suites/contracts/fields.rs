//! Generator for the field reference page.
//!
//! Invariant: the page matches the field support table. `UPDATE=1` regenerates the page, so that
//! changes can be reviewed as a diff.

use std::{collections::BTreeSet, env, fmt::Write as _, fs, path::Path};

use quorate_schema::schema::{self, Field, SupportLevel};

const HEAD: &str = "\
# Fields

The fields that Quorate does not honour. Every other field of a kind that it serves behaves as Kubernetes documents it,
and an unknown field is rejected. The CLI reports the same information, with file and line, before it sends a manifest
to the cluster. `tests/suites/contracts/fields.rs` generates this page from the field support table; do not edit it.

| Support | Meaning |
|---|---|
| warned | The field is stored but has no effect. Setting it produces a warning. |
| refused | An object that sets the field is rejected. |
| server | The cluster writes the field. A value from a user is accepted and discarded. |

Empty values (`null`, `\"\"`, `[]`, `{}`) are always accepted. A row also covers the subfields of its field. A pod
template has the fields of a Pod. The template of a CronJob has the fields of a Job, and an init or ephemeral container
has the fields of a container.
";

/// Excludes nested fields that are already listed elsewhere, such as those of a pod template.
fn is_listed(field: &Field) -> bool {
    ["template.", "spec.template.", "spec.jobTemplate.", "spec.initContainers[].", "spec.ephemeralContainers[]."]
        .iter()
        .all(|path| !field.path.starts_with(path))
}

/// Returns the row of a field, or `None` if the field is honoured.
fn render_row(field: &Field) -> Option<String> {
    let label = match field.label {
        SupportLevel::Honoured => return None,
        SupportLevel::Server => return Some(format!("| `{}` | server |\n", field.path)),
        SupportLevel::Warned => "**warned**",
        SupportLevel::Refused => "**refused**",
    };
    let mut text = label.to_owned();
    if !field.unless.is_empty() {
        let values: Vec<_> = field.unless.iter().map(|value| format!("`{value}`")).collect();
        write!(text, " unless {}", values.join(", ")).unwrap();
    }
    Some(format!("| `{}` | {text}: {} |\n", field.path, field.reason))
}

struct Section {
    heading: String,
    rows: Vec<String>,
}

fn render_page() -> String {
    let mut sections = Vec::new();
    for kind in schema::kinds() {
        let rows = schema::fields(kind).into_iter().filter(is_listed).filter_map(|field| render_row(&field)).collect();
        sections.push(Section { heading: format!("{} ({})", kind.kind, kind.api_version()), rows });
    }

    // The rows that all kinds have, such as those of `metadata`, are listed once.
    let mut common = sections[0].rows.clone();
    common.retain(|row| sections.iter().all(|section| section.rows.contains(row)));
    for section in &mut sections {
        section.rows.retain(|row| !common.contains(row));
    }
    sections.insert(0, Section { heading: "All kinds".to_owned(), rows: common });

    let mut page = HEAD.to_owned();
    for Section { heading, rows } in sections.iter().filter(|section| !section.rows.is_empty()) {
        write!(page, "\n## {heading}\n\n| Field | Support |\n|---|---|\n{}", rows.concat()).unwrap();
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
