//! Streaming connections to pods for `kubectl exec`, `attach`, `cp` and `port-forward`, established
//! by HTTP upgrade.
//!
//! `pump` moves bytes and knows no protocol. The protocols are sans-I/O state machines behind
//! [`StreamProtocol`]: remote command and port forwarding, each over WebSocket and over SPDY.
//!
//! Invariant: the selected protocol is one that the client offered, and the request is validated
//! before the upgrade.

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

pub(crate) use self::pump::{PodConnections, pump};
use self::spdy_tunnel::WebSocketTunnel;
use crate::rest::{
    query::{Query, all_values},
    response::{self, Reply},
    route::{Subresource, Target},
    status::HttpError,
};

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
    let header = |name: &str| headers.get(name).and_then(|text| text.to_str().ok()).unwrap_or_default();
    let upgrade = header("upgrade");
    let (reply, protocol) = if upgrade.eq_ignore_ascii_case("websocket") {
        const NAME: &str = "sec-websocket-protocol";
        let (name, protocol) = select_protocol(headers, NAME, |name| requested.over_websocket(name))?;
        let accepted = websocket::accept_key(header("sec-websocket-key"));
        (
            response::switching_protocols("websocket", &[(NAME, name), ("sec-websocket-accept", accepted.as_str())])?,
            protocol,
        )
    } else if upgrade.eq_ignore_ascii_case("SPDY/3.1") {
        const NAME: &str = "x-stream-protocol-version";
        let (name, protocol) = select_protocol(headers, NAME, |name| requested.over_spdy(name))?;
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

    /// Returns the named WebSocket subprotocol, if it supports this session type.
    fn over_websocket(&self, name: &str) -> Option<Box<dyn StreamProtocol>> {
        match (name, self) {
            ("v5.channel.k8s.io" | "v4.channel.k8s.io" | "channel.k8s.io", Self::Process(purpose, _)) => {
                Some(Box::new(remote_command::WebSocketRemoteCommand::new(purpose.clone(), name != "channel.k8s.io")))
            }
            ("v4.channel.k8s.io", Self::Ports(ports)) => {
                Some(Box::new(port_forward::WebSocketPortForward::new(ports)?))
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

/// Selects the first supported protocol that the client offers in `header`.
fn select_protocol<'a>(
    headers: &'a HeaderMap,
    header: &str,
    known: impl Fn(&str) -> Option<Box<dyn StreamProtocol>>,
) -> Result<(&'a str, Box<dyn StreamProtocol>), HttpError> {
    let texts = headers.get_all(header).iter().filter_map(|names| names.to_str().ok());
    let names: Vec<_> = texts.flat_map(|names| names.split(',')).map(str::trim).collect();
    names.iter().find_map(|&name| Some((name, known(name)?))).ok_or_else(|| {
        let because = format!("none of the offered protocols is supported for this request: `{}`", names.join(", "));
        HttpError::bad_request(because)
            .hint("use `v5.channel.k8s.io` or `v4.channel.k8s.io`, or `portforward.k8s.io` for ports")
    })
}

#[cfg(test)]
mod tests;
