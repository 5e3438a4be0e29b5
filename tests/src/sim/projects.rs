//! The operations on Compose projects. Their steps are real, and run on the simulation's thread instead of in a process.

mod mutant;

use std::{io, sync::Arc, time::Duration};

use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use parking_lot::Mutex;
use quorate_apiserver::{Caller, Credential};
use quorate_client::{client::Client, in_process::InProcessTransport};
use quorate_compose_project::operation;
use quorate_node::{projects::OperationHost, server::delegated::DelegatedApi};
use quorate_objects::compose::project::OperationJob;
use quorate_proto::{
    clock::Clock,
    error::ApiError,
    random::Random,
    rpc::{Request, Response},
};
use tokio::sync::{mpsc, oneshot};

pub use self::mutant::Mutant;
use super::Sim;

/// The time for which a user's request is retried, as by default.
const USER_TIMEOUT: Duration = Duration::from_secs(30);

/// The host of all daemons' operations. The steps cannot move between threads, so it only passes them on.
pub(super) struct Operations {
    runs: mpsc::UnboundedSender<Run>,
    mutant: Mutex<Option<Mutant>>,
}

struct Run {
    job: OperationJob,
    api: DelegatedApi,
    mutant: Option<Mutant>,
    result: oneshot::Sender<io::Result<()>>,
}

impl Operations {
    /// Returns the host, and the future that takes the steps.
    pub(super) fn new(clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> (Arc<Self>, impl Future<Output = !>) {
        let (runs, mut received) = mpsc::unbounded_channel();
        let driver = async move {
            let mut active = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(run) = received.recv() => active.push(perform(run, Arc::clone(&clock), Arc::clone(&random))),
                    Some(()) = active.next() => {}
                    else => std::future::pending().await,
                }
            }
        };
        (Arc::new(Self { runs, mutant: Mutex::default() }), driver)
    }
}

impl OperationHost for Operations {
    fn run(&self, job: OperationJob, api: DelegatedApi) -> BoxFuture<'_, io::Result<()>> {
        let (result, received) = oneshot::channel();
        let run = Run { job, api, mutant: *self.mutant.lock(), result };
        let sent = self.runs.send(run).map_err(|_| io::Error::other("the simulation has ended"));
        Box::pin(async move {
            sent?;
            received.await.map_err(io::Error::other)?
        })
    }
}

/// Takes the steps of a run until they end, or its daemon drops it.
async fn perform(Run { mut job, api, mutant, mut result }: Run, clock: Arc<dyn Clock>, random: Arc<dyn Random>) {
    if mutant.is_some_and(|mutant| !mutant.accepts(&mut job)) {
        return result.closed().await;
    }
    let last_write = Arc::new(Mutex::default());
    let handler = move |request: Request| {
        let (api, last_write) = (api.clone(), Arc::clone(&last_write));
        let responses = async move {
            match mutant {
                Some(mutant) => Box::pin(mutant.handle(&api, request, &last_write)).await,
                None => handle(&api, api.authenticate().await, request),
            }
        };
        stream::once(responses).flatten().boxed()
    };
    let client = Client::new(Arc::new(InProcessTransport(Box::new(handler))), random, operation::REQUEST_TIMEOUT);
    tokio::select! {
        biased;
        () = result.closed(), if mutant != Some(Mutant::ReplacedRunGoesOn) => {}
        ended = operation::perform(job, client, clock) => {
            drop(result.send(ended.map_err(|error| io::Error::other(error.cause()))));
        }
    }
}

fn handle(api: &DelegatedApi, caller: Result<Caller, ApiError>, request: Request) -> BoxStream<'static, Response> {
    match caller {
        Ok(caller) => api.services.api.handle(caller, request),
        Err(error) => stream::iter([Response::Error(error)]).boxed(),
    }
}

impl Sim {
    /// Gives all later runs of operations a deliberate bug.
    pub fn mutate_operations(&self, mutant: Option<Mutant>) {
        *self.world.operations.mutant.lock() = mutant;
    }

    /// Returns the clock of all hosts.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.world.clock) as _
    }

    /// Returns a user's client of one member. It is lost with that member's daemon.
    #[must_use]
    pub fn client(&self, member: &str, credential: Credential) -> Client {
        let api = self.host(member).services().api.clone();
        let handler = move |request: Request| {
            let (api, credential) = (api.clone(), credential.clone());
            let responses = async move {
                match api.access().authenticate(credential, None).await {
                    Ok(caller) => api.handle(caller, request),
                    Err(error) => stream::iter([Response::Error(error)]).boxed(),
                }
            };
            stream::once(responses).flatten().boxed()
        };
        Client::new(Arc::new(InProcessTransport(Box::new(handler))), Arc::clone(&self.world.random) as _, USER_TIMEOUT)
    }
}
