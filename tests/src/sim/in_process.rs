//! In-process command execution, for scenario tests of simulated clusters.
//!
//! The caller supplies the request handler, the clock and the random source. The captured output is
//! what a user would see for the same command.

use std::{
    cell::RefCell,
    io::{self, Write},
    rc::Rc,
    sync::Arc,
};

use quorate_args::Arguments;
use quorate_client::{
    client::Client,
    in_process::{InProcessTransport, RequestHandler},
    output::{Console, Escaping},
    session::Session,
};
use quorate_proto::{clock::Clock, random::Random};

/// Captures stdout and stderr in the order of writing.
#[derive(Default, Clone)]
struct CapturedOutput(Rc<RefCell<Vec<u8>>>);

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a command line that contacts the cluster, with `input` as its stdin. Returns its output.
pub(super) async fn run_in_process(
    line: &str,
    mut input: &[u8],
    handler: RequestHandler,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
) -> String {
    let Arguments { global, verb } = match quorate_args::parse(line.split_whitespace()) {
        Ok(arguments) => arguments,
        Err(error) => return error.to_string(),
    };
    let captured = CapturedOutput::default();
    let (mut out, mut err) = (captured.clone(), captured.clone());
    let mut session = Session {
        client: Client::new(Arc::new(InProcessTransport(handler)), random, global.request_timeout),
        named_namespace: global.namespace,
        default_namespace: "default".to_owned(),
        clock,
        console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
    };
    let done = Box::pin(quorate_remote::client_command(&mut session, verb, &mut input)).await;
    let mut printed = String::from_utf8_lossy(&captured.0.borrow()).into_owned();
    if let Err(failure) = done {
        printed.push_str(&format!("{failure}\n"));
    }
    printed
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};
    use quorate_client::testing::objects;
    use quorate_host::clock::{SystemClock, SystemRandom};
    use quorate_proto::{
        error::{ApiError, Reason},
        rpc::{
            ChangeKind, Request, Response, Table,
            write::{WriteOperation, WriteRequest},
        },
    };
    use serde_json::json;

    use super::*;

    async fn run_command(line: &str, input: &str) -> String {
        let handler: RequestHandler = Box::new(|request: Request| {
            let responses = match request {
                Request::Write(WriteRequest { operation: WriteOperation::Apply(object), .. }) => {
                    vec![Response::Changed {
                        change: ChangeKind::Created,
                        object,
                        warnings: vec!["it is old".to_owned()],
                    }]
                }
                Request::List(_) => {
                    vec![Response::Table(Table { columns: Vec::new(), rows: Vec::new() }), Response::End]
                }
                Request::Get { .. } => vec![objects(&[
                    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1", "namespace": "default"},
                    "spec": {"containers": [{"name": "app"}]}}),
                ])],
                Request::Connect(_) => vec![Response::Data("Friday\n".into()), Response::Exited(0)],
                request => vec![Response::Error(ApiError::new(Reason::NotFound, "nothing", format!("{request:?}")))],
            };
            let late = |response: Response| async move {
                tokio::task::yield_now().await;
                response
            };
            stream::iter(responses).then(late).boxed()
        });
        run_in_process(line, input.as_bytes(), handler, Arc::new(SystemClock::start()), Arc::new(SystemRandom)).await
    }

    #[tokio::test]
    async fn captures_stdout_stderr_and_errors_in_order() {
        let map = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n";
        assert_eq!(run_command("quorate apply -f -", map).await, "warning: stdin:1: it is old\nconfigmap/a created\n");
        assert_eq!(run_command("quorate get pods", "").await, "No resources found in default namespace.\n");
        let rejected = run_command("quorate delete pod", "").await;
        assert!(rejected.starts_with("error: failed to delete pods\n"), "{rejected}");
        let unsupported = run_command("quorate context list", "").await;
        assert!(unsupported.starts_with("error: failed to run the command\n"), "{unsupported}");
        let unknown = run_command("quorate conjure", "").await;
        assert!(unknown.contains("conjure"), "{unknown}");
    }

    #[test]
    fn exec_works_without_a_signal_driver() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        assert_eq!(runtime.block_on(run_command("quorate exec web-1 -- date", "")), "Friday\n");
        let attached = runtime.block_on(run_command("quorate attach web-1", ""));
        assert!(attached.contains("interactive connections are not supported in process"), "{attached}");
    }
}
