//! Asks a container over gRPC how it is: `grpc.health.v1.Health/Check`, in the kubelet's words (`pkg/probe/grpc/grpc.go`).
//!
//! Both messages are a few bytes: the question holds the name of a service, the answer one number
//! (<https://github.com/grpc/grpc-proto/blob/master/grpc/health/v1/health.proto>).
//!
//! Invariant: no more of an answer is read than a health check can have.

use std::fmt::Display;

use bytes::Bytes;
use h2::client::SendRequest;
use hyper::{HeaderMap, Request, StatusCode, header};
use tokio::net::TcpStream;

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Bytes before a message: whether it is compressed, and its length.
const HEADER: usize = 5;
/// The most bytes of an answer, and of the words a server gives for a failure.
const MOST: usize = 1024;

/// How a call ended: its status, and the server's words for it.
type Ended = (u32, String);

/// Asks whether a service is served; an empty name asks about the whole server.
pub(super) async fn ask(stream: TcpStream, authority: &str, service: &str) -> Result<(), String> {
    let (requests, connection) = h2::client::handshake(stream).await.map_err(|error| failed(&error))?;
    let call = call(requests, authority, service);
    tokio::pin!(call, connection);
    let (ended, answer) = tokio::select! {
        answered = &mut call => answered,
        // The connection may end in the very moment it brought the answer.
        _ = &mut connection => call.await,
    }?;
    verdict(ended, &answer)
}

fn failed(error: &dyn Display) -> String {
    format!("error: health rpc probe failed: {error}")
}

async fn call(requests: SendRequest<Bytes>, authority: &str, service: &str) -> Result<(Ended, Vec<u8>), String> {
    let request = Request::post(format!("http://{authority}{METHOD}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, concat!("quorate-probe/", env!("CARGO_PKG_VERSION")))
        .body(())
        .map_err(|error| failed(&error))?;
    let mut requests = requests.ready().await.map_err(|error| failed(&error))?;
    let (response, mut question) = requests.send_request(request, false).map_err(|error| failed(&error))?;
    question.send_data(self::question(service), true).map_err(|error| failed(&error))?;
    let response = response.await.map_err(|error| failed(&error))?;
    if response.status() != StatusCode::OK {
        return Err(failed(&format!("the server answers with status {}", response.status())));
    }
    // A failure may come without a body.
    let early = ended(response.headers());
    let mut body = response.into_body();
    let mut answer = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.map_err(|error| failed(&error))?;
        if answer.len() + data.len() > MOST {
            return Err(failed(&format!("the answer has more than {MOST} bytes")));
        }
        body.flow_control().release_capacity(data.len()).map_err(|error| failed(&error))?;
        answer.extend_from_slice(&data);
    }
    let late = body.trailers().await.map_err(|error| failed(&error))?;
    let ended = late.as_ref().and_then(ended).or(early);
    Ok((ended.ok_or_else(|| failed(&"the answer has no status"))?, answer))
}

fn ended(headers: &HeaderMap) -> Option<Ended> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let words: String = text("grpc-message").unwrap_or_default().chars().take(MOST).collect();
    Some((text("grpc-status")?.parse().ok()?, words))
}

/// `HealthCheckRequest { string service = 1; }`, framed.
fn question(service: &str) -> Bytes {
    let mut message = Vec::with_capacity(service.len() + HEADER);
    if !service.is_empty() {
        message.push(0x0a); // field 1, a length and so many bytes
        let mut length = service.len();
        while length > 0x7f {
            message.push(0x80 | (length & 0x7f) as u8);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], &message].concat().into()
}

/// What an answer means: `HealthCheckResponse { ServingStatus status = 1; }`, framed.
fn verdict((status, words): Ended, answer: &[u8]) -> Result<(), String> {
    const UNIMPLEMENTED: u32 = 12;
    let serving = match (status, answer.get(HEADER..)) {
        (0, Some([] | [0x08, 0x00])) => "UNKNOWN",
        (0, Some([0x08, 0x01])) => return Ok(()),
        (0, Some([0x08, 0x02])) => "NOT_SERVING",
        (0, Some([0x08, 0x03])) => "SERVICE_UNKNOWN",
        (0, _) => return Err(failed(&"the answer cannot be read")),
        (UNIMPLEMENTED, _) => {
            let lacks = "this server does not implement the grpc health protocol (grpc.health.v1.Health)";
            return Err(format!("error: {lacks}: {words}"));
        }
        (code, _) => return Err(failed(&format!("the call ended with status {code}: {words}"))),
    };
    Err(format!("service unhealthy (responded with {serving:?})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_names_its_service() {
        assert_eq!(question("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(question("cart")[..], *b"\0\0\0\0\x06\x0a\x04cart");
        let long = question(&"a".repeat(300));
        assert_eq!((&long[..8], long.len()), (&b"\0\0\0\x01\x2f\x0a\xac\x02"[..], 308));
    }

    #[test]
    fn only_a_service_that_serves_is_well_and_the_others_say_why_not() {
        let of = |status, answer: &[u8]| verdict((status, "no such service".into()), answer);
        assert_eq!(of(0, b"\0\0\0\0\x02\x08\x01"), Ok(()));
        for (status, answer, why) in [
            (0, &b"\0\0\0\0\x02\x08\x02"[..], "service unhealthy (responded with \"NOT_SERVING\")"),
            (0, b"\0\0\0\0\0", "service unhealthy (responded with \"UNKNOWN\")"),
            (0, b"", "error: health rpc probe failed: the answer cannot be read"),
            (5, b"", "error: health rpc probe failed: the call ended with status 5: no such service"),
            (
                12,
                b"",
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): no such service",
            ),
        ] {
            assert_eq!(of(status, answer).unwrap_err(), why);
        }
    }
}
