//! Asks the cluster: one request, its answers; again if there was none.
//!
//! A request that changes something carries a random id, so asking again after an answer was lost does nothing twice, unless the
//! cluster has answered 65,536 others meanwhile.
//!
//! Invariant: whatever asks again asks the very same request, and gives up when the time is over. That nothing was changed is said only if no
//! answer was lost on the way, and none is still to come.

pub(crate) mod cert_renewal;
pub(crate) mod discovery;
pub(crate) mod endpoints;
pub(crate) mod transport;
pub(crate) mod watch;

use std::{fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use quorate_mesh::quic::frame::{self, FrameError};
use quorate_proto::{
    codec::cap,
    error::{Reason, Refusal},
    ids::RequestId,
    random::Random,
    rpc::{
        Answer, Request,
        streaming::{Connect, Input},
    },
};
use tokio::{
    io::AsyncWrite,
    time::{Instant, sleep, timeout, timeout_at},
};

/// How long to wait before asking again, the first time; doubled up to [`SLOWEST`].
const RETRY: Duration = Duration::from_millis(100);

/// The longest wait before asking again.
const SLOWEST: Duration = Duration::from_secs(1);

/// What is to be known of a request whose answer did not arrive.
const UNKNOWN: &str = "whether it was done is not known; asking again is safe";

/// The answers to one request.
pub(crate) type Answers = BoxStream<'static, Result<Answer, Refusal>>;

/// Carries requests to a node of the cluster.
#[async_trait]
pub(crate) trait Transport: Send + Sync {
    /// Sends a request to any node that can be reached, and gives up by itself if there is none. Until it returns, no node has the request.
    ///
    /// # Errors
    /// `Unavailable` if nobody could be asked; in the stream, `Timeout` if the connection was lost before all was answered.
    async fn ask(&self, request: &Request) -> Result<Answers, Refusal>;

    /// Sends a request to one node, the one that answered last if it can be reached, and goes on to speak on the same stream. No other
    /// node is asked if that one is silent: what was begun there is not to be begun twice.
    ///
    /// # Errors
    /// As [`Self::ask`].
    async fn connect(&self, request: &Request) -> Result<(Speech, Answers), Refusal>;

    /// Takes in where nodes are, to ask those too if need be. Returns where the one is that answered last.
    fn learn(&self, endpoints: &[String]) -> Option<String>;
}

/// The caller's side of a connection with a pod. Dropped, it tells that the caller has gone.
pub(crate) struct Speech(Box<dyn AsyncWrite + Send + Unpin>);

impl Speech {
    pub(crate) fn new(writer: impl AsyncWrite + Send + Unpin + 'static) -> Self {
        Self(Box::new(writer))
    }

    /// Says something.
    ///
    /// # Errors
    /// If nobody listens any more. What the pod still says, and how it ended, is in the answers.
    pub(crate) async fn say(&mut self, input: Input) -> Result<(), FrameError> {
        frame::write(&mut self.0, &input, cap::CONTROL).await
    }
}

/// Asks the cluster.
#[derive(Clone)]
pub(crate) struct Client {
    transport: Arc<dyn Transport>,
    random: Arc<dyn Random>,
    patience: Duration,
}

impl Client {
    pub(crate) fn new(transport: Arc<dyn Transport>, random: Arc<dyn Random>, patience: Duration) -> Self {
        Self { transport, random, patience }
    }

    /// An id for a request that changes something.
    pub(crate) fn request_id(&self) -> RequestId {
        self.random.request_id()
    }

    /// Asks for something that is answered at once.
    ///
    /// # Errors
    /// The refusal, or `Unavailable` if nobody answered in time.
    pub(crate) async fn ask(&self, request: Request) -> Result<Answer, Refusal> {
        let answers = self.ask_for_all(request.clone()).await?;
        answers.into_iter().next().ok_or_else(|| unexpected(&request, &Answer::End))
    }

    /// Asks for something that is answered in several parts, up to `End`, which is left out.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub(crate) async fn ask_for_all(&self, request: Request) -> Result<Vec<Answer>, Refusal> {
        let deadline = Instant::now() + self.patience;
        let (mut wait, mut last, mut lost) = (RETRY, None, None);
        loop {
            let answers = match timeout_at(deadline, self.transport.ask(&request)).await {
                Ok(Ok(answers)) => answers,
                // The transport has tried for as long as makes sense.
                Ok(Err(refusal)) => return Err(after(lost, refusal)),
                Err(_) => return Err(after(lost, last.unwrap_or_else(|| self.too_late()))),
            };
            let refusal = match timeout_at(deadline, whole(&request, answers)).await {
                Ok(Ok(answers)) => return Ok(answers),
                Ok(Err(refusal)) if may_pass(&refusal) => refusal,
                Ok(Err(refusal)) => return Err(after(lost, refusal)),
                Err(_) => return Err(last.map_or_else(|| self.too_late(), |last| unanswered(&request, last))),
            };
            if Instant::now() + wait >= deadline {
                return Err(after(lost, refusal));
            }
            if refusal.reason == Reason::Timeout && request.changes() {
                lost = Some(refusal.clone());
            }
            last = Some(refusal);
            sleep(wait).await;
            wait = (wait * 2).min(SLOWEST);
        }
    }

    fn too_late(&self) -> Refusal {
        let because = format!("there was no answer within {:?}", self.patience);
        Refusal::new(Reason::Timeout, "the cluster did not answer", because)
            .hint("`quorate status` shows whether there is a leader; --request-timeout waits longer")
    }

    /// Takes in where nodes are, and returns where the one is that answered last.
    pub(crate) fn learn(&self, endpoints: &[String]) -> Option<String> {
        self.transport.learn(endpoints)
    }

    /// For something that goes on: how long it may be without an answer.
    pub(crate) const fn patience(&self) -> Patience {
        Patience { limit: self.patience, lost: None, wait: RETRY }
    }

    /// Asks for something that goes on: a watch, a log. It is asked once; what ends it early, the stream tells.
    ///
    /// # Errors
    /// As [`Transport::ask`].
    pub(crate) async fn follow(&self, request: &Request) -> Result<Answers, Refusal> {
        let answers = match timeout(self.patience, self.transport.ask(request)).await {
            Ok(answers) => answers?,
            Err(_) => return Err(self.too_late()),
        };
        let told = answers.map(|answer| match answer {
            Ok(Answer::Refused(refusal)) => Err(refusal),
            answer => answer,
        });
        Ok(told.boxed())
    }

    /// Connects with a pod. The answers end with what ends a connection, or with a refusal: also if that is only that it was lost.
    ///
    /// # Errors
    /// As [`Transport::connect`]. Why the pod was not reached, the answers tell.
    pub(crate) async fn connect(&self, connect: Connect) -> Result<(Speech, Answers), Refusal> {
        let what = format!("the connection with pod/{} was lost", connect.pod);
        let lost = move |because: String| {
            Refusal::new(Reason::Timeout, what.clone(), because).hint("what was begun there may go on without us")
        };
        let ended = lost("the node ended it too early".to_owned());
        let (speech, answers) = match timeout(self.patience, self.transport.connect(&Request::Connect(connect))).await {
            Ok(connected) => connected?,
            Err(_) => return Err(self.too_late()),
        };
        let told = answers.map(move |answer| match answer {
            Ok(Answer::Refused(refusal)) => Err(refusal),
            Ok(answer) => Ok(answer),
            Err(refusal) => Err(lost(refusal.because)),
        });
        Ok((speech, told.chain(stream::iter([Err(ended)])).boxed()))
    }
}

