//! A command that is typed at no terminal: whom it asks, its time and its chance are given, and all that it prints is kept. For stories of
//! simulated clusters.
//!
//! Invariant: what is printed is what a person sees who types the same.

use std::{
    cell::RefCell,
    io::{self, Write},
    rc::Rc,
    sync::Arc,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream::BoxStream};
use quorate_proto::{
    clock::Clock,
    error::{Reason, Refusal},
    random::Random,
    rpc::{
        Answer, Request,
        streaming::{Connect, Purpose},
    },
};

use crate::{
    args::{self, Arguments},
    client::{Answers, Client, Speech, Transport},
    dispatch,
    output::Console,
    session::Session,
};

/// Carries a request to a node, and its answers back.
pub type Ask = Box<dyn Fn(Request) -> BoxStream<'static, Answer> + Send + Sync>;

struct Given(Ask);

#[async_trait]
impl Transport for Given {
    async fn ask(&self, request: &Request) -> Result<Answers, Refusal> {
        Ok((self.0)(request.clone()).map(Ok).boxed())
    }

    async fn connect(&self, request: &Request) -> Result<(Speech, Answers), Refusal> {
        let Request::Connect(Connect { purpose: Purpose::Exec { stdin: false, .. }, .. }) = request else {
            let because = "nobody sits at a keyboard here";
            return Err(Refusal::new(Reason::BadRequest, "nobody was connected with", because));
        };
        // A command without input listens to nobody.
        Ok((Speech::new(tokio::io::sink()), self.ask(request).await?))
    }

    fn learn(&self, _endpoints: &[String]) -> Option<String> {
        None
    }
}

/// Answers and talk, in the order in which they were printed.
#[derive(Default, Clone)]
struct Screen(Rc<RefCell<Vec<u8>>>);

impl Write for Screen {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a command line that asks the cluster, and hands it `input`. Returns what it prints.
pub async fn typed(line: &str, mut input: &[u8], ask: Ask, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> String {
    let Arguments { global, verb } = match args::read(line.split_whitespace()) {
        Ok(arguments) => arguments,
        Err(error) => return error.to_string(),
    };
    let screen = Screen::default();
    let (mut out, mut err) = (screen.clone(), screen.clone());
    let mut session = Session {
        client: Client::new(Arc::new(Given(ask)), random, global.request_timeout),
        named_namespace: global.namespace,
        default_namespace: "default".to_owned(),
        clock,
        console: Console { out: &mut out, err: &mut err },
    };
    let done = Box::pin(dispatch::client_command(&mut session, verb, &mut input)).await;
    let mut printed = String::from_utf8_lossy(&screen.0.borrow()).into_owned();
    if let Err(failure) = done {
        printed.push_str(&format!("{failure}\n"));
    }
    printed
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use quorate_node::clock::{SystemClock, SystemRandom};
    use quorate_proto::rpc::{ChangeKind, Table};
    use serde_json::json;

    use super::*;
    use crate::session::tests::objects;

    async fn prints(line: &str, input: &str) -> String {
        let ask: Ask = Box::new(|request: Request| {
            let answers = match request {
                Request::Apply { object, .. } => {
                    vec![Answer::Changed {
                        change: ChangeKind::Created,
                        object,
                        warnings: vec!["it is old".to_owned()],
                    }]
                }
                Request::List(_) => vec![Answer::Table(Table { columns: Vec::new(), rows: Vec::new() }), Answer::End],
                Request::Get { .. } => vec![objects(&[
                    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1", "namespace": "default"},
                    "spec": {"containers": [{"name": "app"}]}}),
                ])],
                Request::Connect(_) => vec![Answer::Data("Friday\n".into()), Answer::Exited(0)],
                request => vec![Answer::Refused(Refusal::new(Reason::NotFound, "nothing", format!("{request:?}")))],
            };
            let late = |answer: Answer| async move {
                tokio::task::yield_now().await;
                answer
            };
            stream::iter(answers).then(late).boxed()
        });
        typed(line, input.as_bytes(), ask, Arc::new(SystemClock::start()), Arc::new(SystemRandom)).await
    }

    #[tokio::test]
    async fn answers_talk_and_refusals_are_printed_as_for_a_person() {
        let map = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
        assert_eq!(prints("quorate apply -f -", map).await, "warning: stdin:1: it is old\nconfigmap/a created\n");
        assert_eq!(prints("quorate get pods", "").await, "No resources found in default namespace.\n");
        let refused = prints("quorate delete pod", "").await;
        assert!(refused.starts_with("error: nothing was deleted\n"), "{refused}");
        let alone = prints("quorate context list", "").await;
        assert!(alone.starts_with("error: nothing was done\n"), "{alone}");
        let unknown = prints("quorate conjure", "").await;
        assert!(unknown.contains("conjure"), "{unknown}");
    }

    #[test]
    fn a_command_is_run_in_a_pod_also_where_nobody_hears_signals() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(runtime.block_on(prints("quorate exec web-1 -- date", "")), "Friday\n");
        let attached = runtime.block_on(prints("quorate attach web-1", ""));
        assert!(attached.contains("nobody sits at a keyboard here"), "{attached}");
    }
}
