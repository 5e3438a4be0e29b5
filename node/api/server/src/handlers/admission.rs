//! Passes writes and pod connections through the cluster's admission webhooks and policies.

use quorate_objects::{
    kinds::{INGRESSES, Kind, PODS, RESOURCEQUOTAS, Registry},
    object::Object,
    snapshot::Snapshot,
};
use quorate_offload::offload_if;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{
        streaming::{Connect, StreamKind},
        write::{WriteOperation, WriteRequest},
    },
};
use serde_json::{Value, json};

use super::{Shared, write::IdOrigin};
use crate::{
    backend::Caller,
    custom_resources::Header,
    dynamic_admission::{Attributes, Operation, Reviewer, Rules},
    errors::{ErrorSubject, StatusError, Verb},
    pipeline::{self, RequestContext, WritePlan, mutation::Mutation},
    registry::ResourceRegistry,
    scale::scale_of,
};

const SCALE: &str = "scale";

/// The size of a request body, in bytes, from which planning may take milliseconds.
const LARGE_BODY: usize = 32 << 10;

/// Returns whether a write can take long to plan: it is large, or may have regular expressions.
fn is_long(write: &WriteRequest) -> bool {
    match &write.operation {
        WriteOperation::Create(body) | WriteOperation::Replace(body) | WriteOperation::Apply(body) => {
            body.0.len() >= LARGE_BODY
                || serde_json::from_slice::<Header>(&body.0).is_ok_and(|header| header.kind == INGRESSES.kind)
        }
        WriteOperation::Patch(object, patch) => {
            patch.body.0.len() >= LARGE_BODY || Kind::from_name(&object.kind) == Some(&INGRESSES)
        }
        _ => false,
    }
}

impl Shared {
    /// Plans a write that the caller may make and that all webhooks and policies allow.
    pub(super) async fn plan_admitted(
        &self,
        caller: &Caller,
        write: &WriteRequest,
        snapshot: &Snapshot,
        origin: IdOrigin,
    ) -> Result<WritePlan, StatusError> {
        let requester = if let Caller::User(user) = caller { Some(&*user.info) } else { None };
        let planning_registry = self.registry();
        let context = RequestContext {
            wall: self.clock.wall(),
            request: write.request,
            nonce: (origin == IdOrigin::Client).then(|| self.random.id()),
            settings: &self.settings,
            registry: &planning_registry,
            options: pipeline::WriteOptions { requester, ..pipeline::WriteOptions::default() },
            mutation: Mutation::None,
        };
        let rules = self.admission_rules.get(snapshot);
        if rules.is_empty() {
            return self.plan_authorized(caller, write, snapshot, &context);
        }
        // A policy's parameters may be of a custom kind that this node has not served yet.
        let registry = if self.runs_user_schema { self.registry() } else { self.registry.advance(snapshot) };
        let (reviewer, kinds) = (self.reviewer(&rules, snapshot, &registry), registry.kinds());
        let (mut mutated, mut warnings) = (None, Vec::new());
        if rules.can_mutate() {
            let pending = RequestContext { mutation: Mutation::Pending, ..context };
            let candidate =
                offload_if(self.runs_user_schema || is_long(write), || pipeline::plan(write, snapshot, &pending))?;
            let (subject, mut request) = attributes(caller, write, &candidate.object, snapshot, kinds)?;
            let before = request.object.clone();
            warnings = Box::pin(reviewer.mutate(&mut request)).await.map_err(|denial| denial.into_error(&subject))?;
            mutated = (request.object != before).then(|| mutated_object(request, candidate.object, kinds));
        }
        let mutation = mutated.as_ref().map_or(Mutation::None, Mutation::Done);
        let mut plan = self.plan_authorized(caller, write, snapshot, &RequestContext { mutation, ..context })?;
        let (subject, request) = attributes(caller, write, &plan.object, snapshot, kinds)?;
        warnings.extend(Box::pin(reviewer.validate(&request)).await.map_err(|denial| denial.into_error(&subject))?);
        plan.warnings.extend(warnings);
        Ok(plan)
    }

    fn plan_authorized(
        &self,
        caller: &Caller,
        write: &WriteRequest,
        snapshot: &Snapshot,
        context: &RequestContext<'_>,
    ) -> Result<WritePlan, StatusError> {
        // Admission counts all objects that a quota covers.
        let has_quotas = snapshot.list(&RESOURCEQUOTAS).next().is_some();
        let plan = offload_if(has_quotas || self.runs_user_schema || is_long(write), || {
            pipeline::plan(write, snapshot, context)
        })?;
        self.access.authorize_outcome(caller, plan.change, &plan.object, snapshot)?;
        Ok(plan)
    }

