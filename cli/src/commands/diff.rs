//! `quorate diff`: shows what `quorate apply` would change.
//!
//! Invariant: nothing is changed, and of what is in secrets only that it would change is shown. The exit code is 1 if there is a difference, as
//! with `kubectl`.

use std::io::{self, Read};

use quorate_objects::{kinds::SECRETS, manifest::ManifestObject, object::Object};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read as Freshness,
    rpc::{ChangeKind, Reference},
};
use serde_json::{Map, Value};
use similar::TextDiff;

use super::apply::{Way, write};
use crate::{
    args::Files,
    error::Failure,
    output::{object_name, yaml_text},
    resource::manifests,
    session::{Changed, Session},
};

/// What changes with every change, and says nothing about it.
const NOISE: [&[&str]; 7] = [
    &["metadata", "resourceVersion"],
    &["metadata", "generation"],
    &["metadata", "uid"],
    &["metadata", "creationTimestamp"],
    &["metadata", "managedFields"],
    &["metadata", "annotations", "kubectl.kubernetes.io/last-applied-configuration"],
    &["status"],
];

pub(crate) async fn run(session: &mut Session<'_>, files: Files, stdin: &mut dyn Read) -> Result<(), Failure> {
    let (mut refusals, mut differs) = (Vec::new(), false);
    for manifest in manifests::collect(&files, stdin, "compared")? {
        match difference(session, &manifest).await {
            Ok(difference) => {
                differs |= !difference.is_empty();
                session.console.out.write_all(difference.as_bytes())?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)?;
    if differs { Err(Failure::Exit(1)) } else { Ok(()) }
}

/// What applying a manifest would change, as `diff -u` writes it; empty if nothing.
async fn difference(session: &Session<'_>, manifest: &ManifestObject) -> Result<String, Refusal> {
    let Changed { change, object: after, .. } = write(session, Way::Apply, manifest, true).await?;
    let before = match change {
        ChangeKind::Created => None,
        _ => {
            let namespace = after.namespace().map(str::to_owned);
            let object = Reference { kind: after.kind().to_owned(), namespace, name: after.name().to_owned() };
            Some(session.read(object, Freshness::Linearizable).await?)
        }
    };
    let title = object_name(&after);
    let failed =
        |error: io::Error| Refusal::new(Reason::Internal, format!("{title} was not compared"), error.to_string());
    let now = before.as_ref().map(|before| text(before, Some(&after), "before")).transpose().map_err(failed)?;
    let applied = text(&after, before.as_ref(), "after").map_err(failed)?;
    let (now, from, to) = (now.unwrap_or_default(), format!("now/{title}"), format!("applied/{title}"));
    Ok(TextDiff::from_lines(now.as_str(), applied.as_str()).unified_diff().header(&from, &to).to_string())
}

/// An object as it is compared with what it is on the other side.
fn text(object: &Object, other: Option<&Object>, side: &str) -> io::Result<String> {
    let mut shown = object.clone();
    NOISE.iter().for_each(|path| shown.unset(path));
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
    use serde_json::json;

    use super::*;
    use crate::{
        commands::tests::{changed, typed},
        session::tests::objects,
    };

    fn holds(kind: &str, revision: &str, value: &str) -> Value {
        let metadata = json!({"name": "shop", "namespace": "default", "generation": 1, "resourceVersion": revision});
        json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"greeting": value}})
    }

    /// What is printed if the cluster has `now`, and says that applying the manifest makes `then` of it.
    async fn told(change: ChangeKind, now: Option<Value>, then: &Value) -> String {
        let there = now.map(|now| Ok(vec![objects(&[now])]));
        let answers = [changed(change, then)].into_iter().chain(there).collect();
        typed("quorate diff -f -", &then.to_string(), answers).await
    }

    #[tokio::test(start_paused = true)]
    async fn what_would_change_is_shown_and_tells_by_the_exit_code() {
        let [now, then] = [("7", "hello"), ("8", "good day")].map(|(at, value)| holds("ConfigMap", at, value));
        assert_eq!(told(ChangeKind::Configured, Some(now.clone()), &now).await, "$ quorate diff -f -\n");
        insta::assert_snapshot!(told(ChangeKind::Configured, Some(now), &then).await, @r"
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
        let new = told(ChangeKind::Created, None, &then).await;
        assert!(new.contains("\n@@ -0,0 +1,7 @@\n+apiVersion: v1\n"), "{new}");
    }

    #[tokio::test(start_paused = true)]
    async fn of_what_is_in_a_secret_only_that_it_changes_is_shown() {
        let [now, then] = [("7", "YQ=="), ("8", "Yg==")].map(|(at, value)| holds("Secret", at, value));
        let told = told(ChangeKind::Configured, Some(now), &then).await;
        assert!(told.contains("\n-  greeting: \"*** (before)\"\n+  greeting: \"*** (after)\"\n"), "{told}");
    }
}
