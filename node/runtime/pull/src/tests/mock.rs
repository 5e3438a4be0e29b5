//! HTTP servers on loopback that answer as a test tells them to, and record their requests.

use std::{
    collections::BTreeMap,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use serde_json::json;

use super::image::{Image, digest_of};

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) method: String,
    pub(super) path: String,
    /// By lowercase name.
    headers: BTreeMap<String, String>,
    /// Number of earlier calls with the same path.
    pub(super) repeats: usize,
}

impl Call {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the start of the requested range.
    pub(super) fn offset(&self) -> Option<usize> {
        self.header("range")?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
    }
}

/// What a server does after the head of its response.
pub(super) enum Ending {
    Complete,
    /// Closes the connection after this many bytes of the body.
    Truncated(usize),
    /// Falls silent after this many bytes of the body.
    Stalled(usize),
    /// Sends bytes until the client closes the connection.
    Endless,
    /// Relays the connection to this address.
    Tunnel(String),
}

pub(super) struct Reply {
    status: u16,
    headers: String,
    pub(super) body: Vec<u8>,
    ending: Ending,
}

impl Reply {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: String::new(), body: body.into(), ending: Ending::Complete }
    }

    pub(super) fn error(status: u16, code: &str) -> Self {
        let document = json!({"errors": [{"code": code, "message": code.to_lowercase()}]});
        Self::new(status, document.to_string()).header("Docker-Distribution-Api-Version", "registry/2.0")
    }

    pub(super) fn header(self, name: &str, value: &str) -> Self {
        Self { headers: format!("{}{name}: {value}\r\n", self.headers), ..self }
    }

    pub(super) fn ending(self, ending: Ending) -> Self {
        Self { ending, ..self }
    }

    fn send(self, stream: &mut TcpStream, has_body: bool) -> io::Result<()> {
        let framing = match self.ending {
            Ending::Tunnel(_) => String::new(),
            Ending::Endless => "Connection: close\r\n".to_owned(),
            _ => format!("Connection: close\r\nContent-Length: {}\r\n", self.body.len()),
        };
        stream.write_all(format!("HTTP/1.1 {} Test\r\n{}{framing}\r\n", self.status, self.headers).as_bytes())?;
        match self.ending {
            _ if !has_body => Ok(()),
            Ending::Complete => stream.write_all(&self.body),
            Ending::Truncated(length) => stream.write_all(&self.body[..length]),
            Ending::Stalled(length) => {
                stream.write_all(&self.body[..length])?;
                io::copy(stream, &mut io::sink()).map(drop)
            }
            Ending::Endless => io::copy(&mut io::repeat(b' '), stream).map(drop),
            Ending::Tunnel(address) => {
                let mut target = TcpStream::connect(address)?;
                let (mut from, mut to) = (stream.try_clone()?, target.try_clone()?);
                thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write)));
                io::copy(&mut target, stream).map(drop)
            }
        }
    }
}

/// A server, which runs until the test's process ends.
pub(super) struct Server {
    /// `127.0.0.1:5000`.
    pub(super) address: String,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl Server {
    pub(super) fn start(answer: impl Fn(&Call) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { address: listener.local_addr().unwrap().to_string(), calls: Arc::default() };
        let (calls, answer) = (Arc::clone(&server.calls), Arc::new(answer));
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let (calls, answer) = (Arc::clone(&calls), Arc::clone(&answer));
                // A client may hang up at any time, so errors are expected.
                thread::spawn(move || {
                    let Some(mut call) = read_call(&mut stream) else {
                        return Reply::new(400, "").send(&mut stream, true);
                    };
                    let mut calls = calls.lock();
                    call.repeats = calls.iter().filter(|earlier| earlier.path == call.path).count();
                    calls.push(call.clone());
                    drop(calls);
                    answer(&call).send(&mut stream, call.method != "HEAD")
                });
            }
        });
        server
    }

    /// Starts a registry that serves `image` under every name. `change` can replace each reply.
    pub(super) fn registry(image: &Image, change: impl Fn(&Call, Reply) -> Reply + Send + Sync + 'static) -> Self {
        let image = image.clone();
        Self::start(move |call| change(call, serve(&image, call)))
    }

    /// Returns the calls whose path contains `text`.
    pub(super) fn calls(&self, text: &str) -> Vec<Call> {
        self.calls.lock().iter().filter(|call| call.path.contains(text)).cloned().collect()
    }

    pub(super) fn image_name(&self) -> String {
        format!("{}/shop/web:1", self.address)
    }
}

fn serve(image: &Image, call: &Call) -> Reply {
    let path = call.path.split('?').next().unwrap();
    if path.contains("/manifests/") {
        let manifest = Reply::new(200, image.manifest.to_string());
        return manifest.header("Docker-Content-Digest", &digest_of(&image.manifest));
    }
    let Some((_, digest)) = path.split_once("/blobs/") else { return Reply::new(200, "{}") };
    match (image.blobs.get(digest), call.offset()) {
        (None, _) => Reply::error(404, "BLOB_UNKNOWN"),
        (Some(blob), None) => Reply::new(200, blob.as_slice()),
        (Some(blob), Some(offset)) => Reply::new(206, &blob[offset..]),
    }
}

fn read_call(stream: &mut TcpStream) -> Option<Call> {
    let mut head = Vec::new();
    loop {
        let mut buffer = [0; 8192];
        let count = stream.read(&mut buffer).ok().filter(|count| *count > 0)?;
        head.extend_from_slice(&buffer[..count]);
        if head[0] == TLS_HANDSHAKE {
            return None;
        }
        let mut headers = [httparse::EMPTY_HEADER; 32];
        let mut request = httparse::Request::new(&mut headers);
        if request.parse(&head).ok()?.is_complete() {
            let headers = request.headers.iter();
            let headers = headers.map(|found| (found.name.to_lowercase(), String::from_utf8_lossy(found.value).into()));
            let (method, path) = (request.method?.to_owned(), request.path?.to_owned());
            return Some(Call { method, path, headers: headers.collect(), repeats: 0 });
        }
    }
}
