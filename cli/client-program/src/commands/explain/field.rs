//! `quorate explain deploy.spec`: list fields with their types and support level, without a
//! cluster.
//!
//! The data comes from the schema table that validates manifests.

use quorate_client::{
    error::CliError,
    output::{self, Console},
};
use quorate_commands::resource::targets;
use quorate_proto::error::{ApiError, Reason};
use quorate_schema::schema::{self, Field};

/// Lists the fields of a kind or of a field. Shows a leaf field itself.
pub(crate) fn run(query: &str, console: &mut Console<'_>) -> Result<(), CliError> {
    let (kind, path) = query.split_once('.').unwrap_or((query, ""));
    // Paths match with or without the `[]` that marks a list.
    let (kind, path) = (targets::find_kind(kind)?, path.replace("[]", ""));
    let fields = schema::fields(kind).into_iter().map(|field| (field.path.replace("[]", ""), field));
    let fields: Vec<(String, Field)> = fields.collect();
    let name = |full_path: &str| {
        let inside =
            if path.is_empty() { full_path } else { full_path.strip_prefix(path.as_str())?.strip_prefix('.')? };
        (!inside.contains('.')).then(|| inside.to_owned())
    };
    let mut rows: Vec<_> = fields.iter().filter_map(|(full_path, field)| Some(row(name(full_path)?, field))).collect();
    if rows.is_empty() {
        // For a map, also list its well-known keys.
        let is_match = |full_path: &str| {
            full_path.strip_prefix(path.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
        };
        let found = fields.iter().filter(|(full_path, _)| is_match(full_path));
        rows.extend(found.map(|(full_path, field)| row(full_path.clone(), field)));
    }
    if rows.is_empty() {
        let parent = query.rsplit_once('.').map_or(query, |(parent, _)| parent);
        let because = format!("a {} has no field `{path}`", kind.singular);
        return Err(ApiError::new(Reason::NotFound, "failed to explain the field", because)
            .hint(format!("`quorate explain {parent}` lists the available fields"))
            .into());
    }
    Ok(output::table(&["FIELD", "TYPE", "SUPPORT"], rows, console.out)?)
}

fn row(name: String, field: &Field) -> Vec<String> {
    let needed = if field.required { ", required" } else { "" };
    vec![name, format!("{}{needed}", field.type_name), field.support()]
}

#[cfg(test)]
mod tests {
    use quorate_client::output::Escaping;

    use super::*;

    fn run_explain(query: &str) -> String {
        let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
        let result = run(query, &mut Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) });
        let message = result.err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        format!("$ {query}\n{}{message}", String::from_utf8(out).unwrap())
    }

    #[test]
    fn lists_fields_with_type_and_support() {
        insta::assert_snapshot!(
            ["sa", "deploy.spec.strategy", "pod.spec.containers.image", "deploy.spec.strateggy"].map(run_explain).join("\n"),
            @r"
        $ sa
        FIELD                          TYPE                     SUPPORT
        apiVersion                     string                   honoured
        automountServiceAccountToken   boolean                  honoured
        imagePullSecrets               [LocalObjectReference]   honoured
        kind                           string                   honoured
        metadata                       ObjectMeta               honoured
        secrets                        [ObjectReference]        honoured

        $ deploy.spec.strategy
        FIELD           TYPE                      SUPPORT
        rollingUpdate   RollingUpdateDeployment   honoured
        type            string                    honoured

        $ pod.spec.containers.image
        FIELD                   TYPE     SUPPORT
        spec.containers.image   string   honoured

        $ deploy.spec.strateggy
        error: failed to explain the field
          because: a deployment has no field `spec.strateggy`
          hint: `quorate explain deploy.spec` lists the available fields
        "
        );
    }
}
