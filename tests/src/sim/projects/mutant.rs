//! Deliberate bugs in the operations on Compose projects, one for each invariant of their simulation.
//!
//! Each changes a run's job, its requests or their responses, so the production code has no switch for them.

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use quorate_apiserver::Caller;
use quorate_node::server::delegated::DelegatedApi;
use quorate_objects::{
    compose::project::OperationJob,
    kinds::{DEPLOYMENTS, INGRESSES},
    pod::run_state::STOPPED,
};
use quorate_proto::{
    error::Reason,
    ids::RequestId,
    kv::txn::Document,
    rpc::{
        Request, Response,
        volume::{Intent, VolumeRequest},
        write::{WriteOperation, WriteRequest},
    },
};
use serde_json::json;

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// An operation that another one has replaced keeps repeating its last write of a workload.
    ReplacedRunGoesOn,
    /// No leader continues an interrupted operation.
    NoContinuation,
    /// The refusal of a trial is ignored.
    IgnoredTrial,
    /// A route leads to the new version's port before that is ready.
    EarlyRoute,
    /// Nothing observes a release after its steps have ended.
    NoObservation,
    /// A way back forgets which services a user has stopped.
    ForgottenStop,
    /// The pods of the present release may start while the data is replaced.
    NoHold,
    /// The first copy of the data stands in for all later ones.
    StaleCopy,
    /// What the requester may not do is done with an administrator's rights.
    BorrowedRights,
}

impl Mutant {
    /// Changes a job. Returns whether it is performed.
    pub(super) fn accepts(self, job: &mut OperationJob) -> bool {
        match self {
            Self::NoContinuation => return job.order.is_none() || job.run.start == 1,
            Self::NoObservation => return job.order.is_some(),
            Self::ForgottenStop => {
                let notes = json!({"operation": job.run.operation, "stoppedByOwner": []}).to_string();
                let fresh = job.status.operations.last_mut().filter(|operation| operation.starts == 1);
                fresh.into_iter().for_each(|operation| operation.progress.notes.clone_from(&notes));
            }
            _ => {}
        }
        true
    }

    /// Handles a request of a run. `last_write` has the run's last write of a Deployment.
    pub(super) async fn handle(
        self,
        api: &DelegatedApi,
        mut request: Request,
        last_write: &Mutex<Option<WriteRequest>>,
    ) -> BoxStream<'static, Response> {
        self.change(&mut request);
        if let Request::Write(write @ WriteRequest { operation: WriteOperation::Apply(object), dry_run: false, .. }) =
            &request
            && mentions(object, &DEPLOYMENTS.kind)
        {
            *last_write.lock() = Some(write.clone());
        }
        let mut responses = super::handle(api, api.authenticate().await, request.clone());
        let Some(mut first) = responses.next().await else { return responses };
        if let Response::Error(error) = &mut first {
            let is_trial = matches!(request, Request::Write(WriteRequest { dry_run: true, .. }));
            match (self, error.reason) {
                (Self::IgnoredTrial, Reason::Forbidden) if is_trial => error.reason = Reason::NotFound,
                (Self::BorrowedRights, Reason::Forbidden) => return as_administrator(api, request),
                // Its report is refused too, which must not end it.
                (Self::ReplacedRunGoesOn, Reason::Unauthorized) if matches!(request, Request::Project(_)) => {
                    first = Response::Overview(Document("{}".into()));
                }
                (Self::ReplacedRunGoesOn, Reason::Unauthorized) => {
                    let repeated = last_write.lock().as_mut().map(|write| {
                        write.request = RequestId(write.request.0.wrapping_add(1));
                        Request::Write(write.clone())
                    });
                    if let Some(write) = repeated {
                        as_administrator(api, write).next().await;
                    }
                    return as_administrator(api, request);
                }
                _ => {}
            }
        }
        stream::iter([first]).chain(responses).boxed()
    }

    fn change(self, request: &mut Request) {
        match (self, request) {
            (
                Self::EarlyRoute,
                Request::Write(WriteRequest { operation: WriteOperation::Apply(object), dry_run, .. }),
            ) => {
                *dry_run &= !mentions(object, &INGRESSES.kind);
            }
            (
                Self::NoHold,
                Request::Write(WriteRequest { operation: WriteOperation::Patch(_, patch), dry_run, .. }),
            ) => {
                *dry_run |= mentions(&patch.body, STOPPED);
            }
            (
                Self::StaleCopy,
                Request::Volume(VolumeRequest::Start { request, intent: Intent::Checkpoint { .. }, .. }),
            ) => {
                *request = RequestId(1);
            }
            _ => {}
        }
    }
}

fn mentions(document: &Document, text: &str) -> bool {
    String::from_utf8_lossy(&document.0).contains(text)
}

fn as_administrator(api: &DelegatedApi, request: Request) -> BoxStream<'static, Response> {
    api.services.api.handle(Caller::local("mutant"), request)
}
