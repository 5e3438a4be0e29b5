//! Fetches the objects that an explanation needs, as far as the user may read them.
//!
//! Invariant: a kind that cannot be read is recorded in the context, and does not fail the command.

use quorate_args::ClientPod;
use quorate_client::session::{Filter, Session};
use quorate_objects::{
    diagnosis::near_match,
    kinds::{
        CONFIGMAPS, CSINODES, CUSTOMRESOURCEDEFINITIONS, DEVICECLASSES, EVENTS, INGRESSCLASSES, INGRESSES, Kind,
        NAMESPACES, NETWORKPOLICIES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, RESOURCECLAIMS,
        RESOURCECLAIMTEMPLATES, SECRETS, SERVICES, STORAGECLASSES, VOLUMEATTACHMENTS,
    },
    meta::finalizers::{FOREGROUND, ORPHAN},
    object::Object,
};
use quorate_problems::workload::CONTROLLERS;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{OutputFormat, Reference, Selection},
};
use quorate_routing::ingress::{Issuer, Options, annotation_config_maps, annotation_secrets, tls_entries};
use quorate_storage::csi;
use serde_json::json;

use super::context::ExplainContext;

/// Fetches an object, and the objects that it may depend on.
pub(super) async fn fetch(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    from: Option<&ClientPod>,
) -> Result<(Object, ExplainContext), ApiError> {
    let object = match session.get(kind, name, ReadConsistency::Linearizable).await {
        Ok(object) => object,
        Err(error) => return Err(with_near_match(session, kind, name, error).await),
    };
    let mut fetcher = Fetcher { session, context: ExplainContext::new(session.clock.wall()) };
    // The user may be allowed to get the object but not to list its kind.
    fetcher.context.add(kind, &object);
    if let Some(ClientPod { namespace, name }) = from {
        let own = session.reference(&PODS, name);
        let client = Reference { namespace: namespace.clone().or(own.namespace), ..own };
        fetcher.context.client = Some(session.get_by_reference(client, ReadConsistency::Linearizable).await?);
    }
    let namespace = if kind == &NAMESPACES { Some(name) } else { object.namespace() };
    fetcher.list(&EVENTS, namespace).await?;
    if kind.namespaced {
        Box::pin(fetcher.workloads(namespace)).await?;
    }
    if kind == &INGRESSES {
        Box::pin(fetcher.ingress_links(&object)).await?;
    } else if kind == &PODS || kind == &SERVICES {
        Box::pin(fetcher.network_policies(&object)).await?;
    } else if kind == &PERSISTENTVOLUMECLAIMS && !object.is_true("Bound") {
        fetcher.list(&STORAGECLASSES, None).await?;
    }
    if object.is_terminating() {
        Box::pin(fetcher.deletion_holders(kind, &object, namespace)).await?;
    }
    Ok((object, fetcher.context))
}

/// Adds the name of a similar object to a `NotFound` error.
async fn with_near_match(session: &Session<'_>, kind: &Kind, name: &str, error: ApiError) -> ApiError {
    if error.reason != Reason::NotFound {
        return error;
    }
    // Without the list, the original error is still right.
    let Ok(table) = session.table(kind, &Filter::default()).await else { return error };
    match near_match::closest(name, table.rows.iter().map(|row| row.name.as_str())) {
        Some(similar) => error.hint(format!("did you mean `{similar}`?")),
        None => error,
    }
}

struct Fetcher<'a, 'console> {
    session: &'a Session<'console>,
    context: ExplainContext,
}

impl Fetcher<'_, '_> {
    /// Fetches the pods of a namespace, their controllers, and what they wait for.
    async fn workloads(&mut self, namespace: Option<&str>) -> Result<(), ApiError> {
        self.list(&PODS, namespace).await?;
        for kind in CONTROLLERS {
            self.list(kind, namespace).await?;
        }
        let mut has_unscheduled_pod = false;
        let mut has_pending_pod = false;
        let mut may_wait_for_volume = false;
        let mut may_wait_for_devices = false;
        for stored in self.context.objects.list(&PODS) {
            let pod = stored.object.as_pod();
            has_unscheduled_pod |= pod.is_active() && pod.node_name().is_none();
            let is_pending = pod.status().phase() == Some("Pending");
            has_pending_pod |= is_pending;
            may_wait_for_devices |= is_pending && pod.has_resource_claims();
            if is_pending && pod.node_name().is_some() {
                may_wait_for_volume |= pod.claims().next().is_some();
                may_wait_for_volume |= csi::inline_drivers(&stored.object).next().is_some();
            }
        }
        self.list(&NODES, None).await?;
        if has_unscheduled_pod || may_wait_for_volume {
            self.list(&PERSISTENTVOLUMECLAIMS, namespace).await?;
        }
        if has_unscheduled_pod && self.context.inspector().knows(&NODES) {
            self.pods_of_other_namespaces().await;
        }
        if may_wait_for_volume {
            for kind in [&PERSISTENTVOLUMES, &CSINODES, &VOLUMEATTACHMENTS] {
                self.list(kind, None).await?;
            }
        }
        if may_wait_for_devices {
            self.list(&RESOURCECLAIMS, namespace).await?;
            self.list(&RESOURCECLAIMTEMPLATES, namespace).await?;
            self.list(&DEVICECLASSES, None).await?;
        }
        if has_pending_pod {
            self.list_names(&CONFIGMAPS).await?;
            self.list_names(&SECRETS).await?;
        }
        Ok(())
    }

