//! Connections with pods, which `kubectl exec, attach, cp, port-forward` ask for: HTTP agrees on another protocol, and hands over to that.
//!
//! `carry` moves bytes and knows no protocol. The protocols are functions of bytes behind [`Protocol`]: a process and ports, each over WebSocket and
//! over SPDY.
//!
//! Invariant: a client gets a protocol that it offered, and what it wants is known before anything is agreed on.

mod channels;
mod port_forward;
pub(crate) mod pump;
mod remote_command;
mod spdy;
mod spdy_tunnel;
mod websocket;

use bytes::BytesMut;
use hyper::HeaderMap;
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer,
        streaming::{Input, Purpose},
    },
};

pub(crate) use self::pump::{Connections, carry};
use self::spdy_tunnel::Wrapped;
use crate::rest::{
    query::{Query, all},
    response::{self, Reply},
    route::{Part, Target},
    status::Failure,
};

/// A protocol in which a client speaks with pods, as functions of bytes.
pub(crate) trait Protocol: Send {
    /// What the client says next, from its bytes; `None` if more have to come. What the protocol itself answers is added to `to`.
    ///
    /// # Errors
    /// If it makes no sense, or is beyond a limit. Nothing can be understood after that.
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal>;

    /// Tells the client what is answered on a connection.
    fn tell(&mut self, connection: u32, answer: Answer, to: &mut BytesMut);

    /// Ends all connections, and says why.
    fn end(&mut self, refusal: Refusal, to: &mut BytesMut);

    /// Asks whether the client is still there.
    fn ping(&self, to: &mut BytesMut);

    /// Nothing follows.
    fn is_over(&self) -> bool;
}

/// What a client says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Heard {
    /// It wants a connection with the pod, and calls it by this number from now on.
    Connect(u32, Purpose),
    /// It says something on one.
    Said(u32, Input),
    /// It gives one up.
    Left(u32),
    /// It goes.
    Bye,
}

/// With which pod connections are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pod {
    namespace: String,
    name: String,
    container: Option<String>,
}

/// What a client wants of a pod.
enum Wanted {
    /// A process; the query says on which channels.
    Process(Purpose, Query),
    /// Ports. `kubectl` names them later.
    Ports(Vec<u16>),
}

/// Why a client's connection is ended that makes no sense.
fn wrong(because: impl Into<String>) -> Refusal {
    Refusal::new(Reason::BadRequest, "the connection was ended", because)
}

/// Agrees on a protocol for what a request wants of a pod.
pub(crate) fn agree(
    target: &Target,
    query: Option<&str>,
    headers: &HeaderMap,
) -> Result<(Reply, Box<dyn Protocol>, Pod), Failure> {
    let wanted = Wanted::read(target.part, query)?;
    let header = |name: &str| headers.get(name).and_then(|text| text.to_str().ok()).unwrap_or_default();
    let upgrade = header("upgrade");
    let (reply, protocol) = if upgrade.eq_ignore_ascii_case("websocket") {
        const NAME: &str = "sec-websocket-protocol";
        let (name, protocol) = offered(headers, NAME, |name| wanted.over_websocket(name))?;
        let accepted = websocket::accepted(header("sec-websocket-key"));
        (response::switched("websocket", &[(NAME, name), ("sec-websocket-accept", accepted.as_str())])?, protocol)
    } else if upgrade.eq_ignore_ascii_case("SPDY/3.1") {
        const NAME: &str = "x-stream-protocol-version";
        let (name, protocol) = offered(headers, NAME, |name| wanted.over_spdy(name))?;
        (response::switched("SPDY/3.1", &[(NAME, name)])?, protocol)
    } else {
        return Err(Failure::bad(
            "a connection with a pod is made over WebSocket or SPDY/3.1, and neither was asked for",
        ));
    };
    let pod = Pod {
        namespace: target.namespace.clone().unwrap_or_default(),
        name: target.name.clone().unwrap_or_default(),
        container: all(query, "container").pop().filter(|name| !name.is_empty()),
    };
    Ok((reply, protocol, pod))
}

impl Wanted {
    fn read(part: Part, text: Option<&str>) -> Result<Self, Failure> {
        let query = Query::parse(text);
        let (stdin, tty) = (query.flag("stdin"), query.flag("tty"));
        match part {
            Part::Exec => match all(text, "command") {
                command if command.is_empty() => Err(Failure::bad("it names no `command`")),
                command => Ok(Self::Process(Purpose::Exec { command, stdin, tty }, query)),
            },
            Part::Attach => Ok(Self::Process(Purpose::Attach { stdin }, query)),
            _ => {
                let ports = all(text, "ports");
                let ports = ports.iter().flat_map(|ports| ports.split(',')).map(str::parse).collect::<Result<_, _>>();
                ports.map(Self::Ports).map_err(|_| Failure::bad("`ports` are numbers from 1 to 65535"))
            }
        }
    }

    /// The protocol with this name, if there is one for what is wanted.
    fn over_websocket(&self, name: &str) -> Option<Box<dyn Protocol>> {
        match (name, self) {
            ("v5.channel.k8s.io" | "v4.channel.k8s.io", Self::Process(purpose, _)) => {
                Some(Box::new(remote_command::OverWebSocket::new(purpose.clone())))
            }
            ("v4.channel.k8s.io", Self::Ports(ports)) => Some(Box::new(port_forward::OverWebSocket::new(ports)?)),
            ("SPDY/3.1+portforward.k8s.io", Self::Ports(_)) => {
                Some(Box::new(Wrapped::<port_forward::OverSpdy>::default()))
            }
            _ => None,
        }
    }

    /// The protocol with this name, if there is one for what is wanted.
    fn over_spdy(&self, name: &str) -> Option<Box<dyn Protocol>> {
        match (name, self) {
            ("v5.channel.k8s.io" | "v4.channel.k8s.io", Self::Process(purpose, query)) => {
                // Who has a terminal has no second output.
                let wanted = |name: &str| query.flag(name) && !(name == "stderr" && query.flag("tty"));
                Some(Box::new(remote_command::OverSpdy::new(purpose.clone(), wanted)))
            }
            ("portforward.k8s.io", Self::Ports(_)) => Some(Box::new(port_forward::OverSpdy::default())),
            _ => None,
        }
    }
}

/// The first protocol that a client offers in a header and that is known.
fn offered<'a>(
    headers: &'a HeaderMap,
    header: &str,
    known: impl Fn(&str) -> Option<Box<dyn Protocol>>,
) -> Result<(&'a str, Box<dyn Protocol>), Failure> {
    let texts = headers.get_all(header).iter().filter_map(|names| names.to_str().ok());
    let names: Vec<_> = texts.flat_map(|names| names.split(',')).map(str::trim).collect();
    names.iter().find_map(|&name| Some((name, known(name)?))).ok_or_else(|| {
        let because = format!("the client offers to speak `{}`, which is not known for this", names.join(", "));
        Failure::bad(because)
            .hint("`v5.channel.k8s.io` and `v4.channel.k8s.io` are, and for ports `portforward.k8s.io`")
    })
}

#[cfg(test)]
mod tests;
