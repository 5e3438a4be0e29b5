//! `quorate diff`: show what `quorate apply` would change.
//!
//! The command uses a dry run and masks secret values, showing only whether they change. As in
//! `kubectl`, the exit code is 1 if there are differences.

use std::io::{self, Read};

use futures_util::future::LocalBoxFuture;
use quorate_args::Files;
use quorate_client::{
    error::CliError,
    output::{object_name, yaml_text},
    session::{Session, WriteResult},
};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    kinds::{Kind, Registry, SECRETS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency as Freshness,
    rpc::{ChangeKind, Reference},
};
use serde_json::{Map, Value};
use similar::TextDiff;

use crate::{
    apply::{WriteMode, write},
    compose_state::applied_secrets,
    resource::{custom_kinds, manifests},
};

/// Bookkeeping fields that are excluded from the diff.
const IGNORED_FIELDS: [&[&str]; 7] = [
    &["metadata", "resourceVersion"],
    &["metadata", "generation"],
    &["metadata", "uid"],
    &["metadata", "creationTimestamp"],
    &["metadata", "managedFields"],
    &["metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration"],
    &["status"],
];

pub(crate) async fn run(session: &mut Session<'_>, files: Files, stdin: &mut dyn Read) -> Result<(), CliError> {
    let (mut errors, mut differs) = (Vec::new(), false);
    let input = manifests::collect_with_compose(&files, stdin, "compare", session.console.err)?;
    let mut manifests = input.objects;
    if let Some(project) = &input.project {
        Box::pin(applied_secrets::prepare(session, project, &mut manifests, true)).await?;
    }
    let kinds = custom_kinds::for_manifests(session, &manifests).await?;
    for manifest in manifests {
        match difference(session, kinds, WriteMode::Apply, &manifest).await {
            Ok(Outcome { text, .. }) => {
                differs |= !text.is_empty();
                session.console.out.write_all(text.as_bytes())?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)?;
    if differs { Err(CliError::Exit(1)) } else { Ok(()) }
}

/// The description of a write or of its dry run.
pub struct Outcome {
    /// The change.
    pub text: String,
    /// The server's warnings.
    pub warnings: Vec<String>,
}

/// Returns the unified diff for writing a manifest, which is empty if nothing would change.
pub fn difference<'a>(
    session: &'a Session<'_>,
    kinds: &'a Registry,
    mode: WriteMode,
    manifest: &'a ManifestObject,
) -> LocalBoxFuture<'a, Result<Outcome, ApiError>> {
    Box::pin(async move {
        let WriteResult { change, object: after, warnings } = write(session, kinds, mode, manifest, true).await?;
        let before = match change {
            ChangeKind::Created => None,
            _ => {
                let namespace = after.namespace().map(str::to_owned);
                let custom = kinds.by_type_meta(after.api_version(), after.kind()).filter(|_| after.is_custom());
                let kind = custom.map_or_else(|| after.kind().to_owned(), Kind::request_name);
                let object = Reference { kind, namespace, name: after.name().to_owned() };
                Some(session.get_by_reference(object, Freshness::Linearizable).await?)
            }
        };
        Ok(Outcome { text: unified(before.as_ref(), &after)?, warnings })
    })
}

/// Returns the unified diff between two versions of an object. `before` is `None` for a new one.
pub fn unified(before: Option<&Object>, after: &Object) -> Result<String, ApiError> {
    let title = object_name(after);
    let failed =
        |error: io::Error| ApiError::new(Reason::Internal, format!("failed to diff {title}"), error.to_string());
    let now = before.map(|before| render_side(before, Some(after), "before")).transpose().map_err(failed)?;
    let applied = render_side(after, before, "after").map_err(failed)?;
    let (now, from, to) = (now.unwrap_or_default(), format!("now/{title}"), format!("applied/{title}"));
    Ok(TextDiff::from_lines(now.as_str(), applied.as_str()).unified_diff().header(&from, &to).to_string())
}

/// Renders one side of the diff as YAML. `other` is the opposite side, used to mark changed secret
/// values.
fn render_side(object: &Object, other: Option<&Object>, side: &str) -> io::Result<String> {
    let mut shown = object.clone();
    IGNORED_FIELDS.iter().for_each(|path| shown.unset(path));
    if shown.strings(&["metadata", "annotations"]).is_empty() {
        shown.unset(&["metadata", "annotations"]);
    }
    if object.kind() == SECRETS.kind {
        let known = other.map(|other| other.strings(&["data"])).unwrap_or_default();
        let hidden = object.strings(&["data"]).into_iter().map(|(name, value)| {
            let is_same = known.get(name) == Some(&value);
            (name.to_owned(), Value::String(if is_same { "***".to_owned() } else { format!("*** ({side})") }))
        });
        shown.set(&["data"], hidden.collect::<Map<String, Value>>());
    }
    yaml_text(&shown.into_value())
}

#[cfg(test)]
mod tests {
    use quorate_client::testing::{changed, objects};
    use serde_json::json;

    use super::*;
    use crate::tests::run_command;

    fn object_with_data(kind: &str, revision: &str, value: &str) -> Value {
        let metadata = json!({"name": "shop", "namespace": "default", "generation": 1, "resourceVersion": revision});
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"greeting": value}})
    }

    /// Returns the output when the live object is `now` and the dry run returns `then`.
    async fn run_diff(change: ChangeKind, now: Option<Value>, then: &Value) -> String {
        let live = now.map(|now| Ok(vec![objects(&[now])]));
        let responses = [changed(change, then)].into_iter().chain(live).collect();
        run_command("quorate diff -f -", &then.to_string(), responses).await
    }

    #[tokio::test(start_paused = true)]
    async fn differences_are_printed_with_exit_code_1() {
        let [now, then] =
            [("7", "hello"), ("8", "good day")].map(|(at, value)| object_with_data("ConfigMap", at, value));
        assert_eq!(run_diff(ChangeKind::Configured, Some(now.clone()), &now).await, "$ quorate diff -f -\n");
        insta::assert_snapshot!(run_diff(ChangeKind::Configured, Some(now), &then).await, @r"
        $ quorate diff -f -
        --- now/configmap/shop
        +++ applied/configmap/shop
        @@ -1,6 +1,6 @@
         apiVersion: v1
         data:
        -  greeting: hello
        +  greeting: good day
         kind: ConfigMap
         metadata:
           name: shop

        [exit code 1]
        ");
        let new = run_diff(ChangeKind::Created, None, &then).await;
        assert!(new.contains("\n@@ -0,0 +1,7 @@\n+apiVersion: v1\n"), "{new}");
    }

    #[tokio::test(start_paused = true)]
    async fn secret_values_are_masked() {
        let [now, then] = [("7", "YQ=="), ("8", "Yg==")].map(|(at, value)| object_with_data("Secret", at, value));
        let output = run_diff(ChangeKind::Configured, Some(now), &then).await;
        assert!(output.contains("\n-  greeting: \"*** (before)\"\n+  greeting: \"*** (after)\"\n"), "{output}");
    }
}
