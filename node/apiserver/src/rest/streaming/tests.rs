use std::sync::{Arc, Mutex};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_proto::{
    random::Random,
    rpc::{Request, streaming::Connect},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    sync::mpsc,
    task::JoinHandle,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::*;
use crate::rest::server::{Backend, serve, tests::Noon};

/// A node whose pods say back what they hear, until they have heard all: processes end with code 3 then. Nothing listens on port 81.
#[derive(Default)]
struct Echo {
    heard: Arc<Mutex<Vec<u8>>>,
}

impl Backend for Echo {
    fn handle(&self, _: &str, _: Request) -> BoxStream<'static, Answer> {
        stream::empty().boxed()
    }

    fn connect(
        &self,
        user: &str,
        connect: Connect,
        mut input: BoxStream<'static, Result<Input, Refusal>>,
        output: mpsc::Sender<Answer>,
    ) -> BoxFuture<'static, ()> {
        assert_eq!((user, connect.namespace.as_str(), connect.pod.as_str()), ("ada", "shop", "web"));
        let heard = Arc::clone(&self.heard);
        let carried = async move {
            let mut last = match &connect.purpose {
                Purpose::Port(_) => Answer::End,
                _ => Answer::Exited(3),
            };
            if connect.purpose == Purpose::Port(81) {
                input = stream::empty().boxed();
                last = Answer::Refused(Refusal::new(Reason::Unavailable, connect.undone(), "nothing listens there"));
            }
            while let Some(Ok(said)) = input.next().await {
                let answer = match said {
                    Input::Data(bytes) => {
                        heard.lock().unwrap().extend_from_slice(&bytes);
                        Answer::Data(bytes)
                    }
                    Input::Resize(size) => Answer::Stderr(format!("{}x{}", size.columns, size.rows).into()),
                    Input::End => break,
                };
                output.send(answer).await.unwrap();
            }
            output.send(last).await.unwrap();
        };
        carried.boxed()
    }
}

impl Random for Echo {
    fn fill(&self, buffer: &mut [u8]) {
        buffer.fill(0);
    }
}

/// Asks for a connection with a pod. Returns what is answered to that, the connection, and what serves it.
async fn ask(node: Echo, what: &str, headers: &str) -> (String, DuplexStream, JoinHandle<()>) {
    let (mut client, server) = duplex(64 << 10);
    let (random, shutdown) = (Arc::new(Echo::default()), CancellationToken::new());
    let served =
        TaskTracker::new().spawn(serve(server, "ada".into(), Arc::new(node), Arc::new(Noon), random, shutdown));
    let path = format!("/api/v1/namespaces/shop/pods/web/{what}");
    let request = format!("GET {path} HTTP/1.1\r\nhost: quorate\r\nconnection: Upgrade\r\n{headers}\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(client.read_u8().await.unwrap());
    }
    (String::from_utf8(answer).unwrap(), client, served)
}

const WEBSOCKET: &str = "upgrade: websocket\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\nsec-websocket-protocol: ";
const SPDY: &str = "upgrade: SPDY/3.1\r\nx-stream-protocol-version: ";

/// Sends a message over WebSocket as clients do, with a mask that changes nothing.
async fn send(client: &mut DuplexStream, message: &[u8]) {
    let length = u8::try_from(message.len()).unwrap();
    assert!(length < 126);
    client.write_all(&[&[0x82, 0x80 | length, 0, 0, 0, 0][..], message].concat()).await.unwrap();
}

/// The next frame over WebSocket: its first byte, and what it holds.
async fn receive(client: &mut DuplexStream) -> (u8, Vec<u8>) {
    let first = client.read_u8().await.unwrap();
    let length = match client.read_u8().await.unwrap() {
        126 => client.read_u16().await.unwrap().into(),
        short => usize::from(short),
    };
    let mut bytes = vec![0; length];
    client.read_exact(&mut bytes).await.unwrap();
    (first, bytes)
}

/// A frame that opens a stream over SPDY. The first one of a connection says how headers are packed: these are not.
fn open(stream: u8, kind: &str, port: &str) -> Vec<u8> {
    let mut headers = 3_u32.to_be_bytes().to_vec();
    for text in ["streamtype", kind, "port", port, "requestid", "7"] {
        headers.extend_from_slice(&(text.len() as u32).to_be_bytes());
        headers.extend_from_slice(text.as_bytes());
    }
    let size = headers.len() as u16;
    let packing: &[u8] = if stream == 1 { &[0x78, 1] } else { &[] };
    let packed = [packing, &[0], &size.to_le_bytes(), &(!size).to_le_bytes(), &headers].concat();
    let length = packed.len() as u32 + 10;
    [&[0x80, 3, 0, 1][..], &length.to_be_bytes(), &[0, 0, 0, stream], &[0; 6], &packed].concat()
}

