//! Whether the cluster can take an object: its namespace must be there, must not be ending, must have room for it and allow what it asks of
//! its node; so must the priority class of a pod be there. What is taken but would not do is warned about.
//!
//! Invariant: a creation compares the namespace it was admitted to, so that nothing appears in one that ended meanwhile.

pub(crate) mod node_capacity;

use quorate_objects::{
    admission::{
        Admission, Denied,
        pod_security::{self, ENFORCE},
    },
    kinds::{Kind, NAMESPACES, PODS, PRIORITYCLASSES},
    object::Object,
    pod::priority,
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::txn::Txn,
};
use serde_json::Value;

use crate::{
    errors::{Subject, cut},
    validation,
};

/// What a pod is given when it is made, by its priority class and its service account.
const GIVEN: [&str; 4] = ["priority", "priorityClassName", "preemptionPolicy", "imagePullSecrets"];

/// Admits a new object, filling in what its namespace has for those that do not say; the transaction to go on with holds what the admission
/// was decided on.
pub(crate) fn create(kind: &Kind, subject: &Subject, object: &mut Object, snapshot: &Snapshot) -> Result<Txn, Refusal> {
    let Some(name) = object.namespace().filter(|_| kind.namespaced).map(str::to_owned) else { return Ok(Txn::new()) };
    let Some(namespace) = snapshot.find(&NAMESPACES, None, &name) else {
        return Err(subject
            .refuse(Reason::NotFound, format!("there is no namespace `{}`", cut(&name)))
            .hint("create the namespace first"));
    };
    if namespace.object.is_terminating() {
        return Err(subject
            .refuse(Reason::Forbidden, format!("namespace `{}` is being deleted", cut(&name)))
            .hint("wait until it is gone, and create it again"));
    }
    let mut admission = Admission::to(&name, snapshot);
    admission.create(kind, object).map_err(|because| denied(subject, &name, &because))?;
    Ok(admission.count(Txn::new().expect(namespace.key.clone(), Some(namespace.modified))))
}

/// Admits what an object becomes.
pub(crate) fn change(
    kind: &Kind,
    subject: &Subject,
    (before, after): (&Object, &Object),
    snapshot: &Snapshot,
) -> Result<Txn, Refusal> {
    let Some(name) = after.namespace().filter(|_| kind.namespaced) else { return Ok(Txn::new()) };
    let mut admission = Admission::to(name, snapshot);
    admission.change(kind, before, after).map_err(|because| denied(subject, name, &because))?;
    Ok(admission.count(Txn::new()))
}

fn denied(subject: &Subject, namespace: &str, because: &Denied) -> Refusal {
    let namespace = cut(namespace);
    let hint = match because {
        Denied::NoRoom(_) => format!("see `quorate get quota,limits -n {namespace}`"),
        Denied::Insecure(_) => format!("the label `{ENFORCE}` of namespace `{namespace}` says what its pods may have"),
        Denied::NoAccount(_) => "create the service account first".to_owned(),
    };
    subject.refuse(Reason::Forbidden, because.to_string()).hint(hint)
}

/// What whoever writes an object should know that its fields alone do not tell. `before` is the object as it was, if it was there.
pub(crate) fn warnings(kind: &Kind, before: Option<&Object>, after: &Object, snapshot: &Snapshot) -> Vec<String> {
    if kind == &NAMESPACES {
        let pods = snapshot.list_in(&PODS, after.name()).map(|stored| &stored.object);
        return before.map_or_else(Vec::new, |before| pod_security::tightened(before, after, pods));
    }
    if before.is_some_and(|before| before.at(&["spec"]) == after.at(&["spec"])) {
        return Vec::new();
    }
    let namespace = after.namespace().and_then(|name| snapshot.find(&NAMESPACES, None, name));
    let insecure = namespace.and_then(|namespace| pod_security::warning(&namespace.object, after));
    insecure.into_iter().chain(validation::shortcoming(kind, after)).collect()
}

/// Gives a new pod the priority of its class.
pub(crate) fn rank(kind: &Kind, subject: &Subject, object: &mut Object, snapshot: &Snapshot) -> Result<(), Refusal> {
    if kind != &PODS {
        return Ok(());
    }
    priority::settle(object, snapshot).map_err(|error| {
        subject
            .refuse(Reason::Forbidden, error.to_string())
            .hint("`quorate get priorityclasses` shows them; leave out what follows from the class")
    })
}

/// A pod keeps what it was given, whoever does not mention it.
pub(crate) fn keep_given(kind: &Kind, stored: &Object, next: &mut Object) {
    for field in GIVEN.iter().filter(|_| kind == &PODS) {
        if let Some(value) = stored.at(&["spec", field]).filter(|_| next.at(&["spec", field]).is_none()) {
            next.set(&["spec", field], value.clone());
        }
    }
}

/// There is one default among priority classes.
pub(crate) fn only_default(
    kind: &Kind,
    subject: &Subject,
    object: &Object,
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let is_default = |class: &Object| class.at(&["globalDefault"]) == Some(&Value::Bool(true));
    if kind != &PRIORITYCLASSES || !is_default(object) {
        return Ok(());
    }
    let mut others = snapshot.list(&PRIORITYCLASSES).filter(|class| class.object.name() != object.name());
    match others.find(|class| is_default(&class.object)) {
        None => Ok(()),
        Some(class) => Err(subject
            .refuse(Reason::Forbidden, format!("`{}` is the default already", cut(class.object.name())))
            .hint("set `globalDefault: false` there first")),
    }
}
