//! `quorate kv watch`: goes on for as long as the cluster lives; when the node that is asked is lost, another one goes on.
//!
//! Invariant: every revision is told once and whole, in order; if that cannot go on, it is said from which revision it can.

use bytes::BytesMut;
use futures_util::StreamExt as _;
use quorate_proto::{
    codec,
    error::{Reason, Refusal, chain},
    kv::{
        txn::Revision,
        watch::{Delivery, WatchFrom, WatchSpec},
    },
    rpc::{
        Answer, Request,
        kv::{MAX_DELIVERY, StoreAnswer, StoreRequest},
    },
};

use super::{print, range};
use crate::{
    args::{KvWatch, WatchOutput},
    client::{Answers, Client, Patience, may_pass, unexpected},
    error::Failure,
    session::Session,
};

const NOT_WATCHED: &str = "nothing was watched";
const ENDED: &str = "the watch ended";

/// How often a quiet watch hears how far it has come, in milliseconds: it could not be resumed from what is compacted meanwhile.
const PROGRESS: u64 = 60_000;

pub(super) async fn run(session: &mut Session<'_>, arguments: KvWatch) -> Result<(), Failure> {
    let from = match arguments.revision {
        Some(first) => WatchFrom::After(Revision(first.saturating_sub(1))),
        None => WatchFrom::Now,
    };
    let spec = WatchSpec {
        no_puts: arguments.no_puts,
        no_deletes: arguments.no_deletes,
        previous: arguments.previous,
        progress_millis: Some(PROGRESS),
        ..WatchSpec::new(range(&arguments.keys, NOT_WATCHED)?, from)
    };
    let mut following = Following::new(&session.client, spec);
    loop {
        match following.next().await {
            Ok(Delivery::Progress(_)) if !arguments.progress => {}
            Ok(Delivery::Progress(revision)) => print::progress(revision, arguments.output, session.console.out)?,
            Ok(Delivery::Update(update)) => match arguments.output {
                WatchOutput::Plain => print::plain_update(&update, session.console.out)?,
                WatchOutput::Json => print::json_update(&update, session.console.out)?,
            },
            Err(refusal) => {
                if following.begun
                    && refusal.reason != Reason::Expired
                    && let WatchFrom::After(told) = following.spec.from
                {
                    let (next, err) = (told.0.saturating_add(1), &mut *session.console.err);
                    writeln!(err, "All changes up to revision {told} were told: --revision {next} goes on")?;
                }
                return Err(refusal.into());
            }
        }
    }
}

/// See the module.
struct Following {
    client: Client,
    /// What is asked for next: what was told is not asked for again.
    spec: WatchSpec,
    answers: Option<Answers>,
    /// The pieces of a delivery that has not come whole yet.
    envelope: BytesMut,
    /// Whether a node has ever begun to tell.
    begun: bool,
    patience: Patience,
}

impl Following {
    fn new(client: &Client, spec: WatchSpec) -> Self {
        let (client, patience) = (client.clone(), client.patience());
        Self { client, spec, answers: None, envelope: BytesMut::new(), begun: false, patience }
    }

    /// Waits for what the next revision did, or for how far the store has come without changing anything here.
    ///
    /// # Errors
    /// The refusal, or why nobody could be asked for too long.
    async fn next(&mut self) -> Result<Delivery, Refusal> {
        loop {
            match self.step().await {
                Ok(Some(delivery)) => return Ok(delivery),
                Ok(None) => {}
                Err(refusal) => {
                    self.answers = None;
                    self.envelope.clear();
                    if !may_pass(&refusal) {
                        return Err(refusal);
                    }
                    self.patience.wait(refusal).await?;
                }
            }
        }
    }

    /// Takes one answer; `None` if it is not time to tell.
    async fn step(&mut self) -> Result<Option<Delivery>, Refusal> {
        let answers = match &mut self.answers {
            Some(answers) => answers,
            None => {
                let request = Request::Store(StoreRequest::Watch(self.spec.clone()));
                self.answers.insert(self.client.follow(&request).await?)
            }
        };
        let answer = match answers.next().await {
            Some(Ok(Answer::Store(answer))) => answer,
            Some(Ok(answer)) => return Err(unexpected(&format_args!("Watch"), &answer)),
            Some(Err(refusal)) => return Err(refusal),
            None => return Err(Refusal::new(Reason::Timeout, ENDED, "the node broke it off")),
        };
        match answer {
            StoreAnswer::Watching(after) => {
                self.begun = true;
                self.patience.renew();
                self.spec.from = WatchFrom::After(after);
                Ok(None)
            }
            StoreAnswer::Watched { bytes, more } => {
                self.envelope.extend_from_slice(&bytes);
                if more && self.envelope.len() <= MAX_DELIVERY { Ok(None) } else { self.delivered() }
            }
            StoreAnswer::Compacted { oldest } => Err(compacted(oldest)),
            StoreAnswer::Cancelled { after, because } => {
                self.spec.from = WatchFrom::After(after);
                Err(Refusal::new(Reason::Unavailable, ENDED, because))
            }
            answer => Err(unexpected(&format_args!("Watch"), &answer)),
        }
    }

    /// Reads a delivery that has come whole.
    fn delivered(&mut self) -> Result<Option<Delivery>, Refusal> {
        let delivery: Delivery = codec::decode(&self.envelope.split(), MAX_DELIVERY).map_err(|error| {
            Refusal::new(Reason::Internal, "the answer was not understood", chain(&error))
                .hint("compare `quorate --version` with the nodes' versions in `quorate nodes`")
        })?;
        self.spec.from = WatchFrom::After(match &delivery {
            Delivery::Update(update) => update.revision,
            Delivery::Progress(revision) => *revision,
        });
        Ok(Some(delivery))
    }
}

/// The oldest revision can still be read, but how it came about is no longer known.
fn compacted(oldest: Revision) -> Refusal {
    let next = oldest.0.saturating_add(1);
    Refusal::new(Reason::Expired, ENDED, format!("changes up to revision {oldest} are compacted")).hint(format!(
        "--revision {next} is the first that can be told; `quorate kv get -o json` shows what there is now"
    ))
}