/// Data on a stream over SPDY; the end if there is none.
fn data(stream: u8, bytes: &[u8]) -> Vec<u8> {
    let head = [0, 0, 0, stream, u8::from(bytes.is_empty()), 0, 0, u8::try_from(bytes.len()).unwrap()];
    [&head[..], bytes].concat()
}

/// What frames of SPDY say on which stream: `ok` is a reply, `reset` is what it says, `.` the end.
fn frames(mut bytes: &[u8]) -> Vec<(u8, String)> {
    let mut frames = Vec::new();
    while let Some((&[first, _, _, kind, flags, _, long, short], rest)) = bytes.split_first_chunk::<8>() {
        let (content, rest) = rest.split_at(u16::from_be_bytes([long, short]).into());
        bytes = rest;
        frames.push(match (first, kind) {
            (0x80, 2) => (content[3], "ok".to_owned()),
            (0x80, 3) => (content[3], "reset".to_owned()),
            (0, stream) if flags == 1 => (stream, ".".to_owned()),
            (0, stream) => (stream, str::from_utf8(content).unwrap().to_owned()),
            _ => panic!("a frame of kind {kind}"),
        });
    }
    frames
}

/// The next so many frames of SPDY.
async fn read(client: &mut DuplexStream, count: usize) -> Vec<(u8, String)> {
    let mut bytes = Vec::new();
    for _ in 0..count {
        let mut head = [0; 8];
        client.read_exact(&mut head).await.unwrap();
        let mut content = vec![0; u16::from_be_bytes([head[6], head[7]]).into()];
        client.read_exact(&mut content).await.unwrap();
        bytes.extend([&head[..], &content].concat());
    }
    frames(&bytes)
}

fn exit_code(status: &str) -> Value {
    serde_json::from_str::<Value>(status).unwrap()["details"]["causes"][0].clone()
}

#[tokio::test]
async fn kubectl_exec_speaks_with_a_process_over_websocket_and_ends_with_its_code() {
    let what = "exec?command=sh&command=-i&container=a&stdin=true&stdout=true&tty=true";
    let (answer, mut client, served) = ask(Echo::default(), what, &format!("{WEBSOCKET}v5.channel.k8s.io")).await;
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    assert!(answer.contains("sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{answer}");
    assert!(answer.contains("sec-websocket-protocol: v5.channel.k8s.io\r\n"), "{answer}");

    send(&mut client, b"\0ls\n").await;
    assert_eq!(receive(&mut client).await, (0x82, b"\x01ls\n".to_vec()));
    send(&mut client, b"\x04{\"Width\":80,\"Height\":24}\n").await;
    assert_eq!(receive(&mut client).await, (0x82, b"\x0280x24".to_vec()));
    send(&mut client, &[255, 0]).await;
    let (_, status) = receive(&mut client).await;
    assert_eq!(exit_code(str::from_utf8(&status[1..]).unwrap()), json!({"reason": "ExitCode", "message": "3"}));
    assert_eq!(receive(&mut client).await, (0x88, vec![3, 232]), "goodbye");
    drop(client);
    served.await.unwrap();
}

#[tokio::test]
async fn what_a_client_said_before_it_went_still_reaches_the_process() {
    let node = Echo::default();
    let heard = Arc::clone(&node.heard);
    let offered = format!("{WEBSOCKET}v6.channel.k8s.io,v4.channel.k8s.io");
    let (answer, mut client, served) = ask(node, "attach?stdin=true", &offered).await;
    assert!(answer.contains("sec-websocket-protocol: v4.channel.k8s.io\r\n"), "{answer}");
    send(&mut client, b"\0the last of an archive").await;
    drop(client);
    served.await.unwrap();
    assert_eq!(*heard.lock().unwrap(), b"the last of an archive");
}

#[tokio::test]
async fn kubectl_exec_that_knows_no_websocket_opens_a_stream_for_each_channel() {
    let offered = format!("{SPDY}v4.channel.k8s.io\r\nx-stream-protocol-version: v3.channel.k8s.io");
    let what = "exec?command=cat&stdin=true&stdout=true&stderr=true";
    let (answer, mut client, _) = ask(Echo::default(), what, &offered).await;
    assert!(answer.contains("x-stream-protocol-version: v4.channel.k8s.io\r\n"), "{answer}");
    for (stream, kind) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "stderr")] {
        client.write_all(&open(stream, kind, "")).await.unwrap();
        assert_eq!(read(&mut client, 1).await, [(stream, "ok".to_owned())]);
    }
    client.write_all(&[data(3, b"hello"), data(3, b"")].concat()).await.unwrap();
    assert_eq!(read(&mut client, 1).await, [(5, "hello".to_owned())]);
    let status = read(&mut client, 1).await;
    assert_eq!((status[0].0, &exit_code(&status[0].1)["message"]), (1, &json!("3")));
    assert_eq!(read(&mut client, 4).await, [3, 5, 7, 1].map(|stream| (stream, ".".to_owned())));
}

