//! The write pipeline: decode → patch → default → admit → validate → transaction.
//!
//! The pipeline is pure. A dry run stops after it.
//!
//! Invariant: a plan is a function of the request, the snapshot and the request context, and its
//! transaction compares everything that it read. Planning is idempotent: the same request on the
//! resulting state writes nothing.

mod admission;
pub(crate) mod decode;
pub(crate) mod delete;
pub(crate) mod eviction;
pub(crate) mod field_validation;
mod image_pins;
pub(crate) mod managed_fields;
pub(crate) mod metadata;
pub(crate) mod mutation;
pub mod node_leave;
mod node_volumes;
pub(crate) mod patch;
mod server_side_apply;
mod service_allocator;
pub(crate) mod status;
pub(crate) mod subresources;
mod uid;
pub(crate) mod update;

use quorate_objects::{
    kinds::{Kind, PODS},
    object::{MAX_OBJECT, Object},
    snapshot::{Snapshot, Stored},
};
use quorate_policy::{admission::admit_service_account, inventory};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    ids::RequestId,
    kv::txn::{Document, MAX_OPERATIONS, MAX_TXN, Revision, Txn},
    random::Random,
    rpc::{
        ChangeKind, Reference,
        write::{FieldValidation, PatchType, Preconditions, WriteOperation, WriteRequest},
    },
};
use quorate_schema::{
    go_types,
    patch::{LAST_APPLIED, three_way, without_nulls},
};
use serde_json::Value;

use self::{admission::node_capacity, decode::DecodedObject, mutation::Mutation};
use crate::{
    authorization,
    backend::{ApiSettings, UserInfo},
    custom_resources, defaults,
    errors::{ErrorSubject, StandardFailure, StatusError, Verb, not_found, truncate},
    registry::ResourceRegistry,
};

/// Maximum total size of an object's annotations, as in Kubernetes. `quorate apply` stores the whole manifest in an
/// annotation, so use `quorate create` or `quorate replace` for a larger object.
/// Manual: limits/store; unit: bytes
const MAX_ANNOTATIONS: usize = 256 << 10;

/// The inputs of a plan other than the request body and the snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestContext<'a> {
    /// Wall time, for metadata.
    pub(crate) wall: Timestamp,
    /// The request ID, which seeds name suffixes and address allocation.
    pub(crate) request: RequestId,
    /// Fresh random bits for the UID of a new object. `None` if the server drew the request ID, which
    /// then serves that purpose.
    pub(crate) nonce: Option<u128>,
    /// Cluster-wide settings.
    pub(crate) settings: &'a ApiSettings,
    /// The served kinds and their strategies.
    pub(crate) registry: &'a ResourceRegistry,
    /// The request's options, which [`plan`] fills in.
    pub(crate) options: WriteOptions<'a>,
    /// The progress of mutating admission.
    pub(crate) mutation: Mutation<'a>,
}

/// The options of a [`WriteRequest`] that affect its plan.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteOptions<'a> {
    pub(crate) field_manager: Option<&'a str>,
    /// The addressed subresource, or an empty string for the object itself.
    pub(crate) subresource: &'a str,
    pub(crate) field_validation: Option<FieldValidation>,
    /// Whether the request is a server-side apply, which computes `managedFields` itself.
    pub(crate) is_server_side_apply: bool,
    /// The user who sent the request.
    pub(crate) requester: Option<&'a UserInfo>,
}

impl<'a> WriteOptions<'a> {
    fn from_request(write: &'a WriteRequest, requester: Option<&'a UserInfo>) -> Self {
        let subresource = match write.operation {
            WriteOperation::Scale(..) => "scale",
            WriteOperation::Replace(_) | WriteOperation::Patch(..) => write.subresource.as_deref().unwrap_or_default(),
            _ => "",
        };
        let is_server_side_apply = matches!(&write.operation, WriteOperation::Patch(_, patch) if matches!(patch.patch_type, PatchType::Apply { .. }));
        let (field_manager, field_validation) = (write.field_manager.as_deref(), write.field_validation);
        Self { field_manager, subresource, field_validation, is_server_side_apply, requester }
    }
}