    /// Fetches the pods that take up the nodes' capacity. Without them, the free capacity is
    /// overstated, and the explanation gives it as an upper bound.
    async fn pods_of_other_namespaces(&mut self) {
        match self.session.list(&PODS, &Filter::everywhere()).await {
            Ok(pods) => pods.iter().for_each(|pod| self.context.add(&PODS, pod)),
            Err(error) => tracing::debug!(?error, "failed to list the pods of all namespaces"),
        }
    }

    async fn ingress_links(&mut self, ingress: &Object) -> Result<(), ApiError> {
        self.list(&INGRESSCLASSES, None).await?;
        self.list(&SERVICES, ingress.namespace()).await?;
        let entries = tls_entries(ingress, Issuer::of(ingress));
        let mut secrets: Vec<String> = entries.into_iter().filter_map(|entry| entry.secret).collect();
        secrets.extend(annotation_secrets(ingress));
        if !secrets.is_empty() {
            self.list_names(&SECRETS).await?;
        }
        for name in secrets {
            self.get(&SECRETS, &name).await?;
        }
        for name in annotation_config_maps(ingress) {
            self.get(&CONFIGMAPS, &name).await?;
        }
        // An Ingress whose annotations are invalid may be a canary too.
        let needs_siblings = match Options::parse(ingress) {
            Ok(options) => {
                options.canary.is_some() || options.client_certificates.is_some() || options.from_to_www_redirect
            }
            Err(_) => true,
        };
        if needs_siblings {
            self.list(&INGRESSES, ingress.namespace()).await?;
        }
        Ok(())
    }

    /// Fetches the policies of the server's and the client's namespaces, and the labels of both.
    async fn network_policies(&mut self, server: &Object) -> Result<(), ApiError> {
        self.list(&NETWORKPOLICIES, server.namespace()).await?;
        let Some(client) = self.context.client.clone() else { return Ok(()) };
        self.context.add(&PODS, &client);
        self.get(&NAMESPACES, server.namespace().unwrap_or_default()).await?;
        if client.namespace() != server.namespace() {
            self.list(&NETWORKPOLICIES, client.namespace()).await?;
            self.get(&NAMESPACES, client.namespace().unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Fetches the objects that can hold a deletion, besides those of [`Self::workloads`].
    async fn deletion_holders(
        &mut self,
        kind: &Kind,
        object: &Object,
        namespace: Option<&str>,
    ) -> Result<(), ApiError> {
        if kind == &NODES {
            return self.list(&PODS, None).await;
        }
        let waits_for_dependents = object.finalizers().iter().any(|name| [FOREGROUND, ORPHAN].contains(name));
        if namespace.is_none() || !(kind == &NAMESPACES || waits_for_dependents) {
            return Ok(());
        }
        // The snapshot derives the custom kinds from these.
        self.list(&CUSTOMRESOURCEDEFINITIONS, None).await?;
        let kinds: Vec<Kind> =
            self.context.objects.kinds().namespaced().filter(|kind| kind.is_served()).cloned().collect();
        for kind in &kinds {
            self.list(kind, namespace).await?;
        }
        Ok(())
    }

    /// Fetches the objects of a kind in a namespace, or in all.
    async fn list(&mut self, kind: &Kind, namespace: Option<&str>) -> Result<(), ApiError> {
        let selection = Selection {
            namespace: namespace.map(str::to_owned),
            ..self.session.selection(kind, &Filter::default(), OutputFormat::Objects)
        };
        match self.session.client.list(selection).await {
            Ok((_, objects)) => objects.iter().for_each(|object| self.context.add(kind, object)),
            Err(error) => self.skip(kind, error)?,
        }
        Ok(())
    }

    /// Adds empty objects with the names of those in the session's namespace. The contents of
    /// ConfigMaps and Secrets are large, and irrelevant to a misspelt name.
    async fn list_names(&mut self, kind: &Kind) -> Result<(), ApiError> {
        let table = match self.session.table(kind, &Filter::default()).await {
            Ok(table) => table,
            Err(error) => return self.skip(kind, error),
        };
        for row in table.rows {
            let metadata = json!({"name": row.name, "namespace": row.namespace});
            let stub = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata});
            if let Ok(object) = Object::from_value(stub) {
                self.context.add(kind, &object);
            }
        }
        Ok(())
    }

    /// Fetches one object, if it exists.
    async fn get(&mut self, kind: &Kind, name: &str) -> Result<(), ApiError> {
        match self.session.find(kind, name).await {
            Ok(Some(object)) => self.context.add(kind, &object),
            Ok(None) => {}
            Err(error) => self.skip(kind, error)?,
        }
        Ok(())
    }

    /// Records that a kind cannot be read. Fails if the error would recur for every kind.
    fn skip(&mut self, kind: &Kind, error: ApiError) -> Result<(), ApiError> {
        match error.reason {
            Reason::Unavailable | Reason::Timeout | Reason::Unauthorized => return Err(error),
            Reason::Forbidden => self.context.mark_unreadable(kind, "you may not read them"),
            _ => self.context.mark_unreadable(kind, &error.because),
        }
        Ok(())
    }
}
