//! Asks a container over HTTP how it is, as the kubelet does (`pkg/probe/http/http.go`).
//!
//! Invariant: nobody but the host that was named is asked. A redirect to another one is not followed: it is an answer, and worth a warning.

use std::{error::Error, fmt::Display};

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use url::{Position, Url};

use super::connect;
use crate::{
    probe::{Answer, tls::Tls},
    runtime::Port,
};

/// How often a server is asked at most that sends whoever asks from one path to the next.
const MOST: usize = 10;

/// What is sent unless the probe says otherwise.
const DEFAULTS: [(&str, &str); 2] =
    [("user-agent", concat!("quorate-probe/", env!("CARGO_PKG_VERSION"))), ("accept", "*/*")];

/// GET; well if the status is 200 to 399, or any.
pub(super) async fn get(url: &str, headers: &[(String, String)], any_status: bool, tls: &dyn Tls) -> Answer {
    let failed = |error: &dyn Display| format!("Get {url:?}: {error}");
    let first = Url::parse(url).map_err(|error| failed(&error))?;
    let own_host = headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host"));
    let mut own_host = own_host.map(|(_, value)| value.as_str());
    let mut url = first.clone();
    for _ in 0..MOST {
        let (status, location) = ask(&url, own_host, headers, tls).await.map_err(|error| failed(&error))?;
        let location = location.filter(|_| matches!(status, 301..=303 | 307 | 308));
        let next = location.as_ref().map(|location| url.join(location)).transpose().map_err(|error| failed(&error))?;
        match next {
            Some(next) if next.host() == first.host() && matches!(next.scheme(), "http" | "https") => {
                // Who is told a whole address is told by which name to ask, too.
                own_host = own_host.filter(|_| location.is_some_and(|location| Url::parse(&location).is_err()));
                url = next;
            }
            next => return verdict(status, any_status, next.as_ref()),
        }
    }
    Err(failed(&format!("stopped after {MOST} redirects")))
}

fn verdict(status: u16, any_status: bool, elsewhere: Option<&Url>) -> Answer {
    match status {
        _ if any_status => Ok(None),
        200..=299 => Ok(None),
        300..=399 => {
            let what = elsewhere.map_or_else(|| format!("status {status}"), |url| format!("it leads to {url}"));
            Ok(Some(format!("Probe terminated redirects: {what}")))
        }
        _ => Err(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// Asks once: the status of the answer, and where it leads.
async fn ask(
    url: &Url,
    own_host: Option<&str>,
    headers: &[(String, String)],
    tls: &dyn Tls,
) -> Result<(u16, Option<String>), Box<dyn Error + Send + Sync>> {
    let host = url.host_str().unwrap_or_default();
    let stream = connect(host, url.port_or_known_default().unwrap_or_default()).await?;
    let stream: Port = match url.scheme() {
        "https" => tls.encrypt(stream, host).await?,
        _ => Box::new(stream),
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let named = |name: &str| headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name));
    let mut request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(header::HOST, own_host.unwrap_or(&url[Position::BeforeHost..Position::AfterPort]))
        .header(header::CONNECTION, "close");
    for (name, value) in DEFAULTS.into_iter().filter(|(name, _)| !named(name)) {
        request = request.header(name, value);
    }
    for (name, value) in headers.iter().filter(|(name, _)| !name.eq_ignore_ascii_case("host")) {
        request = request.header(name, value);
    }
    let answer = sender.send_request(request.body(Empty::<Bytes>::new())?);
    tokio::pin!(answer, connection);
    let answer = tokio::select! {
        answer = &mut answer => answer,
        // The connection may end in the very moment it brought the answer.
        _ = &mut connection => answer.await,
    }?;
    let location = answer.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
    Ok((answer.status().as_u16(), location.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use std::{
        net::Ipv4Addr,
        sync::{Arc, Mutex},
    };

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use tokio_util::task::TaskTracker;

    use super::*;
    use crate::runtime::docker::tests::Plain;

    /// What comes of asking a server on this machine, and each path and host it was asked for.
    async fn asked(host: &str, path: &str, headers: &[(&str, &str)]) -> (Answer, Vec<String>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let heard = Arc::new(Mutex::new(Vec::new()));
        let hears = Arc::clone(&heard);
        let server = TaskTracker::new().spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let head = String::from_utf8(head).unwrap();
                let path = head.split(' ').nth(1).unwrap();
                let answer = match path {
                    "/" => "302 Found\r\nLocation: login?next=%2F".to_owned(),
                    "/login?next=%2F" => format!("307 Moved\r\nLocation: http://127.0.0.1:{port}/well"),
                    "/well" => "204 No Content".to_owned(),
                    "/away" => "301 Moved\r\nLocation: https://shop.example/".to_owned(),
                    "/round" => "302 Found\r\nLocation: /round".to_owned(),
                    _ => "404 Not Found".to_owned(),
                };
                let host = head.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
                hears.lock().unwrap().push(format!("{path} {}", host.replace(&port.to_string(), "PORT")));
                let answer = format!("HTTP/1.1 {answer}\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let answer = get(&format!("http://{host}:{port}{path}"), &headers, false, &Plain).await;
        server.abort();
        let heard = heard.lock().unwrap().clone();
        (answer.map_err(|why| why.replace(&port.to_string(), "PORT")), heard)
    }

    #[tokio::test]
    async fn a_server_is_asked_by_the_name_that_the_probe_gives_it() {
        assert_eq!(asked("localhost", "/well", &[]).await.1, ["/well localhost:PORT"]);
        assert_eq!(asked("localhost", "/well", &[("host", "shop.example")]).await.1, ["/well shop.example"]);
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_and_one_that_leads_away_is_well() {
        let (answer, heard) = asked("127.0.0.1", "/", &[("Host", "shop.example")]).await;
        assert_eq!(answer, Ok(None));
        assert_eq!(heard, ["/ shop.example", "/login?next=%2F shop.example", "/well 127.0.0.1:PORT"]);

        let (answer, heard) = asked("127.0.0.1", "/away", &[]).await;
        assert_eq!(answer, Ok(Some("Probe terminated redirects: it leads to https://shop.example/".to_owned())));
        assert_eq!(heard, ["/away 127.0.0.1:PORT"]);

        let (answer, heard) = asked("127.0.0.1", "/round", &[]).await;
        assert_eq!(answer.unwrap_err(), "Get \"http://127.0.0.1:PORT/round\": stopped after 10 redirects");
        assert_eq!(heard.len(), 10);
        assert_eq!(asked("127.0.0.1", "/no", &[]).await.0.unwrap_err(), "HTTP probe failed with statuscode: 404");
    }
}