/// The planned outcome of a write request.
#[derive(Debug)]
pub(crate) struct WritePlan {
    /// The transaction to propose. One without writes is not proposed.
    pub(crate) txn: Txn,
    /// The resulting object.
    pub(crate) object: Object,
    /// The type of change.
    pub(crate) change: ChangeKind,
    /// Warnings for the client.
    pub(crate) warnings: Vec<String>,
    /// The revision that last modified the object, or `None` if it is new.
    pub(crate) previous_revision: Option<Revision>,
}

/// Randomness derived from the request ID, so that a retry draws the same values. The ID is random,
/// or the digest that replaces a client's ID.
pub(crate) struct RequestRng(RequestId);

impl Random for RequestRng {
    fn fill(&self, buffer: &mut [u8]) {
        let bytes = self.0.0.to_le_bytes();
        for (slot, byte) in buffer.iter_mut().zip(bytes.iter().cycle()) {
            *slot = *byte;
        }
    }
}

impl RequestContext<'_> {
    /// Returns the request's random source.
    pub(crate) const fn rng(&self) -> RequestRng {
        RequestRng(self.request)
    }
}

impl WritePlan {
    /// Creates a plan that writes nothing.
    pub(crate) fn unchanged(stored: &Stored, change: ChangeKind, warnings: Vec<String>) -> Self {
        Self {
            txn: Txn::new(),
            object: stored.object.clone(),
            change,
            warnings,
            previous_revision: Some(stored.modified),
        }
    }

    /// Creates a plan that replaces the stored object and writes nothing else.
    fn update(stored: &Stored, object: Object, change: ChangeKind) -> Self {
        let txn = Txn::new().update(stored.key.clone(), stored.modified, object.to_document());
        Self { txn, object, change, warnings: Vec::new(), previous_revision: Some(stored.modified) }
    }

    /// Prepends warnings from earlier stages.
    fn with_warnings(self, mut warnings: Vec<String>) -> Self {
        warnings.extend(self.warnings);
        Self { warnings, ..self }
    }

    /// Reports an unchanged object as created if an earlier attempt of this request created it.
    fn or_created_earlier(self, stored: &Stored, context: &RequestContext<'_>) -> Self {
        let is_retry = self.change == ChangeKind::Unchanged
            && stored.created == stored.modified
            && uid::may_be_from_request(stored.object.uid(), context);
        if is_retry { Self { change: ChangeKind::Created, ..self } } else { self }
    }
}

/// Plans any write.
pub(crate) fn plan(
    write: &WriteRequest,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let context = &RequestContext { options: WriteOptions::from_request(write, context.options.requester), ..*context };
    managed_fields::check_manager(&context.options)?;
    match &write.operation {
        WriteOperation::Create(object) => create(object, snapshot, context),
        WriteOperation::Replace(object) => replace(object, snapshot, context),
        WriteOperation::Apply(object) => apply(object, snapshot, context),
        WriteOperation::Patch(object, patch) => patch::plan(object, patch, snapshot, context),
        WriteOperation::Delete(object, options) => delete::plan(object, options, snapshot, context),
        WriteOperation::Evict(object, options) => eviction::plan(object, options, snapshot, context),
        WriteOperation::Scale(object, replicas) => scale(object, *replicas, snapshot, context),
        WriteOperation::Leave(node) => Ok(node_leave::plan(node, snapshot, context)?),
    }
}

/// Plans a client-side apply: creates the object, or does a three-way merge into the existing one.
pub(crate) fn apply(
    document: &Document,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let mut incoming = decode::object(Verb::Apply, document, snapshot, context)?;
    let Some(stored) = snapshot.find(incoming.kind, incoming.object.namespace(), incoming.object.name()) else {
        admission::placeholder_node::check_apply(incoming.kind, &incoming.subject)?;
        record_last_applied(&mut incoming.object);
        return plan_create(incoming, snapshot, context);
    };
    // The record is merged like any annotation. A manifest that had none would drop the whole map,
    // with the annotations of other writers, if the previous manifest had one, as those of kubectl do.
    record_last_applied(&mut incoming.object);
    let manifest = Value::Object(incoming.object.as_map().clone());
    let last = stored.object.annotation(LAST_APPLIED).and_then(|text| serde_json::from_str::<Value>(text).ok());
    if last.is_none() {
        incoming.warnings.push(
            "the object was not created by apply, so fields that are missing from the manifest are kept; later \
             applies remove the fields that a manifest drops"
                .to_owned(),
        );
    }
    let live = Value::Object(stored.object.as_map().clone());
    let merged = three_way(incoming.kind, last.as_ref(), &manifest, &live);
    let next = parse_object(&incoming.subject, merged)?;
    let DecodedObject { kind, subject, warnings, expected_version, .. } = incoming;
    let plan = update::plan(&subject, kind, stored, next, expected_version, snapshot, context)?;
    Ok(plan.with_warnings(warnings).or_created_earlier(stored, context))
}

