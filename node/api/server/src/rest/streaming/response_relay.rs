//! Sends a log or a watch over WebSocket, for browsers and other clients that request an upgrade.

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap,
    header::{CONTENT_TYPE, UPGRADE},
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::websocket::{self, MessageEncoding, WebSocket, WebSocketEvent};
use crate::rest::{
    response::{JSON, Reply},
    status::HttpError,
};

/// The subprotocols of logs. A client may also offer none.
const BINARY_PROTOCOL: &str = "binary.k8s.io";
const BASE64_PROTOCOL: &str = "base64.binary.k8s.io";

/// An accepted WebSocket handshake.
pub(crate) struct Handshake {
    pub(crate) reply: Reply,
    pub(crate) encoding: MessageEncoding,
    /// Whether the client watches as Headlamp does: it asks for base64, which a watch never uses.
    pub(crate) is_headlamp: bool,
}

/// Accepts a WebSocket handshake, or returns `None` if the request has none.
pub(crate) fn accept(headers: &HeaderMap, is_watch: bool) -> Option<Result<Handshake, HttpError>> {
    let upgrade = headers.get(UPGRADE)?.to_str().ok()?;
    if !upgrade.eq_ignore_ascii_case("websocket") {
        return None;
    }
    // As in Kubernetes, a watch confirms any subprotocol, which has no effect on its events.
    let mut offered = websocket::offered_protocols(headers).into_iter();
    let name = offered.find(|name| is_watch || [BINARY_PROTOCOL, BASE64_PROTOCOL].contains(name)).unwrap_or_default();
    let encoding = if name == BASE64_PROTOCOL && !is_watch { MessageEncoding::Base64 } else { MessageEncoding::Binary };
    let is_headlamp = name == BASE64_PROTOCOL && is_watch;
    Some(websocket::accept(headers, name).map(|reply| Handshake { reply, encoding, is_headlamp }))
}

/// Sends the body of a response until it ends or the client disconnects. Each watch event is one
/// text message.
pub(crate) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    early: &[u8],
    reply: Reply,
    encoding: MessageEncoding,
) -> std::io::Result<()> {
    let is_json = reply.headers().get(CONTENT_TYPE).is_some_and(|content_type| content_type == JSON);
    let ((mut reader, mut writer), mut body) = (tokio::io::split(client), reply.into_body());
    let (mut socket, mut from, mut to) = (WebSocket::default(), BytesMut::from(early), BytesMut::new());
    // The chunk counts as unread until it is dropped, so it is kept until its copy has been sent.
    let mut unsent: Option<Bytes> = None;
    'open: loop {
        loop {
            match socket.next_event(&mut from, &mut to) {
                Ok(Some(WebSocketEvent::Chunk { .. })) => {}
                Ok(Some(WebSocketEvent::Close)) | Err(_) => break 'open,
                Ok(None) => break,
            }
        }
        writer.write_all_buf(&mut to).await?;
        writer.flush().await?;
        if unsent.take().is_some() {
            // Free the copy as well.
            to = BytesMut::new();
        }
        tokio::select! {
            read = reader.read_buf(&mut from) => if read? == 0 { return Ok(()) },
            frame = body.frame() => match frame.transpose()?.and_then(|frame| frame.into_data().ok()) {
                Some(lines) if is_json => {
                    lines.split_inclusive(|byte| *byte == b'\n').for_each(|line| WebSocket::text(line, &mut to));
                    unsent = Some(lines);
                }
                Some(bytes) => {
                    match encoding {
                        MessageEncoding::Binary => WebSocket::message(&[&bytes], &mut to),
                        MessageEncoding::Base64 => WebSocket::text(BASE64.encode(&bytes).as_bytes(), &mut to),
                    }
                    unsent = Some(bytes);
                }
                None => break,
            },
        }
    }
    socket.close(&mut to);
    writer.write_all_buf(&mut to).await?;
    writer.shutdown().await
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;
    use crate::rest::response;

    #[tokio::test]
    async fn logs_and_watch_events_are_sent_in_the_selected_subprotocol() {
        let token = "base64url.bearer.authorization.k8s.io.YQ";
        let (binary, events) = (&b"\x82\x04a\nb\n"[..], &b"\x81\x02a\n\x81\x02b\n"[..]);
        for (content_type, offered, selected, messages) in [
            ("text/plain", "", None, binary),
            ("text/plain", "other, binary.k8s.io", Some(BINARY_PROTOCOL), binary),
            ("text/plain", BASE64_PROTOCOL, Some(BASE64_PROTOCOL), &b"\x81\x08YQpiCg=="[..]),
            (JSON, "", None, events),
            (JSON, BASE64_PROTOCOL, Some(BASE64_PROTOCOL), events),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(UPGRADE, "websocket".parse().unwrap());
            headers.insert("sec-websocket-protocol", format!("{token},{offered}").parse().unwrap());
            let Handshake { reply, encoding, .. } = accept(&headers, content_type == JSON).unwrap().unwrap();
            assert_eq!(reply.headers().get("sec-websocket-protocol").map(|name| name.to_str().unwrap()), selected);

            let ((server, mut client), mut received) = (tokio::io::duplex(64), Vec::new());
            relay(server, &[], response::buffered(StatusCode::OK, content_type, "a\nb\n"), encoding).await.unwrap();
            client.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, [messages, &b"\x88\x02\x03\xe8"[..]].concat(), "{content_type} {offered}");
        }
    }

    #[test]
    fn only_a_watch_that_asks_for_base64_counts_as_headlamp() {
        for (offered, is_watch, expected) in [
            (BASE64_PROTOCOL, true, true),
            (BASE64_PROTOCOL, false, false),
            (BINARY_PROTOCOL, true, false),
            ("", true, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(UPGRADE, "websocket".parse().unwrap());
            headers.insert("sec-websocket-protocol", offered.parse().unwrap());
            assert_eq!(accept(&headers, is_watch).unwrap().unwrap().is_headlamp, expected, "{offered} {is_watch}");
        }
    }
}
