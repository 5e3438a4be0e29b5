//! DNS test client. Sends queries from a host's network namespace over UDP or TCP (RFC 1035 §4.2).
//!
//! Queries are never retried, so a lost response is an error.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use hickory_proto::{
    op::{Message, Query},
    rr::{Name, Record, RecordType},
};
use nix::sched::{CloneFlags, setns};

/// Address of the cluster DNS server on every node.
pub const SERVER: &str = "10.213.0.10:53";

/// Timeout for a response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Transport protocol of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// One datagram.
    Udp,
    /// A stream of length-prefixed messages.
    Tcp,
}

/// A decoded DNS response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsResponse {
    /// The response code, such as `NoError` or `NXDomain`.
    pub code: String,
    /// The data of the records in the answer section.
    pub records: Vec<String>,
    /// The types of the records in the authority section.
    pub authority: Vec<RecordType>,
}

/// Resolves `name` on a host.
///
/// # Errors
/// If no response arrives.
///
/// # Panics
/// If the host does not exist or the response is malformed.
pub fn resolve(host: &str, transport: Transport, name: &str, kind: RecordType) -> io::Result<DnsResponse> {
    resolve_at(host, SERVER, transport, name, kind)
}

/// Like [`resolve`], but asks `server`.
///
/// # Errors
/// If no response arrives.
///
/// # Panics
/// If the host does not exist or the response is malformed.
pub fn resolve_at(
    host: &str,
    server: &str,
    transport: Transport,
    name: &str,
    kind: RecordType,
) -> io::Result<DnsResponse> {
    let mut query = Message::query();
    query.metadata.id = 4711;
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    let query = query.to_vec().unwrap();
    let bytes = in_host_netns(host, || match transport {
        Transport::Udp => over_udp(server, &query),
        Transport::Tcp => over_tcp(server, &query),
    })?;
    let response = Message::from_vec(&bytes).unwrap();
    assert_eq!(response.metadata.id, 4711, "response ID does not match the query");
    Ok(DnsResponse {
        code: format!("{:?}", response.metadata.response_code),
        records: response.answers.iter().map(|record: &Record| record.data.to_string()).collect(),
        authority: response.authorities.iter().map(Record::record_type).collect(),
    })
}

/// Runs `act` on a temporary thread in the host's network namespace.
///
/// # Panics
/// If the host does not exist.
pub fn in_host_netns<T: Send>(host: &str, act: impl FnOnce() -> T + Send) -> T {
    let namespace = File::open(format!("/run/netns/quorate-{host}")).unwrap();
    thread::scope(|scope| {
        let entered = scope.spawn(|| {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            act()
        });
        entered.join().unwrap()
    })
}

fn over_udp(server: &str, query: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut response = vec![0; 65536];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

fn over_tcp(server: &str, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server)?;
    stream.set_read_timeout(Some(QUERY_TIMEOUT))?;
    stream.write_all(&u16::try_from(query.len()).unwrap().to_be_bytes())?;
    stream.write_all(query)?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}