/// Stores an object's manifest in the annotation that the next apply merges against.
pub(crate) fn record_last_applied(object: &mut Object) {
    let path = ["metadata", "annotations", LAST_APPLIED];
    object.unset(&path);
    let manifest = Value::Object(object.as_map().clone());
    object.set(&path, format!("{manifest}\n"));
}

/// Plans a create.
pub(crate) fn create(
    document: &Document,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let incoming = decode::object(Verb::Create, document, snapshot, context)?;
    if incoming.expected_version.is_some() {
        let because = "`metadata.resourceVersion` must not be set on objects to be created";
        return Err(incoming
            .subject
            .error(Reason::BadRequest, because)
            .hint("remove the field, or replace the object instead")
            .into());
    }
    plan_create(incoming, snapshot, context)
}

/// Plans a replace. Fields that the new object omits are reset.
pub(crate) fn replace(
    document: &Document,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let incoming = decode::object(Verb::Replace, document, snapshot, context)?;
    let Some(stored) = snapshot.find(incoming.kind, incoming.object.namespace(), incoming.object.name()) else {
        return replace_missing(incoming, snapshot, context);
    };
    let DecodedObject { kind, subject, object, warnings, expected_version, expected_uid } = incoming;
    // The update checks the revision.
    check_preconditions(&subject, stored, &Preconditions { uid: expected_uid, resource_version: None })?;
    let next = drop_nulls(kind, &subject, object)?;
    Ok(update::plan(&subject, kind, stored, next, expected_version, snapshot, context)?.with_warnings(warnings))
}

/// Plans the replace of an object that does not exist. For Kubernetes clients, that creates some kinds.
fn replace_missing(
    incoming: DecodedObject<'_>,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let DecodedObject { kind, subject, object, .. } = &incoming;
    let is_created_on_update = matches!(
        (&*kind.group, &*kind.plural),
        ("", "endpoints" | "events" | "limitranges" | "services")
            | ("coordination.k8s.io", "leases")
            | ("rbac.authorization.k8s.io", _)
    );
    let is_kubernetes_client = context.options.field_validation.is_some();
    if !is_created_on_update || !is_kubernetes_client || !context.options.subresource.is_empty() {
        return Err(not_found(subject, kind, object.namespace(), object.name()).hint("create or apply it"));
    }
    if let Some(uid) = &incoming.expected_uid {
        let because = format!("the object with UID `{}` no longer exists", truncate(uid));
        return Err(subject.error(Reason::Conflict, because).hint("omit `metadata.uid` to create it again").into());
    }
    plan_create(incoming, snapshot, context)
}

/// Plans a change of the replica count.
pub(crate) fn scale(
    reference: &Reference,
    replicas: u32,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let (kind, subject, stored) = existing(Verb::Scale, reference, snapshot, context.registry)?;
    if !context.registry.kinds().is_scalable(kind) {
        let because = format!("a {} cannot be scaled", kind.singular);
        let hint =
            "only deployments, replicasets, statefulsets and other kinds with a `scale` subresource can be scaled";
        return Err(subject.error(Reason::BadRequest, because).hint(hint).into());
    }
    let mut next = stored.object.clone();
    next.set(&context.registry.kinds().replicas_path(kind), replicas);
    update::plan(&subject, kind, stored, next, None, snapshot, context)
}

