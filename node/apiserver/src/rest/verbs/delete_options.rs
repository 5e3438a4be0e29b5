//! How something is to be deleted: Kubernetes' `DeleteOptions`, from the body of a request or from behind its `?`.
//!
//! Invariant: an option that is not understood deletes nothing.

use quorate_objects::{
    kinds::{
        Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, RESOURCEQUOTAS, SERVICEACCOUNTS, SERVICES,
        STORAGECLASSES,
    },
    object::Object,
};
use quorate_proto::rpc::Propagation;
use serde_json::{Value, json};

use crate::rest::{query::Query, status::Failure};

/// The kinds of which a deletion answers with the object. Of the others it says only that it was done, and typed clients insist on that.
const ANSWERED_WHOLE: [&Kind; 7] =
    [&PODS, &SERVICES, &SERVICEACCOUNTS, &PERSISTENTVOLUMECLAIMS, &PERSISTENTVOLUMES, &RESOURCEQUOTAS, &STORAGECLASSES];

/// How something is to be deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Deletion {
    /// Seconds a pod gets to stop.
    pub(crate) grace_seconds: Option<u32>,
    /// What becomes of what it owns.
    pub(crate) propagation: Propagation,
    pub(crate) dry_run: bool,
}

impl Deletion {
    /// Reads the options; what the body does not say, the query may.
    pub(crate) fn read(options: &Value, query: &Query) -> Result<Self, Failure> {
        let policy = options.get("propagationPolicy").and_then(Value::as_str);
        let grace_seconds = match options.get("gracePeriodSeconds") {
            None | Some(Value::Null) => query.number("gracePeriodSeconds")?,
            Some(seconds) => match seconds.as_u64().and_then(|seconds| u32::try_from(seconds).ok()) {
                Some(seconds) => Some(seconds),
                None => {
                    return Err(Failure::bad(format!("`gracePeriodSeconds` is a number of seconds, not {seconds}")));
                }
            },
        };
        let orphans = options.get("orphanDependents") == Some(&Value::Bool(true)) || query.flag("orphanDependents");
        let propagation = match policy.unwrap_or_else(|| query.text("propagationPolicy")) {
            "" if orphans => Propagation::Orphan,
            "" | "Background" => Propagation::Background,
            "Foreground" => Propagation::Foreground,
            "Orphan" => Propagation::Orphan,
            other => {
                let because = format!("`propagationPolicy` is Background, Foreground or Orphan, not `{other}`");
                return Err(Failure::bad(because));
            }
        };
        let dry_run = match options.get("dryRun") {
            None | Some(Value::Null) => query.dry_run()?,
            Some(Value::Array(stages)) if stages.is_empty() => query.dry_run()?,
            Some(stages) if *stages == json!(["All"]) => true,
            Some(other) => return Err(Failure::bad(format!("`dryRun` is [\"All\"] or nothing, not {other}"))),
        };
        if options.get("preconditions").is_some_and(|conditions| !conditions.is_null()) {
            let because = "`preconditions` are not known here: what has the name is deleted";
            return Err(Failure::bad(because).hint("look at the object before"));
        }
        Ok(Self { grace_seconds, propagation, dry_run })
    }
}

/// What is answered when an object was deleted.
pub(crate) fn done(kind: &'static Kind, object: Object) -> Value {
    if ANSWERED_WHOLE.contains(&kind) {
        return object.into_value();
    }
    // `kubectl` waits until the object of this uid is gone.
    let details = json!({"name": object.name(), "group": kind.group, "kind": kind.plural, "uid": object.uid()});
    success(&details)
}

/// Says that something was done.
pub(crate) fn success(details: &Value) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::DEPLOYMENTS;

    use super::*;

    fn object(kind: &str) -> Object {
        let metadata = json!({"name": "web", "uid": "u-1", "resourceVersion": "7"});
        Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata})).unwrap()
    }

    #[test]
    fn kubectl_says_in_the_body_how_and_others_behind_the_path() {
        let force = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
        let deletion = Deletion::read(&force, &Query::default()).unwrap();
        assert_eq!((deletion.grace_seconds, deletion.propagation), (Some(0), Propagation::Background));
        let query = Query::parse(Some("gracePeriodSeconds=5&propagationPolicy=Foreground&dryRun=All"));
        let deletion = Deletion::read(&Value::Null, &query).unwrap();
        assert_eq!((deletion.grace_seconds, deletion.propagation), (Some(5), Propagation::Foreground));
        assert!(deletion.dry_run);
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        for options in [
            json!({"propagationPolicy": "Never"}),
            json!({"dryRun": "All"}),
            json!({"gracePeriodSeconds": -1}),
            json!({"preconditions": {"uid": "u-1"}}),
        ] {
            assert!(Deletion::read(&options, &Query::default()).is_err(), "{options}");
        }
    }

    #[test]
    fn clients_that_know_types_get_the_pod_but_only_a_status_for_a_deployment() {
        assert_eq!(done(&PODS, object("Pod"))["kind"], "Pod");
        let status = done(&DEPLOYMENTS, object("Deployment"));
        assert_eq!((&status["status"], &status["details"]["uid"]), (&json!("Success"), &json!("u-1")));
    }
}
