use std::{sync::Arc, time::Duration};

use quorate_proto::{clock::Clock, rpc::streaming::TerminalSize};
use serde_json::json;

use super::*;
use crate::{
    runtime::{
        docker::tests::Engine,
        simulated::{self, Behaviour, Simulated},
    },
    testing::{Running, Store, TestClock},
};

/// A caller: what it says, and what it hears.
struct Caller {
    says: Option<mpsc::Sender<Result<Input, Refusal>>>,
    hears: mpsc::Receiver<Answer>,
}

impl Caller {
    async fn say(&self, input: Input) {
        self.says.as_ref().unwrap().send(Ok(input)).await.unwrap();
    }

    async fn hear(&mut self) -> Answer {
        let heard = tokio::time::timeout(Duration::from_secs(60), self.hears.recv()).await;
        heard.unwrap().unwrap()
    }
}

fn connect(agent: &Agent, pod: &str, purpose: Purpose) -> (Caller, impl Future<Output = Result<(), Refusal>> + use<>) {
    let container = (!matches!(purpose, Purpose::Port(_))).then(|| "web".to_owned());
    let connect =
        Connect { namespace: "shop".into(), pod: pod.into(), container, purpose, asked_by: Some("ada".into()) };
    let ((says, said), (output, hears)) = (mpsc::channel(1), mpsc::channel(1));
    let (agent, said) = (agent.clone(), stream::unfold(said, |mut said| async { Some((said.recv().await?, said)) }));
    let carried = async move { agent.connect(&connect, said.boxed(), &output).await };
    (Caller { says: Some(says), hears }, carried)
}

fn sim() -> (Arc<Simulated>, Arc<Store>, Running) {
    let clock = Arc::new(TestClock::new());
    let config =
        simulated::Config { node: "n1".into(), pod_range: "10.214.1.0/24".parse().unwrap(), cpus: 4, memory: 8 << 30 };
    let runtime = Arc::new(Simulated::new(config, Arc::<TestClock>::clone(&clock) as Arc<dyn Clock>));
    let store = Store::new();
    let running = Running::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    (runtime, store, running)
}

fn exec(stdin: bool) -> Purpose {
    Purpose::Exec { command: vec!["cat".into()], stdin, tty: false }
}

