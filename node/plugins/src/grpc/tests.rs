//! Tests of the client and the server on real sockets, with each other and with raw HTTP/2 peers.

use std::{
    fs,
    future::pending,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Response};
use quorate_http::grpc::framing;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    Client, Code, Reply, Service, Status, bind, decode, encode,
    fuzz::{PREFACE, http2_frame},
    message::MAX_MESSAGE_BYTES,
    reply, serve, status,
};

const WAIT: Duration = Duration::from_secs(30);

/// Its messages are strings, which `prost` encodes as `google.protobuf.StringValue`.
#[derive(Default)]
struct Echo {
    /// Cancelled when a call of `Hang` starts, and when it is dropped.
    hanging: CancellationToken,
    dropped: CancellationToken,
}

#[async_trait]
impl Service for Echo {
    async fn call(&self, method: &str, request: Bytes) -> Result<Reply, Status> {
        let text: String = decode(request)?;
        let message = stream::iter([Ok(encode(&text))]);
        match method {
            "/t/Echo" => Ok(reply(&text)),
            "/t/FailLate" => Ok(message.chain(stream::iter([Err(Status::new(Code::Aborted, text))])).boxed()),
            "/t/Watch" => Ok(message.chain(stream::pending()).boxed()),
            "/t/Hang" => {
                let _guard = self.dropped.clone().drop_guard();
                self.hanging.cancel();
                pending().await
            }
            _ => Err(Status::new(Code::Unimplemented, text)),
        }
    }
}

struct Server {
    socket: PathBuf,
    service: Arc<Echo>,
    task: JoinSet<!>,
}

impl Server {
    fn start(directory: &Path) -> Self {
        let socket = directory.join("test.sock");
        let service = Arc::new(Echo::default());
        let mut task = JoinSet::new();
        task.spawn(serve(bind(&socket).unwrap(), Arc::clone(&service) as _));
        Self { socket, service, task }
    }
}

async fn call(socket: &Path, method: &str, text: &str) -> Result<String, Status> {
    Client::new(socket).call(method, &text.to_owned(), WAIT).await
}

#[tokio::test]
async fn unary_calls_return_their_message_or_status() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("long".repeat(40));
    fs::create_dir(&directory).unwrap();
    let server = Server::start(&directory);
    for text in [String::new(), "a".repeat(1 << 20)] {
        assert!(call(&server.socket, "/t/Echo", &text).await.unwrap() == text);
    }
    let text = "100% café\n";
    assert_eq!(call(&server.socket, "/t/Other", text).await, Err(Status::new(Code::Unimplemented, text)));
    assert_eq!(call(&server.socket, "/t/FailLate", text).await, Err(Status::new(Code::Aborted, text)));
    let too_large = call(&server.socket, "/t/Echo", &"a".repeat(MAX_MESSAGE_BYTES)).await;
    assert_eq!(too_large.unwrap_err().code, Code::ResourceExhausted);
    assert_eq!(call(&directory.join("missing"), "/t/Echo", "").await.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn streams_end_with_their_status_or_with_the_server() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path());
    let client = Client::new(&server.socket);
    let text = "a".to_owned();
    let ended = client.stream::<_, String>("/t/Echo", &text, WAIT).await.unwrap();
    assert_eq!(ended.collect::<Vec<_>>().await, [Ok(text.clone())]);
    let failed = client.stream::<_, String>("/t/FailLate", &text, WAIT).await.unwrap();
    assert_eq!(failed.collect::<Vec<_>>().await, [Ok(text.clone()), Err(Status::new(Code::Aborted, "a"))]);

    let mut watch = client.stream::<_, String>("/t/Watch", &text, WAIT).await.unwrap();
    assert_eq!(watch.next().await, Some(Ok(text)));
    server.task.shutdown().await;
    assert_eq!(timeout(WAIT, watch.next()).await.unwrap().unwrap().unwrap_err().code, Code::Unavailable);
    assert_eq!(watch.next().await, None);
}

#[tokio::test]
async fn hanging_call_delays_no_other_and_ends_with_its_client() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    let client = Client::new(&server.socket);
    let hanging = client.stream::<_, String>("/t/Hang", &(), WAIT).await.unwrap();
    let mut reader = JoinSet::new();
    reader.spawn(hanging.count());
    timeout(WAIT, server.service.hanging.cancelled()).await.unwrap();
    assert_eq!(call(&server.socket, "/t/Echo", "a").await.unwrap(), "a");
    reader.shutdown().await;
    timeout(WAIT, server.service.dropped.cancelled()).await.unwrap();

    let late = client.call::<_, String>("/t/Hang", &(), Duration::from_millis(20)).await;
    assert_eq!(late.unwrap_err().code, Code::DeadlineExceeded);
}