/// Measures how long something that goes on is without an answer, and waits between tries.
#[derive(Debug)]
pub(crate) struct Patience {
    limit: Duration,
    /// Since when there is no answer.
    lost: Option<Instant>,
    wait: Duration,
}

impl Patience {
    /// There was an answer.
    pub(crate) const fn renew(&mut self) {
        self.lost = None;
        self.wait = RETRY;
    }

    /// Waits before the next try.
    ///
    /// # Errors
    /// What the last try was refused with, if there was no answer for too long.
    pub(crate) async fn wait(&mut self, refusal: Refusal) -> Result<(), Refusal> {
        let lost = *self.lost.get_or_insert_with(Instant::now);
        if lost.elapsed() + self.wait >= self.limit {
            return Err(refusal);
        }
        sleep(self.wait).await;
        self.wait = (self.wait * 2).min(SLOWEST);
        Ok(())
    }
}

/// Whether another try may be answered otherwise: there was no quorum, or the answer was lost.
pub(crate) const fn may_pass(refusal: &Refusal) -> bool {
    matches!(refusal.reason, Reason::Unavailable | Reason::Timeout)
}

/// What is said of a change in the end, if the answer to an earlier try was `lost`: that try may have done it, although the last one did not.
fn after(lost: Option<Refusal>, refusal: Refusal) -> Refusal {
    match lost {
        Some(lost) if matches!(refusal.reason, Reason::Unavailable | Reason::StorageFull) => {
            Refusal { because: format!("{}; asked again: {}", lost.because, refusal.because), ..lost }
        }
        _ => refusal,
    }
}

