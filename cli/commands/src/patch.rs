//! `quorate patch`: update individual fields with a strategic merge patch, a JSON merge patch or a JSON patch.
//!
//! Fields that the patch does not name are unchanged. A strategic patch also preserves other list
//! items.

use quorate_args::{DryRunArgs, Patch, PatchType};
use quorate_client::{
    error::CliError,
    output::qualified_name,
    session::{Session, WriteResult},
};
use quorate_manifest::manifest;
use quorate_objects::kinds::Kind;
use quorate_proto::{error::ApiError, rpc::ChangeKind};

use crate::resource::targets;

pub(crate) async fn run(session: &mut Session<'_>, arguments: Patch) -> Result<(), CliError> {
    let patch = manifest::parse_value(&arguments.patch, "the patch")
        .map_err(|error| ApiError { what: "invalid patch".to_owned(), ..error.to_api_error("apply") })?;
    let is_json_patch = arguments.patch_type == PatchType::Json;
    if is_json_patch && !patch.is_array() {
        let hint = r#"use a list such as [{"op": "replace", "path": "/spec/replicas", "value": 3}]"#;
        return Err(CliError::usage("invalid patch", "a JSON patch is a list of operations", hint));
    }
    if !is_json_patch && !patch.is_object() {
        let hint = r#"use an object such as {"spec": {"replicas": 3}}, or --type json for a list of operations"#;
        return Err(CliError::usage("invalid patch", "the patch is not an object", hint));
    }
    let dry_run = arguments.trial.dry_run;
    let patched = async |session: &Session<'_>, kind: &Kind, name: &str| match arguments.patch_type {
        PatchType::Strategic if kind.is_builtin() => session.strategic_patch(kind, name, &patch, dry_run).await,
        // A custom resource has no merge keys.
        PatchType::Strategic | PatchType::Merge => session.patch(kind, name, &patch, dry_run).await,
        PatchType::Json => session.json_patch(kind, name, &patch, dry_run).await,
    };
    write_each(session, &arguments.what, "patch", ["patched", "patched (no change)"], &arguments.trial, patched).await
}

/// Calls `write` for each object in turn. `outcome` holds the words printed for a changed and for
/// an unchanged object.
pub(crate) async fn write_each(
    session: &mut Session<'_>,
    what: &[String],
    verb: &str,
    outcome: [&str; 2],
    trial: &DryRunArgs,
    write: impl AsyncFn(&Session<'_>, &Kind, &str) -> Result<WriteResult, ApiError>,
) -> Result<(), CliError> {
    let note = if trial.dry_run { " (dry run)" } else { "" };
    let mut errors = Vec::new();
    for target in targets::resolve(session, what).await? {
        let (kind, name) = target.require_name(verb)?;
        let title = qualified_name(kind, &name);
        match write(session, kind, &name).await {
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

    use quorate_client::testing::{MockTransport, changed, objects};
    use quorate_proto::rpc::{
        Request,
        write::{self, WriteOperation, WriteRequest},
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{run_command, run_with_transport};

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
        let [WriteOperation::Patch(_, patch)] = &transport.writes()[..] else { panic!("unexpected requests") };
        assert_eq!(patch.patch_type, write::PatchType::Merge);
        serde_json::from_slice(&patch.body.0).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn patch_is_sent_unchanged_in_one_request() {
        let image = r#"{"spec":{"template":{"spec":{"containers":[{"image":"web:2","name":"web"}]}}}}"#;
        let transport = MockTransport::new([0, 1].map(|_| changed(ChangeKind::Configured, &web())));
        run_with_transport(&transport, &format!("quorate patch deploy/web -p {image}"), "").await;
        run_with_transport(&transport, &format!("quorate patch deploy/web --type=merge -p {image}"), "").await;
        let [
            Request::Write(WriteRequest { operation: WriteOperation::Patch(_, strategic), .. }),
            Request::Write(WriteRequest { operation: WriteOperation::Patch(_, merge), .. }),
        ] = &transport.requests()[..]
        else {
            panic!("unexpected requests")
        };
        assert_eq!([strategic.patch_type, merge.patch_type], [write::PatchType::Strategic, write::PatchType::Merge]);
        assert_eq!([&strategic.body.0, &merge.body.0], [image; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn json_patch_is_a_list_of_operations() {
        let operations = r#"[{"op":"remove","path":"/spec/paused"}]"#;
        let transport = MockTransport::new([changed(ChangeKind::Configured, &web())]);
        run_with_transport(&transport, &format!("quorate patch deploy/web --type json -p {operations}"), "").await;
        let [Request::Write(WriteRequest { operation: WriteOperation::Patch(_, sent), .. })] =
            &transport.requests()[..]
        else {
            panic!("unexpected requests")
        };
        assert_eq!(sent.patch_type, write::PatchType::Json);
        assert_eq!(sent.body.0, operations);

        let object = run_command("quorate patch deploy/web --type json -p {}", "", Vec::new()).await;
        assert!(object.contains("because: a JSON patch is a list of operations"), "{object}");
        let list = run_command(&format!("quorate patch deploy/web -p {operations}"), "", Vec::new()).await;
        assert!(list.contains("or --type json"), "{list}");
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