/// Looks up the target of a request. Fails if it does not exist or its kind does not allow `verb`.
pub(crate) fn existing<'a>(
    verb: Verb,
    reference: &Reference,
    snapshot: &'a Snapshot,
    registry: &'a ResourceRegistry,
) -> Result<(&'a Kind, ErrorSubject, &'a Stored), StatusError> {
    let (kind, subject) = decode::reference(verb, reference, registry.kinds())?;
    authorization::authorize_verb(verb, kind, &subject)?;
    let namespace = reference.namespace.as_deref().unwrap_or("default");
    match snapshot.find(kind, Some(namespace), &reference.name) {
        Some(stored) => Ok((kind, subject, stored)),
        None => Err(not_found(&subject, kind, Some(namespace), &reference.name)),
    }
}

/// Fails with `Conflict` unless the stored object satisfies the preconditions.
fn check_preconditions(subject: &ErrorSubject, stored: &Stored, preconditions: &Preconditions) -> Result<(), ApiError> {
    if let Some(uid) = preconditions.uid.as_deref().filter(|uid| *uid != stored.object.uid()) {
        let because =
            format!("the object has UID `{}`, but the request requires `{}`", stored.object.uid(), truncate(uid));
        return Err(subject
            .error(Reason::Conflict, because)
            .hint("the object may have been deleted and created again"));
    }
    if let Some(revision) = preconditions.resource_version.filter(|revision| *revision != stored.modified) {
        let because = format!("the object is at revision {}, but the request requires {revision}", stored.modified);
        return Err(subject.error(Reason::Conflict, because).hint("read the object and try again"));
    }
    Ok(())
}

fn plan_create(
    incoming: DecodedObject<'_>,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
) -> Result<WritePlan, StatusError> {
    let DecodedObject { kind, subject, object, mut warnings, .. } = incoming;
    authorization::authorize_verb(Verb::Create, kind, &subject)?;
    if let Some(stored) = snapshot.find(kind, object.namespace(), object.name()) {
        let because = format!("a {} with this name already exists", kind.singular);
        let error = subject.error(Reason::AlreadyExists, because).hint("apply or replace it, or choose another name");
        // Even a retry does not get the stored object, which its sender may not be allowed to read.
        let may_be_retry = uid::may_be_from_request(stored.object.uid(), context);
        let standard = stored.object.is_terminating().then_some(StandardFailure::BeingDeleted);
        return Err(StatusError { may_be_retry, standard, ..error.into() });
    }
    let mut object = drop_nulls(kind, &subject, object)?;
    let strategy = context.registry.strategy(kind);
    warnings.extend(image_pins::warning(kind, None, &object));
    let is_mutated = mutation::substitute(&subject, kind, &mut object, context)?;
    if is_mutated {
        // Like a client, a webhook cannot set the server-managed metadata.
        metadata::strip(&mut object);
    }
    let mut sent = object.into_value();
    go_types::remove_unset(kind, &mut sent);
    let mut object = parse_object(&subject, sent)?;
    warnings.extend(metadata::remove_duplicate_owners(&mut object));
    image_pins::protect(kind, None, &mut object);
    strategy.set_defaults(&mut object);
    defaults::explicit::set(kind, None, &mut object);
    defaults::canonicalize_quantities(kind, &mut object, None);
    // The fields that webhooks set have no manager.
    if !is_mutated {
        managed_fields::track(kind, None, &mut object, context);
    }
    if matches!(context.mutation, Mutation::Pending) {
        // Webhooks expect the token's volume, and append to the lists that it creates. They may still
        // name another account, so a missing one is reported by the admission that follows them.
        if kind == &PODS {
            admit_service_account(&mut object, snapshot).ok();
        }
        return Ok(mutation::candidate(object, None));
    }
    strategy.prepare_for_create(&mut object);
    strategy.set_requester(&mut object, context.options.requester);
    let mut txn = admission::create(kind, &subject, &mut object, snapshot)?;
    txn = custom_resources::admit_create(kind, &subject, snapshot, txn)?;
    admission::resolve_priority(kind, &subject, &mut object, snapshot)?;
    admission::check_single_default_class(kind, &subject, &object, snapshot)?;
    admission::networking::set_default_class(kind, &mut object, snapshot);
    let problems = strategy.create_errors(&object);
    if !problems.is_empty() {
        return Err(subject.invalid(&problems));
    }
    admission::storage::check(&subject, None, &object, snapshot)?;
    warnings.extend(inventory::ineffective_key_warnings(kind, None, &object));
    // This follows validation, which rejects a provisioned volume instead of making it a static one.
    warnings.extend(inventory::enforce(kind, None, &mut object));
    warnings.extend(admission::placeholder_node::mark(kind, &mut object));
    warnings.extend(admission::isolation::check(kind, &subject, None, &object, snapshot, context)?);
    metadata::create(strategy, &mut object, context);
    defaults::explicit::set_initial(kind, &mut object);
    strategy.set_identity_defaults(&mut object);
    txn = node_capacity::reserve(kind, &subject, (None, &object), snapshot, txn)?;
    txn = service_allocator::allocate(&subject, kind, None, &mut object, snapshot, context, txn)?;
    txn = admission::claims::record(kind, &subject, &object, snapshot, txn)?;
    let key = kind
        .key(object.namespace(), object.name())
        .map_err(|error| subject.error(Reason::Invalid, error.to_string()))?;
    let txn = check_limits(&subject, txn.create(key, object.to_document()), None, &object)?;
    warnings.extend(admission::warnings(kind, strategy, None, &object, snapshot));
    Ok(WritePlan { txn, object, change: ChangeKind::Created, warnings, previous_revision: None })
}

