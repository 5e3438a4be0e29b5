//! `quorate patch`: changes single fields of objects.
//!
//! Invariant: fields and items that a patch does not name stay as they are.

use quorate_objects::{kinds::Kind, manifest, object::Object, patch::strategic};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::ChangeKind,
};
use serde_json::Value;

use crate::{
    args::{Patch, PatchType, Trial},
    error::Failure,
    output::qualified_name,
    resource::targets,
    session::Session,
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Patch) -> Result<(), Failure> {
    let patch = manifest::value(&arguments.patch, "the patch").map_err(|error| error.refusal("applied"))?;
    if !patch.is_object() {
        let hint = r#"write it as {"spec": {"replicas": 3}}"#;
        return Err(Failure::usage("nothing was patched", "the patch names no fields", hint));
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
            .map_err(|error| Refusal::new(Reason::Invalid, format!("{title} was not patched"), error.to_string()))
    };
    edit_each(session, &arguments.what, "patched", ["patched", "patched (no change)"], &arguments.trial, patched).await
}

/// Has objects become what `change` makes of them, one after the other. `told` says what is printed of one that changed, and of one that did not.
pub(super) async fn edit_each(
    session: &mut Session<'_>,
    what: &[String],
    done: &str,
    told: [&str; 2],
    trial: &Trial,
    change: impl Fn(&Kind, &str, &Object) -> Result<Object, Refusal>,
) -> Result<(), Failure> {
    let note = if trial.dry_run { " (dry run)" } else { "" };
    let mut refusals = Vec::new();
    for target in targets::parse(what)? {
        let (kind, name) = target.one(done)?;
        let title = qualified_name(kind, &name);
        match session.edit(kind, &name, trial.dry_run, |object| change(kind, &title, object)).await {
            Ok(changed) => {
                session.warn(&changed.warnings)?;
                let told = told[usize::from(changed.change == ChangeKind::Unchanged)];
                writeln!(session.console.out, "{title} {told}{note}")?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_proto::rpc::Request;
    use serde_json::json;

    use super::*;
    use crate::{
        client::tests::Recorded,
        commands::tests::{asked, changed, typed},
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

    /// What a command line has the cluster change of the deployment.
    async fn sent(line: &str) -> Value {
        let recorded: Arc<Recorded> =
            Recorded::new([Ok(vec![objects(&[web()])]), changed(ChangeKind::Configured, &web())]);
        asked(&recorded, line, "").await;
        let [_, Request::Patch { patch, .. }] = &recorded.requests()[..] else { panic!("something else was asked") };
        serde_json::from_slice(&patch.0).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_patch_changes_what_it_names_and_containers_by_their_names() {
        let fields = sent(r#"quorate patch deploy web -p {"spec":{"replicas":3,"paused":null}}"#).await;
        assert_eq!(fields, json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 3, "paused": null}}));
        let image = r#"{"spec":{"template":{"spec":{"containers":[{"name":"web","image":"web:2"}]}}}}"#;
        let containers = |patch: &Value| patch["spec"]["template"]["spec"]["containers"].clone();
        let merged = sent(&format!("quorate patch deploy/web -p {image}")).await;
        let web = json!({"name": "web", "image": "web:2", "env": [{"name": "A"}]});
        assert_eq!(containers(&merged), json!([{"name": "log", "image": "log:1"}, web]));
        let replaced = sent(&format!("quorate patch deploy/web --type=merge -p {image}")).await;
        assert_eq!(containers(&replaced), json!([{"name": "web", "image": "web:2"}]));
    }

    #[tokio::test(start_paused = true)]
    async fn images_variables_and_resources_are_set_and_nothing_else() {
        let patch = sent("quorate set image deploy/web web=web:2").await;
        let mut containers = web()["spec"]["template"]["spec"]["containers"].clone();
        containers[1]["image"] = json!("web:2");
        let spec = json!({"template": {"spec": {"containers": containers}}});
        assert_eq!(patch, json!({"metadata": {"resourceVersion": "7"}, "spec": spec}));
        let container = async |line: &str| {
            sent(line).await["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().remove(1)
        };
        let variables = container("quorate set env deploy/web MODE=new A- B-").await;
        assert_eq!(variables["env"], json!([{"name": "MODE", "value": "new"}]));
        let resources = container("quorate set resources deploy web -c web --requests=cpu=100m,memory=64Mi").await;
        assert_eq!(resources["resources"], json!({"requests": {"cpu": "100m", "memory": "64Mi"}}));

        let missing = typed("quorate set image deploy/web app=web:2", "", vec![Ok(vec![objects(&[web()])])]).await;
        assert_eq!(
            missing,
            "$ quorate set image deploy/web app=web:2\nerror: deployment.apps/web got no other image\n  \
             because: it has no container `app`\n  hint: it has log, web\n[exit code 1]\n"
        );
    }
}
