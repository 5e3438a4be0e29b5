//! Tests of request buffering, and of backends that answer during an upload.

use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::{Request, body::Frame, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};

use super::{DEADLINE, Fixture, backends::accept_request, header, listen, protocols::read_head, read_to_close, status};

const CHUNKED: &str = "Host: shop.test\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n";
const NO_CONTENT: &[u8] = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index % 251) as u8).collect()
}

/// Sends a whole chunked request, and returns the connection.
async fn upload(fixture: &Fixture, method: &str, body: &[u8]) -> TcpStream {
    let mut request = format!("{method} / HTTP/1.1\r\n{CHUNKED}").into_bytes();
    for chunk in body.chunks(5000) {
        request.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        request.extend_from_slice(chunk);
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"0\r\n\r\n");
    let mut client = fixture.connect().await;
    timeout(DEADLINE, client.write_all(&request)).await.unwrap().unwrap();
    client
}

/// Reads a request body as a WSGI program does.
async fn read_by_length(server: &mut TcpStream, head: &str) -> Vec<u8> {
    assert_eq!(header(head, "transfer-encoding"), None);
    let length: usize = header(head, "content-length").unwrap_or("0").parse().unwrap();
    let mut body = vec![0; length];
    timeout(DEADLINE, server.read_exact(&mut body)).await.unwrap().unwrap();
    body
}

#[tokio::test]
async fn chunked_upload_reaches_the_backend_with_a_length() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[]).await;
    for length in [0, 10, 3 << 20] {
        let body = content(length);
        let mut client = upload(&fixture, "POST", &body).await;
        let (mut server, head) = accept_request(&pod).await;
        assert!(read_by_length(&mut server, &head).await == body, "{length} bytes");
        server.write_all(NO_CONTENT).await.unwrap();
        assert_eq!(status(&read_to_close(&mut client).await), "204");
    }
}

#[tokio::test]
async fn upload_is_streamed_if_buffering_is_off() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[("proxy-request-buffering", "off")]).await;
    let mut client = fixture.connect().await;
    client.write_all(format!("POST / HTTP/1.1\r\n{CHUNKED}5\r\nfirst\r\n").as_bytes()).await.unwrap();
    let (mut server, head) = accept_request(&pod).await;
    assert_eq!(header(&head, "transfer-encoding"), Some("chunked"));
    let mut chunk = [0; 8];
    timeout(DEADLINE, server.read_exact(&mut chunk)).await.unwrap().unwrap();
    assert_eq!(&chunk, b"5\r\nfirst");
}

#[tokio::test]
async fn malformed_and_oversized_uploads_are_refused_by_the_proxy() {
    let mut fixture = Fixture::start().await;
    // The pod never responds, so each status comes from the proxy.
    let _pod = fixture.route_to_raw_pod(&[("proxy-body-size", "4")]).await;
    for (chunks, expected) in [("2\r\nab\r\nzz\r\n", "400"), ("3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n", "413")] {
        let response = fixture.send(&format!("POST / HTTP/1.1\r\n{CHUNKED}{chunks}")).await;
        assert_eq!(status(&response), expected, "{chunks:?}");
    }
}

#[tokio::test]
async fn spooled_put_is_sent_again_when_its_pod_is_lost() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[]).await;
    let body = content(200_000);
    let mut client = upload(&fixture, "PUT", &body).await;
    let _silent = accept_request(&pod).await;
    let (replica, address) = listen().await;
    fixture.add_endpoint("a", address.port());
    fixture.delete_raw_pod(&pod);
    let (mut server, head) = accept_request(&replica).await;
    assert!(read_by_length(&mut server, &head).await == body, "the second attempt has another body");
    server.write_all(NO_CONTENT).await.unwrap();
    assert_eq!(status(&read_to_close(&mut client).await), "204");
}

#[tokio::test]
async fn refusal_that_is_followed_by_a_reset_reaches_the_client() {
    let mut fixture = Fixture::start().await;
    let pod = fixture.route_to_raw_pod(&[]).await;
    let body = content(8 << 20);
    // Whether the proxy first notices the response or the reset varies.
    for _ in 0..5 {
        let mut client = upload(&fixture, "POST", &body).await;
        let (mut server, _) = accept_request(&pod).await;
        server.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 8\r\n\r\nno quota").await.unwrap();
        // Closing a socket with unread data resets the connection.
        drop(server);
        let response = read_to_close(&mut client).await;
        assert_eq!(status(&response), "403");
        assert!(response.ends_with("no quota"), "{response}");
    }
}

#[tokio::test]
async fn faults_of_a_streamed_upload_are_not_blamed_on_the_backend() {
    let mut fixture = Fixture::start().await;
    let _pod = fixture.route_to_raw_pod(&[("proxy-request-buffering", "off"), ("proxy-read-timeout", "2")]).await;
    for (chunks, expected) in [("2\r\nab\r\nzz\r\n", "400"), ("2\r\nab\r\n", "408"), ("2\r\nab\r\n0\r\n\r\n", "504")] {
        let mut client = fixture.connect().await;
        client.write_all(format!("POST / HTTP/1.1\r\n{CHUNKED}{chunks}").as_bytes()).await.unwrap();
        assert_eq!(status(&read_head(&mut client).await), expected, "{chunks:?}");
    }
}

#[tokio::test]
async fn refused_http2_upload_is_discarded_instead_of_reset() {
    let mut fixture = Fixture::start().await;
    let _pod = fixture.route_to_raw_pod(&[("proxy-body-size", "4")]).await;
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(fixture.connect().await));
    let (mut sender, connection) = handshake.await.unwrap();
    fixture.tasks.spawn(connection);
    let (chunks, mut receiver) = mpsc::channel::<Result<Frame<Bytes>, !>>(1);
    let body = StreamBody::new(stream::poll_fn(move |context| receiver.poll_recv(context)));
    let request = Request::post("http://shop.test/").body(body).unwrap();
    chunks.send(Ok(Frame::data(Bytes::from_static(b"too large")))).await.unwrap();
    let response = timeout(DEADLINE, sender.send_request(request)).await.unwrap().unwrap();
    assert_eq!(response.status(), 413);
    // This exceeds the stream's window and the client's buffer, so the proxy must read it.
    for _ in 0..32 {
        let chunk = Frame::data(Bytes::from(content(64 << 10)));
        assert!(timeout(DEADLINE, chunks.send(Ok(chunk))).await.unwrap().is_ok(), "the stream was reset");
    }
    // A client that never finishes is reset in the end, which makes hyper drop the body.
    timeout(DEADLINE, chunks.closed()).await.unwrap();
}