    /// Reviews a user's connection to a pod. The node that forwards it has already done so.
    pub(super) async fn admit_connection(&self, caller: &Caller, connect: &Connect) -> Result<(), ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Stale).await?;
        let rules = self.admission_rules.get(&snapshot);
        if rules.is_empty() || matches!(caller, Caller::Node { .. }) {
            return Ok(());
        }
        let exec = |command: Value, stdin: bool, tty: bool| {
            ("exec", json!({"kind": "PodExecOptions", "command": command, "stdin": stdin, "tty": tty, "stdout": true}))
        };
        let (subresource, mut object) = match &connect.purpose {
            StreamKind::Exec { command, stdin, tty } => exec(json!(command), *stdin, *tty),
            StreamKind::ExecWith { command, stdin, tty, options } => {
                // A variable can change what a program does, so a policy must see it in the command.
                let mut words = Vec::new();
                if !options.environment.is_empty() {
                    words.push("env");
                    words.extend(options.environment.iter().map(String::as_str));
                }
                words.extend(command.iter().map(String::as_str));
                exec(json!(words), *stdin, *tty)
            }
            // These are the commands that `kubectl cp` runs.
            StreamKind::Read { path } => exec(json!(["tar", "cf", "-", path]), false, false),
            StreamKind::Write { path } => exec(json!(["tar", "-xmf", "-", "-C", path]), true, false),
            StreamKind::Attach { stdin } | StreamKind::AttachAndStart { stdin } => {
                ("attach", json!({"kind": "PodAttachOptions", "stdin": stdin, "stdout": true}))
            }
            StreamKind::Port(port) => ("portforward", json!({"kind": "PodPortForwardOptions", "ports": [port]})),
        };
        object["apiVersion"] = json!("v1");
        if let Some(container) = &connect.container {
            object["container"] = json!(container);
        }
        let mut request = Attributes {
            operation: Operation::Connect,
            resource: PODS,
            subresource: subresource.to_owned(),
            namespace: Some(connect.namespace.clone()),
            name: connect.pod.clone(),
            object,
            old_object: Value::Null,
            user: json!(*caller.user()),
            dry_run: false,
        };
        let registry = self.registry.advance(&snapshot);
        let reviewer = self.reviewer(&rules, &snapshot, &registry);
        // A mutating webhook can deny a connection, but its patch has no effect.
        let options = request.object.clone();
        let review = async {
            reviewer.mutate(&mut request).await?;
            reviewer.validate(&Attributes { object: options, ..request }).await
        };
        let subject = ErrorSubject::new(Verb::Connect, &PODS, &connect.pod);
        Box::pin(review).await.map(drop).map_err(|denial| denial.into_error(&subject))
    }

    pub(super) fn reviewer<'a>(
        &'a self,
        rules: &'a Rules,
        snapshot: &'a Snapshot,
        registry: &'a ResourceRegistry,
    ) -> Reviewer<'a> {
        Reviewer { rules, snapshot, registry, backend: &*self.cluster, random: &*self.random }
    }
}

/// Describes a write whose plan has the object `planned`.
fn attributes(
    caller: &Caller,
    write: &WriteRequest,
    planned: &Object,
    snapshot: &Snapshot,
    kinds: &Registry,
) -> Result<(ErrorSubject, Attributes), ApiError> {
    let kind = kinds.by_type_meta(planned.api_version(), planned.kind()).ok_or_else(|| {
        ErrorSubject::unknown(Verb::Apply).error(Reason::Conflict, "the object's kind is no longer served")
    })?;
    let stored = snapshot.find(kind, planned.namespace(), planned.name());
    let old = stored.map(|stored| stored.to_served_object());
    let new = stored.map_or_else(|| planned.clone(), |stored| planned.clone().with_resource_version(stored.modified));
    let subresource = match &write.operation {
        WriteOperation::Scale(..) => SCALE,
        WriteOperation::Evict(..) => "eviction",
        // A QUIC client can put any subresource in its request, and must not evade a rule with it.
        _ => caller.authorized().map_or("", |authorized| &authorized.subresource),
    };
    let body = |object: Object| if subresource == SCALE { scale_of(kind, kinds, &object) } else { object.into_value() };
    let (verb, operation, object, old_object) = match (&write.operation, old) {
        (WriteOperation::Evict(..), _) => {
            let metadata = json!({"name": planned.name(), "namespace": planned.namespace()});
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
            (Verb::Evict, Operation::Create, eviction, Value::Null)
        }
        (WriteOperation::Delete(..) | WriteOperation::Leave(_), old) => {
            (Verb::Delete, Operation::Delete, Value::Null, old.map_or(Value::Null, body))
        }
        (WriteOperation::Create(_), _) | (_, None) => (Verb::Create, Operation::Create, body(new), Value::Null),
        (_, Some(old)) => (Verb::Update, Operation::Update, body(new), body(old)),
    };
    let request = Attributes {
        operation,
        resource: kind.clone(),
        subresource: subresource.to_owned(),
        namespace: planned.namespace().filter(|_| kind.namespaced).map(str::to_owned),
        name: planned.name().to_owned(),
        object,
        old_object,
        user: json!(*caller.user()),
        dry_run: write.dry_run,
    };
    Ok((ErrorSubject::new(verb, kind, planned.name()), request))
}

/// Returns the object that results from a mutated request.
fn mutated_object(request: Attributes, mut candidate: Object, kinds: &Registry) -> Value {
    if request.subresource == SCALE {
        candidate.set(&kinds.replicas_path(&request.resource), request.object["spec"]["replicas"].clone());
        return candidate.into_value();
    }
    let mut object = request.object;
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}