#[tokio::test]
async fn only_a_stale_socket_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("test.sock");
    let listener = bind(&socket).unwrap();
    assert_eq!(bind(&socket).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    drop(listener);
    bind(&socket).unwrap();

    let file = directory.path().join("file");
    fs::write(&file, "kept").unwrap();
    assert_eq!(bind(&file).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    assert_eq!(fs::read_to_string(&file).unwrap(), "kept");
}

/// Returns the payload of the next `DATA` frame.
async fn read_data(connection: &mut UnixStream) -> Vec<u8> {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        connection.read_exact(&mut payload).await.unwrap();
        match head[3] {
            0 => return payload,
            3 | 7 => panic!("the server reset the stream or the connection: {payload:?}"),
            _ => {}
        }
    }
}

#[tokio::test]
async fn socket_path_is_accepted_as_the_authority() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path());
    let message = framing::frame(&encode(&"a".to_owned())).unwrap();
    // A plain path, "/a" in Huffman code, a percent-encoded path, and nothing.
    let authorities: [&[u8]; 4] = [b"\x0b/run/k.sock", b"\x82\x60\x7f", b"\x0crun%2Fk.sock", b"\x00"];
    for authority in authorities {
        let mut connection = UnixStream::connect(&server.socket).await.unwrap();
        connection.write_all(&[PREFACE, &http2_frame(4, 0, 0, b"")].concat()).await.unwrap();
        let literal = [&b"\x83\x86\x44\x07/t/Echo\x41"[..], authority].concat();
        // The second request takes the path and the authority from the HPACK table.
        for (id, block) in [(1, &literal[..]), (3, &b"\x83\x86\xbf\xbe"[..])] {
            let request = [http2_frame(1, 0x04, id, block), http2_frame(0, 0x01, id, &message)];
            connection.write_all(&request.concat()).await.unwrap();
            assert_eq!(timeout(WAIT, read_data(&mut connection)).await.unwrap(), message);
        }
    }
}

/// Answers one call with `head`, `body` and `trailers`, and returns what the client makes of it.
async fn answer(head: Response<()>, body: &'static [u8], trailers: Option<HeaderMap>) -> Result<String, Code> {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("test.sock");
    let listener = bind(&socket).unwrap();
    let server = async {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let (request, mut respond) = connection.accept().await.unwrap().unwrap();
        assert_eq!(request.uri().to_string(), "http://localhost/t/Echo");
        assert_eq!(request.headers()["grpc-timeout"], "30000000u");
        assert_eq!(request.headers()["te"], "trailers");
        let mut sender = respond.send_response(head, body.is_empty()).unwrap();
        if !body.is_empty() {
            sender.send_data(Bytes::from_static(body), trailers.is_none()).unwrap();
        }
        if let Some(trailers) = trailers {
            sender.send_trailers(trailers).unwrap();
        }
        // This writes the response, and returns when the client has disconnected.
        drop(connection.accept().await);
    };
    let (result, ()) = tokio::join!(call(&socket, "/t/Echo", ""), Box::pin(server));
    result.map_err(|status| status.code)
}

#[tokio::test]
async fn incomplete_response_is_never_a_success() {
    let http = |status: u16| Response::builder().status(status).body(()).unwrap();
    let success = || Some(status::to_headers(None));
    let message = b"\0\0\0\0\x03\x0a\x01a";
    assert_eq!(answer(http(200), message, success()).await, Ok("a".to_owned()));
    assert_eq!(answer(http(200), message, None).await, Err(Code::Unavailable));
    assert_eq!(answer(http(200), &message[..7], success()).await, Err(Code::Unavailable));
    assert_eq!(answer(http(200), b"\0\0\0\0\0\0\0\0\0\0", success()).await, Err(Code::Internal));
    assert_eq!(answer(http(200), b"\0\0\0\0\x01\x0a", success()).await, Err(Code::Internal));
    assert_eq!(answer(http(404), b"", None).await, Err(Code::Unimplemented));
    let trailers_only = Response::builder().header("grpc-status", "0").body(()).unwrap();
    assert_eq!(answer(trailers_only, b"", None).await, Err(Code::Internal));
}