#[tokio::test]
async fn kubectl_port_forward_has_a_connection_for_each_that_it_gets_and_they_fail_alone() {
    let offered = format!("{WEBSOCKET}SPDY/3.1+portforward.k8s.io");
    let (_, mut client, _) = ask(Echo::default(), "portforward", &offered).await;
    let mut told = Vec::new();
    let mut said = async |message: &[u8], count: usize| {
        send(&mut client, message).await;
        while told.len() < count {
            told.extend(frames(&receive(&mut client).await.1));
        }
        std::mem::take(&mut told)
    };
    let reply = |stream: u8| (stream, "ok".to_owned());
    assert_eq!(said(&open(1, "error", "80"), 1).await, [reply(1)]);
    assert_eq!(said(&open(3, "data", "80"), 1).await, [reply(3)]);
    assert_eq!(said(&open(5, "error", "81"), 1).await, [reply(5)]);
    let refused = said(&open(7, "data", "81"), 4).await;
    assert_eq!((&refused[0], refused[1].0), (&reply(7), 5));
    assert!(refused[1].1.contains("port 81 of pod/web was not connected: nothing listens there"), "{refused:?}");
    assert_eq!(refused[2..], [(5, ".".to_owned()), (7, "reset".to_owned())]);

    assert_eq!(said(&data(3, b"GET /"), 1).await, [(3, "GET /".to_owned())], "the other one goes on");
    assert_eq!(said(&data(3, b""), 2).await, [1, 3].map(|stream| (stream, ".".to_owned())));
}

#[tokio::test]
async fn libraries_have_two_channels_for_each_port_that_they_name() {
    let offered = format!("{WEBSOCKET}v5.channel.k8s.io,v4.channel.k8s.io");
    let (answer, mut client, _) = ask(Echo::default(), "portforward?ports=80,81", &offered).await;
    assert!(answer.contains("sec-websocket-protocol: v4.channel.k8s.io\r\n"), "{answer}");
    for channel in 0..4_u8 {
        assert_eq!(receive(&mut client).await.1, [channel, 80 + channel / 2, 0]);
    }
    let refused = receive(&mut client).await.1;
    assert_eq!(refused[0], 3);
    assert!(str::from_utf8(&refused[1..]).unwrap().contains("nothing listens there"));
    send(&mut client, b"\0GET /").await;
    assert_eq!(receive(&mut client).await.1, b"\0GET /");
}

#[tokio::test]
async fn a_client_that_speaks_on_what_it_did_not_open_is_told_so_and_ended() {
    let (_, mut client, served) = ask(Echo::default(), "attach", &format!("{WEBSOCKET}v5.channel.k8s.io")).await;
    send(&mut client, b"\x09what?").await;
    let status: Value = serde_json::from_slice(&receive(&mut client).await.1[1..]).unwrap();
    assert!(status["message"].as_str().unwrap().contains("the client spoke on channel 9"), "{status}");
    assert_eq!(receive(&mut client).await.0, 0x88);
    drop(client);
    served.await.unwrap();
}

#[tokio::test]
async fn what_cannot_be_agreed_on_is_refused_while_it_is_still_http() {
    for (what, headers, expected) in [
        ("exec?command=ls", "accept: */*".to_owned(), "neither was asked for"),
        ("exec", format!("{SPDY}v4.channel.k8s.io"), "it names no `command`"),
        ("exec?command=ls", format!("{SPDY}v2.channel.k8s.io"), "`v2.channel.k8s.io`, which is not known"),
        ("portforward?ports=http", format!("{WEBSOCKET}v4.channel.k8s.io"), "numbers from 1 to 65535"),
    ] {
        let (answer, mut client, _) = ask(Echo::default(), what, &headers).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
        let mut status = String::new();
        while !status.contains(expected) {
            let mut bytes = [0; 4096];
            let read = client.read(&mut bytes).await.unwrap();
            assert_ne!(read, 0, "{status}");
            status.push_str(str::from_utf8(&bytes[..read]).unwrap());
        }
    }
}
