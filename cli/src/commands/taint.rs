//! `quorate taint`: sets and removes taints of nodes.
//!
//! Invariant: taints are one list, which the cluster writes too: it is only replaced by whoever has seen it as it is.

use quorate_objects::{kinds::NODES, object::Object};
use quorate_proto::error::{Reason, Refusal};
use serde_json::{Value, json};

use crate::{args::Taint, error::Failure, output::qualified_name, resource::targets, session::Session};

/// What a taint may do, as in Kubernetes.
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// One word of the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Change {
    key: String,
    /// `None` removes.
    value: Option<String>,
    /// `None` means all effects.
    effect: Option<String>,
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Taint) -> Result<(), Failure> {
    let (changes, what): (Vec<_>, Vec<_>) =
        arguments.words.iter().cloned().partition(|word| word.contains(['=', ':']) || word.ends_with('-'));
    let changes: Vec<Change> =
        changes.iter().map(|word| change(word)).collect::<Result<_, String>>().map_err(|because| wrong(&because))?;
    let targets = targets::parse(&what)?;
    if changes.is_empty() || targets.is_empty() {
        return Err(wrong("it takes nodes and taints"));
    }
    let mut refusals = Vec::new();
    for target in targets {
        let Some(name) = target.name.filter(|_| target.kind == &NODES) else {
            return Err(wrong("only nodes have taints, and they must be named"));
        };
        match taint(session, &name, &changes, arguments.overwrite).await {
            Ok(()) => writeln!(session.console.out, "{} tainted", qualified_name(&NODES, &name))?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

fn wrong(because: &str) -> Failure {
    Failure::usage("nothing was tainted", because, "write node NODE, then NAME=VALUE:EFFECT to set and NAME- to remove")
}

/// Reads `gpu=yes:NoSchedule`, `gpu:NoSchedule`, `gpu:NoSchedule-` or `gpu-`.
fn change(word: &str) -> Result<Change, String> {
    let (text, removes) = word.strip_suffix('-').map_or((word, false), |text| (text, true));
    let (name, effect) = text.split_once(':').map_or((text, None), |(name, effect)| (name, Some(effect)));
    let (key, value) = name.split_once('=').unwrap_or((name, ""));
    if let Some(effect) = effect.filter(|effect| !EFFECTS.contains(effect)) {
        return Err(format!("`{effect}` is none of the effects {}", EFFECTS.join(", ")));
    }
    if effect.is_none() && !removes {
        return Err(format!("`{word}` has no effect: {}", EFFECTS.join(", ")));
    }
    Ok(Change { key: key.to_owned(), value: (!removes).then(|| value.to_owned()), effect: effect.map(str::to_owned) })
}

async fn taint(session: &Session<'_>, name: &str, changes: &[Change], overwrite: bool) -> Result<(), Refusal> {
    let change = |node: &Object| -> Result<Object, Refusal> {
        let taints = tainted(node, changes, overwrite).map_err(|(because, hint)| {
            let what = format!("{} was not tainted", qualified_name(&NODES, name));
            Refusal::new(Reason::Conflict, what, because).hint(hint)
        })?;
        let mut tainted = node.clone();
        match taints.is_empty() {
            true => tainted.unset(&["spec", "taints"]),
            false => tainted.set(&["spec", "taints"], taints),
        }
        Ok(tainted)
    };
    session.edit(&NODES, name, false, change).await.map(drop)
}

/// A node's taints after these changes; or why not, and what to do.
fn tainted(node: &Object, changes: &[Change], overwrite: bool) -> Result<Vec<Value>, (String, String)> {
    let mut taints = node.items(&["spec", "taints"]).to_vec();
    for Change { key, value, effect } in changes {
        let text = |taint: &Value, field: &str| taint.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        let is_meant = |taint: &Value| {
            text(taint, "key") == *key && effect.as_ref().is_none_or(|effect| text(taint, "effect") == *effect)
        };
        let present = taints.iter().find(|taint| is_meant(taint));
        match (value, present) {
            (None, None) => {
                return Err((format!("it has no taint `{key}`"), "`quorate describe node` lists them".to_owned()));
            }
            (Some(value), Some(present)) if text(present, "value") != *value && !overwrite => {
                return Err((format!("it has another taint `{key}` already"), "--overwrite changes it".to_owned()));
            }
            (Some(value), Some(present)) if text(present, "value") == *value => continue,
            _ => {}
        }
        taints.retain(|taint| !is_meant(taint));
        if let Some(value) = value {
            let mut taint = json!({"key": key, "effect": effect});
            if !value.is_empty() {
                taint["value"] = value.as_str().into();
            }
            taints.push(taint);
        }
    }
    Ok(taints)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(words: &str, overwrite: bool) -> Result<String, String> {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"taints": [
            {"key": "disk", "value": "slow", "effect": "NoSchedule"}, {"key": "disk", "effect": "NoExecute"},
        ]}});
        let changes: Vec<_> = words.split(' ').map(change).collect::<Result<_, _>>()?;
        let taints =
            tainted(&Object::from_value(node).unwrap(), &changes, overwrite).map_err(|(because, _)| because)?;
        let text = |taint: &Value| {
            let text = |field: &str| taint.get(field).and_then(Value::as_str).unwrap_or_default();
            format!("{}={}:{}", text("key"), text("value"), text("effect"))
        };
        Ok(taints.iter().map(text).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn taints_are_set_and_removed_as_with_kubectl() {
        assert_eq!(after("gpu=yes:NoSchedule disk-", false).unwrap(), "gpu=yes:NoSchedule");
        assert_eq!(after("disk:NoExecute-", false).unwrap(), "disk=slow:NoSchedule");
        assert_eq!(after("disk=slow:NoSchedule", false).unwrap(), "disk=slow:NoSchedule disk=:NoExecute");
        assert_eq!(after("disk=fast:NoSchedule", true).unwrap(), "disk=:NoExecute disk=fast:NoSchedule");
        assert_eq!(after("disk=fast:NoSchedule", false).unwrap_err(), "it has another taint `disk` already");
        assert_eq!(after("gpu-", false).unwrap_err(), "it has no taint `gpu`");
        assert_eq!(
            after("gpu:Never", false).unwrap_err(),
            "`Never` is none of the effects NoSchedule, PreferNoSchedule, NoExecute"
        );
        assert_eq!(
            after("gpu=yes", false).unwrap_err(),
            "`gpu=yes` has no effect: NoSchedule, PreferNoSchedule, NoExecute"
        );
    }
}
