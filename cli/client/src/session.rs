//! The session of a command: its client, namespace, clock and output streams.
//!
//! Commands do their I/O through the session, so that tests can substitute a mock transport.

use std::{io, sync::Arc};

use bytes::Bytes;
use quorate_args::Selectors;
use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    kv::{key::Key, query::ReadConsistency, txn::Document},
    rpc::{
        ChangeKind, OutputFormat, Propagation, Reference, Request, Response, Selection, Table,
        write::{DeleteOptions, Patch, PatchType, WriteOperation, WriteRequest},
    },
};
use quorate_schema::patch::difference;
use serde_json::Value;

use crate::{
    client::{Client, unexpected},
    output::{self, Console},
    watch::{ObjectWatcher, WatchUpdate},
};

/// Maximum number of retries after a write conflict.
const MAX_CONFLICT_RETRIES: usize = 8;

/// The environment in which a command that contacts the cluster runs.
pub struct Session<'a> {
    /// The cluster client.
    pub client: Client,
    /// The namespace given on the command line.
    pub named_namespace: Option<String>,
    /// The namespace used if none is given.
    pub default_namespace: String,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// The output streams.
    pub console: Console<'a>,
}

/// Criteria for listing the objects of a kind.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Whether to list across all namespaces.
    pub all_namespaces: bool,
    /// The label selector.
    pub labels: String,
    /// The field selector.
    pub fields: String,
    /// Whether to read the contacted node's local state.
    pub stale: bool,
}

/// The result of a write.
#[derive(Debug)]
pub struct WriteResult {
    /// The kind of change.
    pub change: ChangeKind,
    /// The object after the write.
    pub object: Object,
    /// Warnings about fields that were accepted but have no effect.
    pub warnings: Vec<String>,
}

impl From<Selectors> for Filter {
    fn from(selectors: Selectors) -> Self {
        Self {
            all_namespaces: selectors.all_namespaces,
            labels: selectors.selector,
            fields: selectors.field_selector,
            stale: false,
        }
    }
}

impl Filter {
    /// Selects the objects of all namespaces.
    pub fn everywhere() -> Self {
        Self { all_namespaces: true, ..Self::default() }
    }

    /// Selects the objects of the effective namespace that match a label selector.
    pub fn labelled(labels: impl Into<String>) -> Self {
        Self { labels: labels.into(), ..Self::default() }
    }

    /// Restricts the filter to objects called `name`.
    pub fn named(&self, name: &str) -> Self {
        let fields = [self.fields.as_str(), &format!("metadata.name={name}")];
        Self {
            fields: fields.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(","),
            ..self.clone()
        }
    }

    /// Returns the consistency with which the objects are read.
    pub const fn consistency(&self) -> ReadConsistency {
        if self.stale { ReadConsistency::Stale } else { ReadConsistency::Linearizable }
    }
}

/// Builds the reference to an object in its own namespace, whatever the effective one is.
pub fn reference_to(kind: &Kind, object: &Object) -> Reference {
    Reference {
        kind: kind.request_name(),
        namespace: object.namespace().map(str::to_owned),
        name: object.name().to_owned(),
    }
}