/// What is said when a request was sent, and its answer did not arrive or not whole.
pub(crate) fn unheard(because: impl Into<String>) -> Refusal {
    Refusal::new(Reason::Timeout, "the answer did not arrive", because).hint(UNKNOWN)
}

/// What is said when the time is over while a later try is under way: that one may do what the `last` answer says was not done.
fn unanswered(request: &Request, last: Refusal) -> Refusal {
    if !request.changes() {
        return last;
    }
    let because = format!("{}; asked again: there was no answer in time", last.because);
    unheard(because).hint(format!("{UNKNOWN}. `quorate status` shows whether there is a leader"))
}

/// All answers, without `End`. A list that ends without it is only a part.
async fn whole(request: &Request, mut stream: Answers) -> Result<Vec<Answer>, Refusal> {
    let mut answers = Vec::new();
    while let Some(answer) = stream.try_next().await? {
        match answer {
            Answer::Refused(refusal) => return Err(refusal),
            Answer::End => return Ok(answers),
            answer => answers.push(answer),
        }
    }
    if answers.is_empty() || matches!(request, Request::List(_)) {
        return Err(unheard("the node ended it too early"));
    }
    Ok(answers)
}

/// A node answered something that is no answer to the question: one of the two is another version.
pub(crate) fn unexpected(request: &dyn Debug, answer: &dyn Debug) -> Refusal {
    // Only what they are: what is in them may be long, or secret.
    let name = |text: String| text.split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    let because = format!("a node answered {} to {}", name(format!("{answer:?}")), name(format!("{request:?}")));
    Refusal::new(Reason::Internal, "the answer was not understood", because)
        .hint("compare `quorate --version` with the nodes' versions in `quorate nodes`")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    };

    use quorate_proto::{
        ids::{ClusterId, NodeId},
        kv::txn::Revision,
        rpc::ClusterStatus,
    };
    use tokio::{io::DuplexStream, sync::mpsc};

    use super::*;

    struct Connections(mpsc::UnboundedSender<DuplexStream>, tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>);

    impl Default for Connections {
        fn default() -> Self {
            let (sender, receiver) = mpsc::unbounded_channel();
            Self(sender, tokio::sync::Mutex::new(receiver))
        }
    }

    /// Answers from a list, and remembers what it was asked. Whether pods are simulated, which is asked beside what is shown, it says
    /// by itself.
    #[derive(Default)]
    pub(crate) struct Recorded {
        simulated: AtomicBool,
        pub(crate) asked: Mutex<Vec<Request>>,
        answers: Mutex<Vec<Result<Vec<Answer>, Refusal>>>,
        /// The far ends of connections with pods.
        connections: Connections,
    }

    impl Recorded {
        pub(crate) fn new(answers: impl IntoIterator<Item = Result<Vec<Answer>, Refusal>>) -> Arc<Self> {
            let mut answers: Vec<_> = answers.into_iter().collect();
            answers.reverse();
            Arc::new(Self { answers: Mutex::new(answers), ..Self::default() })
        }

        /// The same, of a cluster whose pods are simulated.
        pub(crate) fn simulated(self: Arc<Self>) -> Arc<Self> {
            self.simulated.store(true, Ordering::Relaxed);
            self
        }

        pub(crate) fn client(self: &Arc<Self>) -> Client {
            Client::new(Arc::clone(self) as Arc<dyn Transport>, Arc::new(Counting::default()), Duration::from_secs(5))
        }

        pub(crate) fn requests(&self) -> Vec<Request> {
            self.asked.lock().unwrap_or_else(PoisonError::into_inner).clone()
        }
    }

    /// Random enough for tests: every draw is another number.
    #[derive(Default)]
    struct Counting(Mutex<u8>);

    impl Random for Counting {
        fn fill(&self, buffer: &mut [u8]) {
            let mut drawn = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            *drawn += 1;
            buffer.fill(*drawn);
        }
    }

    #[async_trait]
    impl Transport for Recorded {
        async fn ask(&self, request: &Request) -> Result<Answers, Refusal> {
            let is_status =
                |answers: &Result<Vec<Answer>, _>| matches!(answers.as_deref(), Ok([Answer::Status(_), ..]));
            if request == &Request::Status && !self.answers.lock().unwrap().last().is_some_and(is_status) {
                let status = Answer::Status(ClusterStatus {
                    cluster: ClusterId::from(7),
                    node: NodeId::from(1),
                    node_name: "n1".to_owned(),
                    leader: None,
                    revision: Revision(42),
                    simulated: self.simulated.load(Ordering::Relaxed),
                    members: Vec::new(),
                });
                return Ok(stream::iter([Ok(status)]).boxed());
            }
            self.asked.lock().unwrap_or_else(PoisonError::into_inner).push(request.clone());
            self.next(request)
        }

        async fn connect(&self, request: &Request) -> Result<(Speech, Answers), Refusal> {
            self.asked.lock().unwrap_or_else(PoisonError::into_inner).push(request.clone());
            let (near, far) = tokio::io::duplex(1 << 20);
            self.connections.0.send(far).unwrap();
            let silent = self.answers.lock().unwrap_or_else(PoisonError::into_inner).is_empty();
            let answers = if silent { stream::pending().boxed() } else { self.next(request)? };
            Ok((Speech::new(near), answers))
        }

        fn learn(&self, _endpoints: &[String]) -> Option<String> {
            Some("n1:7443".to_owned())
        }
    }

    impl Recorded {
        fn next(&self, request: &Request) -> Result<Answers, Refusal> {
            let next = self.answers.lock().unwrap_or_else(PoisonError::into_inner).pop();
            match next.unwrap_or_else(|| panic!("nothing is recorded for {request:?}")) {
                Ok(answers) => Ok(stream::iter(answers.into_iter().map(Ok)).boxed()),
                Err(refusal) if refusal.reason == Reason::Timeout => Ok(stream::iter([Err(refusal)]).boxed()),
                Err(refusal) => Err(refusal),
            }
        }

        /// What was said on the last connection with a pod: so many frames, once they are.
        pub(crate) async fn said(&self, count: usize) -> Vec<Input> {
            let mut connection = self.connections.1.lock().await.recv().await.unwrap();
            let mut said = Vec::new();
            while said.len() < count {
                said.push(frame::expect(&mut connection, cap::CONTROL).await.unwrap());
            }
            said
        }
    }

    fn lost() -> Refusal {
        Refusal::new(Reason::Timeout, "the answer was lost", "the connection ended")
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_answer_is_asked_for_again_with_the_same_request_id() {
        let recorded = Recorded::new([Err(lost()), Err(lost()), Ok(vec![Answer::Done])]);
        let client = recorded.client();
        let request = Request::RevokeToken { request: client.request_id(), id: "k".to_owned() };
        assert_eq!(client.ask(request.clone()).await, Ok(Answer::Done));
        assert_eq!(recorded.requests(), vec![request; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn of_a_change_whose_answer_was_lost_nobody_says_later_that_it_was_not_done() {
        let no_quorum = Refusal::new(Reason::Unavailable, "nothing was written", "no quorum");
        let asked = async |request| {
            let refused = vec![Ok(vec![Answer::Refused(no_quorum.clone())]); 50];
            Recorded::new([Err(lost())].into_iter().chain(refused)).client().ask(request).await.unwrap_err()
        };
        let refusal = asked(Request::RevokeToken { request: RequestId(7), id: "k".to_owned() }).await;
        assert_eq!(refusal, Refusal { because: "the connection ended; asked again: no quorum".to_owned(), ..lost() });
        assert_eq!(asked(Request::ListTokens).await, no_quorum, "nothing could have been done");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_final_but_no_quorum_is_tried_until_the_time_is_over() {
        let forbidden = Refusal::new(Reason::Forbidden, "a", "b");
        let recorded = Recorded::new([Ok(vec![Answer::Refused(forbidden.clone())])]);
        assert_eq!(recorded.client().ask(Request::ListTokens).await, Err(forbidden));

        let no_quorum = Refusal::new(Reason::Unavailable, "a", "no leader");
        let recorded = Recorded::new(vec![Ok(vec![Answer::Refused(no_quorum.clone())]); 50]);
        assert_eq!(recorded.client().ask(Request::ListTokens).await, Err(no_quorum));
        assert!(recorded.requests().len() > 3);
    }
}
