//! One run of an operation: its start in the record, its process, and the failures that the process cannot report.

use std::{io, time::Duration};

use futures_util::future::BoxFuture;
use quorate_apiserver::ObjectStore as _;
use quorate_launcher::process::OWN_EXECUTABLE;
use quorate_objects::{
    compose::project::{Confined, OperationJob, OperationRun, OrderRecord, ProjectRecord},
    record::{Record, RecordType as _, cluster_id},
};
use quorate_process::{PrivateSocket, Program};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Outcome},
    random::Random,
    rpc::project::ProjectOperation,
};

use crate::server::{
    Services,
    delegated::{DelegatedApi, Mandate},
};

/// The hidden command that performs an [`OperationJob`].
const COMMAND: &str = "run-operation";

/// The number of starts after which an operation has failed. It may be what ends them.
const MAX_STARTS: u32 = 10;

/// The delay after a run that has ended without a result.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The place where the steps of operations run.
pub trait OperationHost: Send + Sync {
    /// Performs a job through `api`. An operation that fails stores its errors, so an error here means that the run was
    /// interrupted. Dropping the future ends the run.
    fn run(&self, job: OperationJob, api: DelegatedApi) -> BoxFuture<'_, io::Result<()>>;
}

/// Runs each job in a confined process of this program.
pub struct ChildProcess;

impl OperationHost for ChildProcess {
    fn run(&self, job: OperationJob, api: DelegatedApi) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let socket = PrivateSocket::bind()?;
            let input = serde_json::to_string(&Confined { socket: socket.path().to_owned(), job })?;
            // A restore takes as long as its data needs, and a user can cancel it.
            let program = Program::new(OWN_EXECUTABLE).arg0("quorate").arg(COMMAND).isolate_env().no_timeout();
            api.serve_program(&socket, program.input(&input)).await
        })
    }
}

/// Starts or continues the last operation of a record.
pub(super) async fn run(services: &Services, host: &dyn OperationHost, random: &dyn Random, record: &ProjectRecord) {
    let Some(operation) = record.operation() else { return };
    let (namespace, project) = (record.namespace.clone(), record.project.clone());
    let run = OperationRun { namespace, project, operation: operation.id.clone(), start: operation.starts };
    if let Err(error) = (Attempt { services, random, run }).perform(host).await {
        let ProjectRecord { namespace, project, .. } = record;
        tracing::debug!(namespace, project, because = error.because, "an operation on a project was interrupted");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

struct Attempt<'a> {
    services: &'a Services,
    random: &'a dyn Random,
    run: OperationRun,
}

impl Attempt<'_> {
    async fn perform(mut self, host: &dyn OperationHost) -> Result<(), ApiError> {
        let snapshot = self.services.objects.snapshot(ReadConsistency::Linearizable).await?;
        let record = self.run.record(&snapshot)?;
        // Its steps were meant for data and nodes that a restore of the cluster has left behind.
        if cluster_id(&snapshot).is_some_and(|cluster| cluster != record.cluster) {
            return self.end("the cluster has been restored meanwhile").await;
        }
        let order = Record::<OrderRecord>::read(&snapshot, &record.name())?.map(|(_, order)| order.text);
        drop(snapshot);
        let mut status = record.status;
        if let Some(operation) = status.active() {
            if operation.starts >= MAX_STARTS {
                return self.end(&format!("it was interrupted {MAX_STARTS} times")).await;
            }
            // This also ends the run of an earlier leader, which may have reported since the record was read.
            status = self.update(|operation| operation.starts += 1).await?.status;
            self.run.start += 1;
        }

        let api = DelegatedApi { services: self.services.clone(), mandate: Mandate::Operation(self.run.clone()) };
        if let Err(refusal) = api.authenticate().await {
            return self.end(&refusal.because).await;
        }
        match host.run(OperationJob { run: self.run.clone(), status, order }, api).await {
            Ok(()) => Ok(()),
            Err(error) if self.run.start >= MAX_STARTS => self.end(&error.to_string()).await,
            Err(error) => Err(ApiError::new(Reason::Unavailable, "failed to run the operation", error.to_string())),
        }
    }

    async fn end(&self, because: &str) -> Result<(), ApiError> {
        let ended = self.update(|operation| {
            let what = format!("the {} has ended early", operation.kind.name());
            operation.end(ApiError::new(Reason::Conflict, what, because).hint("repeat the command to finish it"));
        });
        ended.await.map(drop)
    }

    /// Changes the operation in its record, unless another run has taken it over. Returns the new record.
    async fn update(&self, change: impl Fn(&mut ProjectOperation)) -> Result<ProjectRecord, ApiError> {
        loop {
            let snapshot = self.services.objects.snapshot(ReadConsistency::Linearizable).await?;
            let mut record = self.run.record(&snapshot)?;
            record.status.operations.last_mut().into_iter().for_each(&change);
            record.settle_observation();
            let txn = record.write(&snapshot)?;
            if let Outcome::Applied(revision) = self.services.objects.propose(self.random.request_id(), txn).await? {
                self.services.objects.snapshot(ReadConsistency::AtLeast(revision)).await?;
                return Ok(record);
            }
        }
    }
}
