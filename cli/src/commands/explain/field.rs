//! `quorate explain deploy.spec`: which fields there are, of which types, and what is done with each. Needs no cluster.
//!
//! Invariant: it is the table by which manifests are checked.

use quorate_objects::schema::{self, Field};
use quorate_proto::error::{Reason, Refusal};

use crate::{
    error::Failure,
    output::{Aligned, Console},
    resource::targets,
};

/// Shows what is in a kind or in one of its fields; of a field with nothing in it, itself.
pub(crate) fn run(asked: &str, console: &mut Console<'_>) -> Result<(), Failure> {
    let (kind, path) = asked.split_once('.').unwrap_or((asked, ""));
    // Whether a field is a list makes no difference to whoever looks for it.
    let (kind, path) = (targets::kind(kind)?, path.replace("[]", ""));
    let fields = schema::fields(kind).into_iter().map(|field| (field.path.replace("[]", ""), field));
    let fields: Vec<(String, Field)> = fields.collect();
    let name = |whole: &str| {
        let inside = if path.is_empty() { whole } else { whole.strip_prefix(path.as_str())?.strip_prefix('.')? };
        (!inside.contains('.')).then(|| inside.to_owned())
    };
    let mut rows: Vec<_> = fields.iter().filter_map(|(whole, field)| Some(row(name(whole)?, field))).collect();
    if rows.is_empty() {
        // With a map come those of its keys that have a meaning.
        let is_meant = |whole: &str| {
            whole.strip_prefix(path.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('['))
        };
        let found = fields.iter().filter(|(whole, _)| is_meant(whole));
        rows.extend(found.map(|(whole, field)| row(whole.clone(), field)));
    }
    if rows.is_empty() {
        let parent = asked.rsplit_once('.').map_or(asked, |(parent, _)| parent);
        let because = format!("a {} has no field `{path}`", kind.singular);
        return Err(Refusal::new(Reason::NotFound, "nothing was explained", because)
            .hint(format!("`quorate explain {parent}` shows what there is"))
            .into());
    }
    rows.insert(0, ["FIELD", "TYPE", "SUPPORT"].map(str::to_owned).to_vec());
    Ok(Aligned::default().print(&rows, console.out)?)
}

fn row(name: String, field: &Field) -> Vec<String> {
    let needed = if field.required { ", required" } else { "" };
    vec![name, format!("{}{needed}", field.type_name), field.support()]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(asked: &str) -> String {
        let (mut out, mut err) = (Vec::new(), Vec::<u8>::new());
        let result = run(asked, &mut Console { out: &mut out, err: &mut err });
        let said = result.err().map(|failure| format!("{failure}\n")).unwrap_or_default();
        format!("$ {asked}\n{}{said}", String::from_utf8(out).unwrap())
    }

    #[test]
    fn a_field_is_shown_with_what_is_in_it_and_what_becomes_of_that() {
        insta::assert_snapshot!(
            ["sa", "deploy.spec.strategy", "pod.spec.containers.image", "deploy.spec.strateggy"].map(told).join("\n"),
            @r"
        $ sa
        FIELD                          TYPE                     SUPPORT
        apiVersion                     string                   honoured
        automountServiceAccountToken   boolean                  warned about unless false: pods get no tokens for the API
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
        error: nothing was explained
          because: a deployment has no field `spec.strateggy`
          hint: `quorate explain deploy.spec` shows what there is
        "
        );
    }
}
