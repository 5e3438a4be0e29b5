//! gRPC probe (`grpc.health.v1.Health/Check`), with the kubelet's messages
//! (`pkg/probe/grpc/grpc.go`).
//!
//! Both messages are a few bytes: the request holds a service name and the response one number
//! (<https://github.com/grpc/grpc-proto/blob/master/grpc/health/v1/health.proto>).
//!
//! Invariant: at most `MAX_RESPONSE_BYTES` of a response are read.

use std::fmt::Display;

use bytes::Bytes;
use h2::client::SendRequest;
use hyper::{HeaderMap, Request, StatusCode, header};
use quorate_proto::codec::protobuf;
use tokio::net::TcpStream;

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// Length of the message prefix: the compression flag and the message length.
const HEADER: usize = 5;
/// Maximum size of a response, and of a server's error message.
const MAX_RESPONSE_BYTES: usize = 1024;

/// The `grpc-status` and `grpc-message` of a call.
type CallStatus = (u32, String);

/// Checks that a service is serving. An empty name checks the whole server.
pub(super) async fn check_health(stream: TcpStream, authority: &str, service: &str) -> Result<(), String> {
    let (requests, connection) = h2::client::handshake(stream).await.map_err(|error| failed(&error))?;
    let call = call(requests, authority, service);
    tokio::pin!(call, connection);
    let (outcome, payload) = tokio::select! {
        result = &mut call => result,
        // The connection may close at the same time as it delivers the response.
        _ = &mut connection => call.await,
    }?;
    evaluate(outcome, &payload)
}

fn failed(error: &dyn Display) -> String {
    format!("error: health rpc probe failed: {error}")
}

async fn call(requests: SendRequest<Bytes>, authority: &str, service: &str) -> Result<(CallStatus, Vec<u8>), String> {
    let request = Request::post(format!("http://{authority}{METHOD}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, concat!("quorate-probe/", env!("CARGO_PKG_VERSION")))
        .body(())
        .map_err(|error| failed(&error))?;
    let mut requests = requests.ready().await.map_err(|error| failed(&error))?;
    let (response, mut request_body) = requests.send_request(request, false).map_err(|error| failed(&error))?;
    request_body.send_data(self::encode_request(service), true).map_err(|error| failed(&error))?;
    let response = response.await.map_err(|error| failed(&error))?;
    if response.status() != StatusCode::OK {
        return Err(failed(&format!("unexpected HTTP status {}", response.status())));
    }
    // A failure may arrive as a trailers-only response.
    let early = parse_status(response.headers());
    let mut body = response.into_body();
    let mut payload = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.map_err(|error| failed(&error))?;
        if payload.len() + data.len() > MAX_RESPONSE_BYTES {
            return Err(failed(&format!("response exceeds {MAX_RESPONSE_BYTES} bytes")));
        }
        body.flow_control().release_capacity(data.len()).map_err(|error| failed(&error))?;
        payload.extend_from_slice(&data);
    }
    let late = body.trailers().await.map_err(|error| failed(&error))?;
    let outcome = late.as_ref().and_then(parse_status).or(early);
    Ok((outcome.ok_or_else(|| failed(&"response has no grpc-status"))?, payload))
}

fn parse_status(headers: &HeaderMap) -> Option<CallStatus> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let detail: String = text("grpc-message").unwrap_or_default().chars().take(MAX_RESPONSE_BYTES).collect();
    Some((text("grpc-status")?.parse().ok()?, detail))
}

/// `HealthCheckRequest { string service = 1; }`, framed.
fn encode_request(service: &str) -> Bytes {
    let mut message = Vec::with_capacity(service.len() + HEADER);
    if !service.is_empty() {
        protobuf::put_bytes(&mut message, 1, service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], &message].concat().into()
}

/// Evaluates a framed `HealthCheckResponse { ServingStatus status = 1; }`.
fn evaluate((status, detail): CallStatus, payload: &[u8]) -> Result<(), String> {
    const UNIMPLEMENTED: u32 = 12;
    let serving = match (status, payload.get(HEADER..)) {
        (0, Some([] | [0x08, 0x00])) => "UNKNOWN",
        (0, Some([0x08, 0x01])) => return Ok(()),
        (0, Some([0x08, 0x02])) => "NOT_SERVING",
        (0, Some([0x08, 0x03])) => "SERVICE_UNKNOWN",
        (0, _) => return Err(failed(&"failed to decode response")),
        (UNIMPLEMENTED, _) => {
            let lacks = "this server does not implement the grpc health protocol (grpc.health.v1.Health)";
            return Err(format!("error: {lacks}: {detail}"));
        }
        (code, _) => return Err(failed(&format!("the call ended with status {code}: {detail}"))),
    };
    Err(format!("service unhealthy (responded with {serving:?})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encodes_service_name() {
        assert_eq!(encode_request("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(encode_request("cart")[..], *b"\0\0\0\0\x06\x0a\x04cart");
        let long = encode_request(&"a".repeat(300));
        assert_eq!((&long[..8], long.len()), (&b"\0\0\0\x01\x2f\x0a\xac\x02"[..], 308));
    }

    #[test]
    fn only_serving_status_passes() {
        let of = |status, payload: &[u8]| evaluate((status, "no such service".into()), payload);
        assert_eq!(of(0, b"\0\0\0\0\x02\x08\x01"), Ok(()));
        for (status, payload, why) in [
            (0, &b"\0\0\0\0\x02\x08\x02"[..], "service unhealthy (responded with \"NOT_SERVING\")"),
            (0, b"\0\0\0\0\0", "service unhealthy (responded with \"UNKNOWN\")"),
            (0, b"", "error: health rpc probe failed: failed to decode response"),
            (5, b"", "error: health rpc probe failed: the call ended with status 5: no such service"),
            (
                12,
                b"",
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): no such \
                 service",
            ),
        ] {
            assert_eq!(of(status, payload).unwrap_err(), why);
        }
    }
}
