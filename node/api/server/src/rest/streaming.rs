//! Streaming connections to pods for `kubectl exec`, `attach`, `cp` and `port-forward`, established
//! by HTTP upgrade.
//!
//! `pump` moves bytes and knows no protocol. The protocols are sans-I/O state machines behind
//! [`StreamProtocol`]: remote command and port forwarding, each over WebSocket and over SPDY.
//!
//! Invariant: the selected protocol is one that the client offered, if it offered any, and the
//! request is validated before the upgrade.

mod channels;
mod port_forward;
pub(crate) mod pump;
mod remote_command;
pub(crate) mod response_relay;
mod spdy;
mod spdy_tunnel;
mod websocket;

use bytes::BytesMut;
use hyper::HeaderMap;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Response,
        streaming::{Input, StreamKind},
    },
};

use self::spdy_tunnel::WebSocketTunnel;
pub(crate) use self::{
    pump::{PodConnections, pump},
    websocket::MessageEncoding,
};
use crate::rest::{
    query::{Query, all_values},
    response::{self, Reply},
    route::{Subresource, Target},
    status::HttpError,
};

/// The prefix of the WebSocket subprotocol in which a browser sends its bearer token.
pub(crate) const TOKEN_SUBPROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// A sans-I/O streaming protocol between a client and pods.
pub(crate) trait StreamProtocol: Send {
    /// Decodes the next client message from `from`, or returns `None` if more bytes are needed.
    /// Protocol-level replies are appended to `to`.
    ///
    /// # Errors
    /// Fails if the input is malformed or exceeds a limit. The stream cannot be decoded after that.
    fn decode(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<ClientMessage>, ApiError>;

    /// Encodes a pod's response on `connection` for the client.
    fn encode(&mut self, connection: u32, response: Response, to: &mut BytesMut);

    /// Closes all connections and reports the error to the client.
    fn abort(&mut self, error: ApiError, to: &mut BytesMut);

    /// Sends a keepalive ping.
    fn ping(&self, to: &mut BytesMut);

    /// Returns how many bytes at the start of the encoded output may share a TLS record.
    ///
    /// The Python client polls its socket before it reads each WebSocket frame, so it does not see a
    /// frame that arrived in the same record as the one before.
    fn record_len(&self, output: &[u8]) -> usize {
        output.len()
    }

    /// Returns whether the session has finished.
    fn is_finished(&self) -> bool;
}

/// A decoded message from the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientMessage {
    /// Opens a pod connection, which this number identifies from now on.
    Connect(u32, StreamKind),
    /// Input for a connection.
    Input(u32, Input),
    /// Closes one connection.
    Close(u32),
    /// Ends the session.
    Disconnect,
}

/// The pod and container that a session connects to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodTarget {
    namespace: String,
    name: String,
    container: Option<String>,
}

/// The type of session that a client requests.
enum SessionRequest {
    /// A remote command. The query selects the channels.
    Process(StreamKind, Query),
    /// Port forwarding. `kubectl` specifies the ports later.
    Ports(Vec<u16>),
}

/// Builds the error for a protocol violation by the client.
fn protocol_error(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::BadRequest, "connection closed", because)
}

/// Negotiates the streaming protocol for a request.
pub(crate) fn negotiate(
    target: &Target,
    query: Option<&str>,
    headers: &HeaderMap,
) -> Result<(Reply, Box<dyn StreamProtocol>, PodTarget), HttpError> {
    let requested = SessionRequest::parse(target.subresource, query)?;
    let upgrade = headers.get("upgrade").and_then(|text| text.to_str().ok()).unwrap_or_default();
    let (reply, protocol) = if upgrade.eq_ignore_ascii_case("websocket") {
        let mut offered = websocket::offered_protocols(headers);
        if offered.is_empty() {
            offered.push("");
        }
        let (name, protocol) = select_protocol(&offered, |name| requested.over_websocket(name))?;
        (websocket::accept(headers, name)?, protocol)
    } else if upgrade.eq_ignore_ascii_case("SPDY/3.1") {
        const NAME: &str = "x-stream-protocol-version";
        let (name, protocol) = select_protocol(&header_list(headers, NAME), |name| requested.over_spdy(name))?;
        (response::switching_protocols("SPDY/3.1", &[(NAME, name)])?, protocol)
    } else {
        return Err(HttpError::bad_request("pod connections require an upgrade to WebSocket or SPDY/3.1"));
    };
    let pod = PodTarget {
        namespace: target.namespace.clone().unwrap_or_default(),
        name: target.name.clone().unwrap_or_default(),
        container: all_values(query, "container").pop().filter(|name| !name.is_empty()),
    };
    Ok((reply, protocol, pod))
}