#[tokio::test(start_paused = true)]
async fn a_caller_and_a_command_speak_with_each_other_until_it_has_ended() {
    let (runtime, store, running) = sim();
    runtime.behave("web:1", Behaviour { commands: 7, ..Behaviour::default() });
    store.pod("web", json!({"containers": [{"name": "web", "image": "web:1"}]}));
    store.until_ready("web").await;
    let (mut caller, carried) = connect(&running.agent, "web", exec(true));
    let speaks = async {
        assert!(matches!(caller.hear().await, Answer::Stderr(notice) if notice.starts_with(b"this pod is simulated")));
        caller.say(Input::Resize(TerminalSize { columns: 80, rows: 24 })).await;
        caller.say(Input::Data("one".into())).await;
        assert_eq!(caller.hear().await, Answer::Data("one".into()));
        caller.say(Input::End).await;
        assert_eq!(caller.hear().await, Answer::Exited(7));
    };
    let (carried, ()) = tokio::join!(carried, speaks);
    assert_eq!(carried, Ok(()));
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_goes_away_ends_its_connection_and_one_that_hears_nothing_holds_up_nobody() {
    let (_, store, running) = sim();
    store.pod("web", json!({"containers": [{"name": "web", "image": "web:1"}]}));
    store.until_ready("web").await;
    let (mut caller, carried) = connect(&running.agent, "web", exec(true));
    let says = async {
        caller.hear().await;
        // Nothing is heard of what comes back; so at some time no more is taken.
        let piece = Bytes::from(vec![0; MAX_DATA]);
        let says = caller.says.take().unwrap();
        let mut taken = 0;
        while tokio::time::timeout(Duration::from_secs(1), says.send(Ok(Input::Data(piece.clone())))).await.is_ok() {
            taken += 1;
        }
        assert!((1..10).contains(&taken), "{taken} pieces are held");
        drop((says, caller));
    };
    let (carried, ()) = tokio::join!(carried, says);
    assert_eq!(carried, Err(gone()));

    let (caller, carried) = connect(&running.agent, "web", Purpose::Attach { stdin: false });
    let (carried, ()) = tokio::join!(carried, async {
        tokio::time::sleep(Duration::from_secs(3600)).await;
        drop(caller);
    });
    assert_eq!(carried, Err(gone()), "it was there for an hour, and then not");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_connected_says_why() {
    let (runtime, store, running) = sim();
    runtime.behave("ends:1", Behaviour { exits: Some((Duration::from_secs(1), 0)), ..Behaviour::default() });
    store.pod("web", json!({"containers": [{"name": "web", "image": "web:1"}]}));
    store.pod("done", json!({"restartPolicy": "Never", "containers": [{"name": "web", "image": "ends:1"}]}));
    store.until_ready("web").await;
    store
        .until("it has ended", |store| store.status("done").is_some_and(|status| status["phase"] == "Succeeded"))
        .await;
    let mut said = Vec::new();
    for (pod, purpose) in [
        ("done", exec(false)),
        ("gone", exec(false)),
        ("web", Purpose::Read { path: "/etc".into() }),
        ("web", Purpose::Write { path: "/etc".into() }),
        ("web", Purpose::Port(80)),
    ] {
        let (caller, carried) = connect(&running.agent, pod, purpose);
        // As an engine, the runtime may hear all that is to be copied before it refuses that.
        caller.say(Input::End).await;
        said.push(carried.await.unwrap_err().to_string());
    }
    assert_eq!(
        said.join("\n"),
        "error: no command was run in pod/done\n  because: container `web` does not run\n  hint: `quorate describe pod done` says how it is
error: no command was run in pod/gone\n  because: pod gone is not on node n1
error: /etc was not copied from pod/web\n  because: the pod is simulated, and has nothing at /etc
error: nothing was copied to /etc in pod/web\n  because: the pod is simulated, and has nothing at /etc
error: port 80 of pod/web was not connected\n  because: the pod is simulated, and does not listen there"
    );
    running.stop().await;
}

#[tokio::test]
async fn a_port_is_carried_until_both_sides_have_said_all() {
    let engine = Engine::start().await;
    let store = Store::new();
    let running = Running::start(engine.runtime.clone(), &store, Arc::new(TestClock::new()));
    // It answers only what it has heard to its end.
    let script = "busybox nc -ll -p 7000 -e busybox sha256sum";
    let container = json!({"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", script]});
    store.pod("carried", json!({"terminationGracePeriodSeconds": 0, "containers": [container]}));
    store.until_ready("carried").await;
    let answered = async || {
        let (mut caller, carried) = connect(&running.agent, "carried", Purpose::Port(7000));
        let speaks = async {
            for _ in 0..100 {
                caller.say(Input::Data(Bytes::from(vec![b'a'; MAX_DATA]))).await;
            }
            caller.say(Input::End).await;
            let mut heard = Vec::new();
            loop {
                match caller.hear().await {
                    Answer::Data(bytes) => heard.extend_from_slice(&bytes),
                    Answer::End => return String::from_utf8(heard).unwrap(),
                    answer => panic!("{answer:?}"),
                }
            }
        };
        tokio::select! {
            heard = speaks => Ok(heard),
            Err(refused) = carried => Err(refused),
        }
    };
    // It may be running, and not listening yet.
    let mut heard = answered().await;
    while heard.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
        heard = answered().await;
    }
    assert!(heard.as_ref().unwrap().ends_with("  -\n"), "{heard:?}");

    let (_caller, carried) = connect(&running.agent, "carried", Purpose::Port(7001));
    let refused = carried.await.unwrap_err();
    assert!(refused.because.contains(":7001: Connection refused"), "{refused}");
    running.stop().await;
}

#[tokio::test]
async fn a_port_is_reached_also_if_its_pod_listens_to_nobody_but_itself() {
    let engine = Engine::start().await;
    let store = Store::new();
    let running = Running::start(engine.runtime.clone(), &store, Arc::new(TestClock::new()));
    let script = "exec busybox httpd -f -p 127.0.0.1:7000 -h /";
    let asks = ["/bin/busybox", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7000/etc/hosts"];
    let probe = json!({"exec": {"command": asks}, "periodSeconds": 1, "timeoutSeconds": 10});
    let container =
        json!({"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", script], "readinessProbe": probe});
    store.pod("debugged", json!({"terminationGracePeriodSeconds": 0, "containers": [container]}));
    store.until_ready("debugged").await;
    let (mut caller, carried) = connect(&running.agent, "debugged", Purpose::Port(7000));
    let speaks = async {
        caller.say(Input::Data("GET /etc/hosts HTTP/1.0\r\n\r\n".into())).await;
        caller.hear().await
    };
    let heard = tokio::select! {
        heard = speaks => heard,
        ended = carried => panic!("{ended:?}"),
    };
    assert!(matches!(&heard, Answer::Data(said) if said.starts_with(b"HTTP/1.")), "{heard:?}");
    running.stop().await;
}
