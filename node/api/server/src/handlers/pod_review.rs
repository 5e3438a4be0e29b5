//! Admission webhooks and policies for the pods that controllers create.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use quorate_objects::{
    identity::service_account_user,
    kinds::PODS,
    object::{MAX_OBJECT, Object},
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_policy::admission::Admission;
use quorate_proto::{
    error::ApiError,
    kv::txn::{MAX_TXN, Txn, Write},
};
use serde_json::{Value, json};
use thiserror::Error;

use super::{Api, Shared};
use crate::{
    access::authentication::service_account_groups,
    backend::UserInfo,
    dynamic_admission::{Attributes, Denial, Operation, Reviewer, Rules},
    errors::{ErrorSubject, Verb},
    pipeline::mutation::readmit_pod,
    registry::ResourceRegistry,
};

/// Number of pods of one transaction that are reviewed at once.
const CONCURRENCY: usize = 8;

/// Reviews controllers' transactions against the webhooks and policies of one snapshot.
pub struct PodReviewer {
    shared: Arc<Shared>,
    snapshot: Arc<Snapshot>,
    rules: Arc<Rules>,
}

/// The reason why a controller's pod was not admitted.
#[derive(Debug, Error)]
pub enum PodReviewError {
    /// A webhook or policy denied the pod, or failed.
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The mutated pod is invalid, or violates the limits of its namespace.
    #[error("{}", .0.because)]
    Rejected(ApiError),
    /// The mutated pod does not fit into the store.
    #[error("the mutated pod exceeds {MAX_OBJECT} bytes")]
    TooLarge,
}

/// A pod that a transaction creates.
struct NewPod {
    /// The position of its write in the transaction.
    index: usize,
    original: Object,
    request: Attributes,
}

impl Api {
    /// Returns the reviewer for the transactions that controllers decided on `snapshot`.
    #[must_use]
    pub fn pod_reviewer(&self, snapshot: Arc<Snapshot>) -> PodReviewer {
        PodReviewer { shared: Arc::clone(&self.shared), rules: self.shared.admission_rules.get(&snapshot), snapshot }
    }
}

impl PodReviewer {
    /// Returns whether a transaction creates a pod that a webhook or policy selects.
    #[must_use]
    pub fn selects(&self, txn: &Txn) -> bool {
        let reviewer = self.reviewer(ResourceRegistry::builtin());
        self.rules.cover_creation(&PODS) && new_pods(txn).any(|pod| reviewer.selects(&pod.request))
    }

    /// Returns the transaction with its pods mutated.
    ///
    /// # Errors
    /// Returns the reason why a pod was denied.
    pub fn review(&self, mut txn: Txn) -> BoxFuture<'_, Result<Txn, PodReviewError>> {
        Box::pin(async move {
            let registry = self.shared.registry.advance(&self.snapshot);
            let reviewer = self.reviewer(&registry);
            let pods: Vec<NewPod> = offload(|| new_pods(&txn).collect());
            let mutations = pods.into_iter().map(|pod| mutate(&reviewer, pod)).collect::<Vec<_>>();
            let mut pods: Vec<NewPod> = stream::iter(mutations).buffered(CONCURRENCY).try_collect().await?;
            offload(|| self.readmit(&mut pods, &mut txn))?;
            let validations = pods.iter().map(|pod| reviewer.validate(&pod.request)).collect::<Vec<_>>();
            let warnings = stream::iter(validations).buffered(CONCURRENCY).try_concat().await;
            for warning in warnings? {
                tracing::debug!(warning, "admitted a controller's pod with a warning");
            }
            Ok(txn)
        })
    }

    /// Checks the mutated pods and writes them into the transaction. The pods that no longer fit its
    /// size or a quota are left to the controller's next step.
    fn readmit(&self, pods: &mut Vec<NewPod>, txn: &mut Txn) -> Result<(), PodReviewError> {
        let Some(namespace) = pods.first().and_then(|pod| pod.request.namespace.clone()) else { return Ok(()) };
        let mut quota = Admission::for_namespace(&namespace, &self.snapshot);
        let mut admitted = 0;
        let mut size = txn.size() - pods.iter().map(|pod| pod.original.to_document().0.len()).sum::<usize>();
        for NewPod { index, original, request } in pods.iter_mut() {
            let subject = ErrorSubject::new(Verb::Create, &PODS, original.name());
            let checked = readmit_pod(&subject, (original, request.object.take()), &mut quota, &self.snapshot);
            let checked = checked.map_err(|failure| PodReviewError::Rejected(failure.error)).and_then(|pod| {
                let document = pod.to_document();
                size += document.0.len();
                let fits = size <= MAX_TXN && document.0.len() <= MAX_OBJECT;
                fits.then_some((pod, document)).ok_or(PodReviewError::TooLarge)
            });
            match checked {
                Ok((pod, document)) => {
                    txn.writes[*index] = Write::Put(txn.writes[*index].key().clone(), document);
                    request.object = pod.into_value();
                    admitted += 1;
                }
                Err(reason) if admitted == 0 => return Err(reason),
                Err(_) => break,
            }
        }
        for deferred in pods.drain(admitted..).rev() {
            txn.writes.remove(deferred.index);
        }
        Ok(())
    }

    fn reviewer<'a>(&'a self, registry: &'a ResourceRegistry) -> Reviewer<'a> {
        self.shared.reviewer(&self.rules, &self.snapshot, registry)
    }
}

async fn mutate(reviewer: &Reviewer<'_>, mut pod: NewPod) -> Result<NewPod, Denial> {
    reviewer.mutate(&mut pod.request).await?;
    Ok(pod)
}

/// Iterates over the pods that a transaction creates, as requests of their controller's account.
fn new_pods(txn: &Txn) -> impl Iterator<Item = NewPod> {
    txn.writes.iter().enumerate().filter_map(|(index, write)| {
        let Write::Put(key, document) = write else { return None };
        let is_new =
            PODS.matches_key(key) && txn.compares.iter().any(|compare| compare.key == *key && compare.seen.is_none());
        let original = is_new.then(|| Object::from_document(document).ok())??;
        let account = match original.controller()?.kind.as_str() {
            "DaemonSet" => "daemon-set-controller".to_owned(),
            "ReplicationController" => "replication-controller".to_owned(),
            kind => format!("{}-controller", kind.to_lowercase()),
        };
        let groups = service_account_groups("kube-system");
        let request = Attributes {
            operation: Operation::Create,
            resource: PODS,
            subresource: String::new(),
            namespace: original.namespace().map(str::to_owned),
            name: original.name().to_owned(),
            object: original.clone().into_value(),
            old_object: Value::Null,
            user: json!(UserInfo::new(service_account_user("kube-system", &account), groups)),
            dry_run: false,
        };
        Some(NewPod { index, original, request })
    })
}