impl SessionRequest {
    fn parse(part: Subresource, text: Option<&str>) -> Result<Self, HttpError> {
        let query = Query::parse(text);
        let (stdin, tty) = (query.flag("stdin"), query.flag("tty"));
        match part {
            Subresource::Exec => match all_values(text, "command") {
                command if command.is_empty() => Err(HttpError::bad_request("`command` is required")),
                command => Ok(Self::Process(StreamKind::Exec { command, stdin, tty }, query)),
            },
            Subresource::Attach => Ok(Self::Process(StreamKind::Attach { stdin }, query)),
            _ => {
                let ports = all_values(text, "ports");
                let ports = ports.iter().flat_map(|ports| ports.split(',')).map(str::parse).collect::<Result<_, _>>();
                ports.map(Self::Ports).map_err(|_| HttpError::bad_request("`ports` must be numbers from 1 to 65535"))
            }
        }
    }

    /// Returns the named WebSocket subprotocol, if it supports this session type. The empty name
    /// stands for a client that offers none.
    fn over_websocket(&self, name: &str) -> Option<Box<dyn StreamProtocol>> {
        let encoding = match name {
            "base64.channel.k8s.io" | "v4.base64.channel.k8s.io" => MessageEncoding::Base64,
            _ => MessageEncoding::Binary,
        };
        match (name, self) {
            ("v5.channel.k8s.io" | "v4.channel.k8s.io" | "v4.base64.channel.k8s.io", Self::Process(purpose, query)) => {
                Some(Box::new(remote_command::WebSocketRemoteCommand::new(purpose.clone(), query, encoding, true)))
            }
            ("" | "channel.k8s.io" | "base64.channel.k8s.io", Self::Process(purpose, query)) => {
                Some(Box::new(remote_command::WebSocketRemoteCommand::new(purpose.clone(), query, encoding, false)))
            }
            ("" | "v4.channel.k8s.io" | "v4.base64.channel.k8s.io", Self::Ports(ports)) => {
                Some(Box::new(port_forward::WebSocketPortForward::new(ports, encoding)?))
            }
            ("SPDY/3.1+portforward.k8s.io", Self::Ports(_)) => {
                Some(Box::new(WebSocketTunnel::<port_forward::SpdyPortForward>::default()))
            }
            _ => None,
        }
    }

    /// Returns the named SPDY protocol, if it supports this session type.
    fn over_spdy(&self, name: &str) -> Option<Box<dyn StreamProtocol>> {
        match (name, self) {
            ("v5.channel.k8s.io" | "v4.channel.k8s.io", Self::Process(purpose, query)) => {
                // With a TTY, there is no separate stderr.
                let requested = |name: &str| query.flag(name) && !(name == "stderr" && query.flag("tty"));
                Some(Box::new(remote_command::SpdyRemoteCommand::new(purpose.clone(), requested)))
            }
            ("portforward.k8s.io", Self::Ports(_)) => Some(Box::new(port_forward::SpdyPortForward::default())),
            _ => None,
        }
    }
}

/// Returns the comma-separated items in all headers of a name.
pub(super) fn header_list<'a>(headers: &'a HeaderMap, name: &str) -> Vec<&'a str> {
    let texts = headers.get_all(name).iter().filter_map(|text| text.to_str().ok());
    texts.flat_map(|text| text.split(',')).map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Selects the first supported protocol of those that the client offers.
fn select_protocol<'a>(
    names: &[&'a str],
    known: impl Fn(&str) -> Option<Box<dyn StreamProtocol>>,
) -> Result<(&'a str, Box<dyn StreamProtocol>), HttpError> {
    names.iter().find_map(|&name| Some((name, known(name)?))).ok_or_else(|| {
        let because = format!("none of the offered protocols is supported for this request: `{}`", names.join(", "));
        HttpError::bad_request(because).hint(
            "use `v4.channel.k8s.io`, or `portforward.k8s.io` for ports over SPDY; over WebSocket, \
             `ports` must list 1 to 128 ports, or at most 40 with base64",
        )
    })
}

#[cfg(test)]
mod tests;