/// Removes the `null` fields of a built-in object. The schema of a custom resource can allow them.
pub(crate) fn drop_nulls(kind: &Kind, subject: &ErrorSubject, object: Object) -> Result<Object, ApiError> {
    if kind.is_builtin() { parse_object(subject, without_nulls(&object.into_value())) } else { Ok(object) }
}

/// Converts a merged JSON value back to an object.
pub(crate) fn parse_object(subject: &ErrorSubject, value: Value) -> Result<Object, ApiError> {
    Object::from_value(value).map_err(|error| subject.error(Reason::Invalid, error.to_string()))
}

/// Enforces the store's size limits, naming the limit that is exceeded. An object that server
/// writes have already pushed over the limit may stay that large, so that its finalizers can be
/// removed.
pub(crate) fn check_limits(
    subject: &ErrorSubject,
    txn: Txn,
    before: Option<&Object>,
    object: &Object,
) -> Result<Txn, ApiError> {
    let too_large = |because: String| Err(subject.error(Reason::TooLarge, because));
    let annotations: usize =
        object.strings(&["metadata", "annotations"]).iter().map(|(key, value)| key.len() + value.len()).sum();
    if annotations > MAX_ANNOTATIONS {
        let because =
            format!("`metadata.annotations` is {annotations} bytes, the limit is {MAX_ANNOTATIONS} (256 KiB)");
        let hint = "apply stores the manifest in an annotation: use create or replace for large objects";
        return Err(subject.error(Reason::Invalid, because).hint(hint));
    }
    let [own, pod] = sizes(object);
    if own + pod > MAX_OBJECT && before.is_none_or(|before| own + pod > sizes(before).iter().sum::<usize>()) {
        let both = if pod > 0 {
            format!(" and a pod from its template is {pod} bytes, the limit for both")
        } else {
            ", the limit".to_owned()
        };
        return too_large(format!("the object is {own} bytes after defaulting{both} is {MAX_OBJECT} (1.375 MiB)"));
    }
    if txn.size() > MAX_TXN {
        return too_large(format!("the transaction is {} bytes, the limit is {MAX_TXN} (1.5 MiB)", txn.size()));
    }
    let operations = txn.max_list_len();
    if operations > MAX_OPERATIONS {
        return too_large(format!("the transaction has {operations} operations, the limit is {MAX_OPERATIONS}"));
    }
    Ok(txn)
}

/// Returns the sizes in bytes of an object and of its pod template, if any. A workload is written
/// in the same transaction as the pods that it creates.
fn sizes(object: &Object) -> [usize; 2] {
    let template = object.as_workload().template().or(object.as_cron_job().job_template());
    [object.to_string().len(), template.map_or(0, |template| template.to_string().len())]
}

#[cfg(test)]
mod tests;
