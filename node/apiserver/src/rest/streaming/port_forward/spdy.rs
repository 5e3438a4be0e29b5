//! Ports over SPDY: `kubectl port-forward`. For each connection that it gets it opens a stream for what goes wrong, then one for data.

use std::{collections::BTreeMap, mem};

use bytes::BytesMut;
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer,
        streaming::{Input, Purpose},
    },
};

use super::told;
use crate::rest::{
    status::cut,
    streaming::{
        Heard, Protocol,
        spdy::{self, Frame, Spdy, Why},
        wrong,
    },
};

/// The most connections that are open or being opened.
const MAX_OPEN: usize = 256;

/// Ports whose client speaks on streams. A connection has the number of its stream for data.
#[derive(Default)]
pub(crate) struct OverSpdy {
    spdy: Spdy,
    /// Streams for what goes wrong whose connection is yet to come, by request.
    begun: BTreeMap<String, u32>,
    open: BTreeMap<u32, Forwarded>,
    over: bool,
}

/// A connection of a client with a port.
struct Forwarded {
    /// The stream for what goes wrong.
    error: u32,
    /// The pod has said something.
    reached: bool,
    /// The client, or the pod, has said all it had to say.
    ended: bool,
}

impl OverSpdy {
    fn opened(
        &mut self,
        stream: u32,
        headers: &BTreeMap<String, String>,
        to: &mut BytesMut,
    ) -> Result<Option<Heard>, Refusal> {
        let header = |name: &str| headers.get(name).map_or("", String::as_str);
        let (kind, request) = (header("streamtype"), header("requestid"));
        if self.begun.len() + self.open.len() >= MAX_OPEN && !self.begun.contains_key(request) {
            spdy::reset(stream, Why::Refused, to);
            return Ok(None);
        }
        let heard = match (kind, self.begun.remove(request)) {
            ("error", None) => {
                self.begun.insert(request.to_owned(), stream);
                None
            }
            ("data", Some(error)) => {
                let port = header("port");
                let port = port.parse().map_err(|_| wrong(format!("the client asked for port `{}`", cut(port))))?;
                self.open.insert(stream, Forwarded { error, reached: false, ended: false });
                Some(Heard::Connect(stream, Purpose::Port(port)))
            }
            _ => return Err(wrong(format!("the client opened a stream `{}` where none may be", cut(kind)))),
        };
        self.spdy.reply(stream, to);
        Ok(heard)
    }

    /// One side has said all it had to say: with the other one, the connection ends.
    fn ended(&mut self, connection: u32) {
        if let Some(forwarded) = self.open.get_mut(&connection)
            && mem::replace(&mut forwarded.ended, true)
        {
            self.open.remove(&connection);
        }
    }
}

impl Protocol for OverSpdy {
    fn hear(&mut self, from: &mut BytesMut, to: &mut BytesMut) -> Result<Option<Heard>, Refusal> {
        while let Some(frame) = self.spdy.next(from, to)? {
            let heard = match frame {
                Frame::Open(stream, headers) => self.opened(stream, &headers, to)?,
                // What comes on other streams was sent before the client knew that they had ended.
                Frame::Data(stream, bytes) if self.open.contains_key(&stream) => {
                    Some(Heard::Said(stream, Input::Data(bytes)))
                }
                Frame::End(stream) if self.open.contains_key(&stream) => {
                    self.ended(stream);
                    Some(Heard::Said(stream, Input::End))
                }
                Frame::Reset(stream) => {
                    self.begun.retain(|_, begun| *begun != stream);
                    self.open.remove(&stream).map(|forwarded| {
                        spdy::end(forwarded.error, to);
                        Heard::Left(stream)
                    })
                }
                Frame::Away => Some(Heard::Bye),
                _ => None,
            };
            if heard.is_some() {
                return Ok(heard);
            }
        }
        Ok(None)
    }

    fn tell(&mut self, connection: u32, answer: Answer, to: &mut BytesMut) {
        let Some(forwarded) = self.open.get_mut(&connection) else { return };
        match answer {
            Answer::Data(bytes) => {
                forwarded.reached = true;
                spdy::say(connection, &bytes, to);
            }
            Answer::Refused(refusal) => {
                if !forwarded.reached && refusal.reason != Reason::TooManyRequests {
                    spdy::say(forwarded.error, told(refusal).as_bytes(), to);
                }
                spdy::end(forwarded.error, to);
                spdy::reset(connection, Why::Broken, to);
                self.open.remove(&connection);
            }
            _ => {
                spdy::end(forwarded.error, to);
                spdy::end(connection, to);
                self.ended(connection);
            }
        }
    }

    fn end(&mut self, refusal: Refusal, to: &mut BytesMut) {
        for connection in self.open.keys().copied().collect::<Vec<_>>() {
            self.tell(connection, Answer::Refused(refusal.clone()), to);
        }
        spdy::away(to);
        self.over = true;
    }

    fn ping(&self, to: &mut BytesMut) {
        spdy::ping(to);
    }

    fn is_over(&self) -> bool {
        self.over
    }
}