impl Session<'_> {
    /// Returns the effective namespace.
    pub fn namespace(&self) -> &str {
        self.named_namespace.as_deref().unwrap_or(&self.default_namespace)
    }

    /// Builds an object reference, in the effective namespace if the kind is namespaced.
    pub fn reference(&self, kind: &Kind, name: &str) -> Reference {
        Reference {
            kind: kind.request_name(),
            namespace: kind.namespaced.then(|| self.namespace().to_owned()),
            name: name.to_owned(),
        }
    }

    /// Builds the selection for a list or watch request.
    pub fn selection(&self, kind: &Kind, filter: &Filter, format: OutputFormat) -> Selection {
        Selection {
            kind: kind.request_name(),
            namespace: (kind.namespaced && !filter.all_namespaces).then(|| self.namespace().to_owned()),
            labels: filter.labels.clone(),
            fields: filter.fields.clone(),
            format,
            read: filter.consistency(),
        }
    }

    /// Gets an object in the effective namespace.
    pub async fn get(&self, kind: &Kind, name: &str, read: ReadConsistency) -> Result<Object, ApiError> {
        self.get_by_reference(self.reference(kind, name), read).await
    }

    /// Gets an object by its full reference.
    pub async fn get_by_reference(&self, object: Reference, read: ReadConsistency) -> Result<Object, ApiError> {
        let request = Request::Get { object, read };
        match self.client.request(request.clone()).await? {
            Response::Objects { objects, .. } if !objects.is_empty() => output::decode_object(&objects[0]),
            response => Err(unexpected(&request, &response)),
        }
    }

    /// Gets the current state of an object in the effective namespace, if it exists.
    pub async fn find(&self, kind: &Kind, name: &str) -> Result<Option<Object>, ApiError> {
        self.find_by_reference(self.reference(kind, name)).await
    }

    /// Gets the current state of an object by its full reference, if it exists.
    pub async fn find_by_reference(&self, object: Reference) -> Result<Option<Object>, ApiError> {
        match self.get_by_reference(object, ReadConsistency::Linearizable).await {
            Err(error) if error.reason == Reason::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Queries the leader for the reasons why an object is pending. Returns none if it is not
    /// pending.
    pub async fn pending_reasons(&self, object: Key) -> Result<Vec<String>, ApiError> {
        let request = Request::Reasons { object, forwarded: false };
        match self.client.request(request.clone()).await? {
            Response::Reasons(reasons) => Ok(reasons),
            response => Err(unexpected(&request, &response)),
        }
    }

    /// Sends a write under a new request ID.
    pub async fn write(&self, operation: WriteOperation, dry_run: bool) -> Result<WriteResult, ApiError> {
        let request = Request::Write(WriteRequest::new(self.client.request_id(), operation, dry_run));
        match self.client.request(request.clone()).await? {
            Response::Changed { change, object, warnings } => {
                Ok(WriteResult { change, object: output::decode_object(&object)?, warnings })
            }
            response => Err(unexpected(&request, &response)),
        }
    }

    /// Creates an object, and returns it as it was stored.
    pub async fn create(&self, manifest: &Value) -> Result<Object, ApiError> {
        let object = Document(Bytes::from(manifest.to_string()));
        Ok(self.write(WriteOperation::Create(object), false).await?.object)
    }

    /// Replaces an object, unless it has changed since it was read.
    pub async fn replace(&self, object: &Object) -> Result<(), ApiError> {
        self.write(WriteOperation::Replace(object.to_document()), false).await.map(drop)
    }

    /// Deletes an object by its full reference.
    pub async fn delete(
        &self,
        object: Reference,
        grace_seconds: Option<u32>,
        propagation: Propagation,
    ) -> Result<WriteResult, ApiError> {
        let options = DeleteOptions { grace_seconds, propagation, ..DeleteOptions::default() };
        self.write(WriteOperation::Delete(object, options), false).await
    }

    /// Deletes an object in the effective namespace, unless it is already gone.
    pub async fn delete_if_exists(
        &self,
        kind: &Kind,
        name: &str,
        grace_seconds: Option<u32>,
        propagation: Propagation,
    ) -> Result<(), ApiError> {
        match self.delete(self.reference(kind, name), grace_seconds, propagation).await {
            Err(error) if error.reason != Reason::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Prints the warnings returned by a write.
    pub fn warn(&mut self, warnings: &[String]) -> io::Result<()> {
        warnings.iter().try_for_each(|warning| writeln!(self.console.err, "warning: {warning}"))
    }

    /// Applies a JSON merge patch to one object.
    pub async fn patch(&self, kind: &Kind, name: &str, patch: &Value, dry_run: bool) -> Result<WriteResult, ApiError> {
        let body = Document(Bytes::from(patch.to_string()));
        let operation = WriteOperation::Patch(self.reference(kind, name), Patch::new(PatchType::Merge, body));
        self.write(operation, dry_run).await
    }

    /// Applies a JSON patch (RFC 6902) to one object.
    pub async fn json_patch(
        &self,
        kind: &Kind,
        name: &str,
        operations: &Value,
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        let body = Document(Bytes::from(operations.to_string()));
        let operation = WriteOperation::Patch(self.reference(kind, name), Patch::new(PatchType::Json, body));
        self.write(operation, dry_run).await
    }

    /// Applies a strategic merge patch to one object.
    pub async fn strategic_patch(
        &self,
        kind: &Kind,
        name: &str,
        patch: &Value,
        dry_run: bool,
    ) -> Result<WriteResult, ApiError> {
        let body = Document(Bytes::from(patch.to_string()));
        let operation = WriteOperation::Patch(self.reference(kind, name), Patch::new(PatchType::Strategic, body));
        self.write(operation, dry_run).await
    }

    /// Updates an object with a read-modify-write, for changes that depend on its current state.
    /// The write carries a `resourceVersion` precondition, and `change` runs again on conflict.
    pub async fn edit(
        &self,
        kind: &Kind,
        name: &str,
        dry_run: bool,
        change: impl Fn(&Object) -> Result<Object, ApiError>,
    ) -> Result<WriteResult, ApiError> {
        let mut retries = 0;
        loop {
            let object = self.get(kind, name, ReadConsistency::Linearizable).await?;
            let desired = change(&object)?.into_value();
            let resource_version = object.at(&["metadata", "resourceVersion"]).cloned().unwrap_or_default();
            let mut patch = difference(&object.into_value(), &desired);
            patch["metadata"]["resourceVersion"] = resource_version;
            match self.patch(kind, name, &patch, dry_run).await {
                Err(error) if error.reason == Reason::Conflict && retries < MAX_CONFLICT_RETRIES => retries += 1,
                done => return done,
            }
        }
    }

    /// Runs `query` and concurrently checks whether pods are simulated. The note about simulation
    /// is printed first, so that the output is not mistaken for real pods.
    pub async fn query_for_display<T>(&mut self, query: impl AsyncFnOnce(&Session<'_>) -> T) -> io::Result<T> {
        let (response, status) = tokio::join!(query(self), self.client.request(Request::Status));
        // Ignore a status error. The status is served from memory, so the query has failed too.
        if matches!(status, Ok(Response::Status(status)) if status.simulated) {
            self.print_simulated_note()?;
        }
        Ok(response)
    }

    /// Starts a watch and returns its first update. Prints the simulation note as
    /// [`Self::query_for_display`] does.
    pub async fn watch(
        &mut self,
        selection: Selection,
    ) -> io::Result<(ObjectWatcher, Result<Option<WatchUpdate>, ApiError>)> {
        let mut watcher = ObjectWatcher::new(&self.client, selection);
        let first = self.query_for_display(async |_| watcher.next().await).await?;
        Ok((watcher, first))
    }

    /// Unwraps a watch update. After a compaction, prints a note that changes were missed and a
    /// relist follows.
    pub fn changes(&mut self, update: WatchUpdate) -> io::Result<Vec<Response>> {
        match update {
            WatchUpdate::Changes(responses) => Ok(responses),
            WatchUpdate::Compacted => {
                writeln!(self.console.err, "note: the missed changes were compacted; showing the current state")?;
                Ok(Vec::new())
            }
        }
    }

    /// Prints `No resources found`, with the effective namespace if `in_namespace` is set.
    pub fn print_no_resources(&mut self, in_namespace: bool) -> io::Result<()> {
        let namespace = self.namespace().to_owned();
        let suffix = if in_namespace { format!(" in {namespace} namespace.") } else { String::new() };
        writeln!(self.console.err, "No resources found{suffix}")
    }

    /// Prints a note that pods are simulated.
    pub fn print_simulated_note(&mut self) -> io::Result<()> {
        writeln!(self.console.err, "note: pods of this cluster are simulated")
    }

    /// Lists the objects of a kind.
    pub async fn list(&self, kind: &Kind, filter: &Filter) -> Result<Vec<Object>, ApiError> {
        let (_revision, objects) = self.client.list(self.selection(kind, filter, OutputFormat::Objects)).await?;
        Ok(objects)
    }

    /// Lists the objects of a kind as a server-side table.
    pub async fn table(&self, kind: &Kind, filter: &Filter) -> Result<Table, ApiError> {
        let request = Request::List(self.selection(kind, filter, OutputFormat::Table));
        let mut merged = Table { columns: Vec::new(), rows: Vec::new() };
        for response in self.client.request_all(request.clone()).await? {
            let Response::Table(part) = response else {
                return Err(unexpected(&request, &response));
            };
            if merged.columns.is_empty() {
                merged.columns = part.columns;
            }
            merged.rows.extend(part.rows);
        }
        Ok(merged)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::Response;

    use super::*;
    use crate::testing::{MockTransport, run};

    #[tokio::test]
    async fn pending_reasons_are_requested_by_key() {
        let transport = MockTransport::new([Ok(vec![Response::Reasons(vec!["0/3 nodes are available".to_owned()])])]);
        let object = quorate_objects::kinds::PODS.key(None, "web").unwrap();
        let expected = object.clone();
        let printed = run(&transport, async |session| {
            let reasons = session.pending_reasons(object).await?;
            Ok(writeln!(session.console.out, "{reasons:?}")?)
        });
        assert_eq!(printed.await, "[\"0/3 nodes are available\"]\n");
        assert_eq!(transport.requests(), [Request::Reasons { object: expected, forwarded: false }]);
    }
}
