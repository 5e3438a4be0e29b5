//! `quorate patch`: update individual fields with a strategic or JSON merge patch.
//!
//! Fields that the patch does not name are unchanged. A strategic patch also preserves other list
//! items.

use quorate_objects::{kinds::Kind, manifest, object::Object, patch::strategic};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::ChangeKind,
};
use serde_json::Value;

use crate::{
    args::{DryRunArgs, Patch, PatchType},
    error::CliError,
    output::qualified_name,
    resource::targets,
    session::Session,
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Patch) -> Result<(), CliError> {
    let patch = manifest::parse_value(&arguments.patch, "the patch").map_err(|error| error.to_api_error("applied"))?;
    if !patch.is_object() {
        let hint = r#"use an object such as {"spec": {"replicas": 3}}"#;
        return Err(CliError::usage("invalid patch", "the patch is not an object", hint));
    }
    let patched = |kind: &Kind, title: &str, object: &Object| {
        let merged = match arguments.patch_type {
            PatchType::Strategic => strategic(kind, &patch, &Value::Object(object.as_map().clone())),
            PatchType::Merge => {
                let mut merged = object.clone();
                merged.merge(&patch);
                merged.into_value()
            }
        };
        Object::from_value(merged)
            .map_err(|error| ApiError::new(Reason::Invalid, format!("failed to patch {title}"), error.to_string()))
    };
    edit_each(session, &arguments.what, "patched", ["patched", "patched (no change)"], &arguments.trial, patched).await
}

/// Applies `change` to each object in turn. `outcome` holds the words printed for a changed and for
/// an unchanged object.
pub(super) async fn edit_each(
    session: &mut Session<'_>,
    what: &[String],
    done: &str,
    outcome: [&str; 2],
    trial: &DryRunArgs,
    change: impl Fn(&Kind, &str, &Object) -> Result<Object, ApiError>,
) -> Result<(), CliError> {
    let note = if trial.dry_run { " (dry run)" } else { "" };
    let mut errors = Vec::new();
    for target in targets::parse(what)? {
        let (kind, name) = target.require_name(done)?;
        let title = qualified_name(kind, &name);
        match session.edit(kind, &name, trial.dry_run, |object| change(kind, &title, object)).await {
            Ok(changed) => {
                session.warn(&changed.warnings)?;
                let outcome = outcome[usize::from(changed.change == ChangeKind::Unchanged)];
                writeln!(session.console.out, "{title} {outcome}{note}")?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_proto::rpc::Request;
    use serde_json::json;

    use super::*;
    use crate::{
        client::tests::MockTransport,
        commands::tests::{changed, run_command, run_with_transport},
        session::tests::objects,
    };

    fn web() -> Value {
        let containers =
            json!([{"name": "log", "image": "log:1"}, {"name": "web", "image": "web:1", "env": [{"name": "A"}]}]);
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "resourceVersion": "7"},
            "spec": {"replicas": 1, "paused": true, "template": {"spec": {"containers": containers}}},
        })
    }

    /// Returns the patch that a command line sends for the deployment.
    async fn sent_patch(line: &str) -> Value {
        let transport: Arc<MockTransport> =
            MockTransport::new([Ok(vec![objects(&[web()])]), changed(ChangeKind::Configured, &web())]);
        run_with_transport(&transport, line, "").await;
        let [_, Request::Patch { patch, .. }] = &transport.requests()[..] else { panic!("unexpected requests") };
        serde_json::from_slice(&patch.0).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn strategic_patch_merges_containers_and_merge_replaces_them() {
        let fields = sent_patch(r#"quorate patch deploy web -p {"spec":{"replicas":3,"paused":null}}"#).await;
        assert_eq!(fields, json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3, "paused": null}}));
        let image = r#"{"spec":{"template":{"spec":{"containers":[{"name":"web","image":"web:2"}]}}}}"#;
        let containers = |patch: &Value| patch["spec"]["template"]["spec"]["containers"].clone();
        let merged = sent_patch(&format!("quorate patch deploy/web -p {image}")).await;
        let web = json!({"name": "web", "image": "web:2", "env": [{"name": "A"}]});
        assert_eq!(containers(&merged), json!([{"name": "log", "image": "log:1"}, web]));
        let replaced = sent_patch(&format!("quorate patch deploy/web --type=merge -p {image}")).await;
        assert_eq!(containers(&replaced), json!([{"name": "web", "image": "web:2"}]));
    }

    #[tokio::test(start_paused = true)]
    async fn set_changes_only_image_env_or_resources() {
        let patch = sent_patch("quorate set image deploy/web web=web:2").await;
        let mut containers = web()["spec"]["template"]["spec"]["containers"].clone();
        containers[1]["image"] = json!("web:2");
        let spec = json!({"template": {"spec": {"containers": containers}}});
        assert_eq!(patch, json!({"metadata": {"resourceVersion": "7"}, "spec": spec}));
        let container = async |line: &str| {
            sent_patch(line).await["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().remove(1)
        };
        let variables = container("quorate set env deploy/web MODE=new A- B-").await;
        assert_eq!(variables["env"], json!([{"name": "MODE", "value": "new"}]));
        let resources = container("quorate set resources deploy web -c web --requests=cpu=100m,memory=64Mi").await;
        assert_eq!(resources["resources"], json!({"requests": {"cpu": "100m", "memory": "64Mi"}}));

        let missing =
            run_command("quorate set image deploy/web app=web:2", "", vec![Ok(vec![objects(&[web()])])]).await;
        assert_eq!(
            missing,
            "$ quorate set image deploy/web app=web:2\nerror: failed to update the image of deployment.apps/web\n  because: container `app` was not found\n  hint: available containers: log, web\n[exit code 1]\n"
        );
    }
}
