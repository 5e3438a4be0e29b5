//! Tests with malformed API frames and garbage datagrams.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, UdpSocket},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

use quorate_proto::{
    codec::{self, HEADER, cap},
    rpc::{Request, Response},
};
use quorate_tests::e2e::cluster::{DevCluster, HOSTS};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// Number of datagrams sent to each host.
const DATAGRAMS: usize = 500;

/// Seed for the datagrams' contents.
const SEED: u64 = 1;

/// Returns the path of a daemon's local socket. Each host has its own `/run`.
fn socket(cluster: &DevCluster, host: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{}/root/run/quorate/api.sock", cluster.daemon_pid(host)))
}

/// Sends bytes to a daemon's local socket and returns everything received until the daemon closes
/// the connection.
fn send(cluster: &DevCluster, bytes: &[u8]) -> Vec<u8> {
    let mut stream = UnixStream::connect(socket(cluster, "n1")).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream.write_all(bytes).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

fn decode_response(response: &[u8]) -> Response {
    let (header, body) = response.split_first_chunk::<HEADER>().unwrap();
    assert_eq!(codec::length(*header, cap::API).unwrap(), body.len(), "expected exactly one response");
    codec::decode(body, cap::API).unwrap()
}

pub(super) fn malformed_frames_are_rejected_and_garbage_is_ignored(cluster: &DevCluster) {
    let (before, daemons) = (cluster.dump_state(), HOSTS.map(|host| cluster.daemon_pid(host)));

    // A valid frame succeeds on this socket, so the rejections below are caused by the malformed
    // content.
    let valid = codec::frame(&Request::Status, cap::API).unwrap();
    assert!(matches!(decode_response(&send(cluster, &valid)), Response::Status(_)));
    let mut version = valid.to_vec();
    version[HEADER] = 99;
    let variant = [&valid[..=HEADER], &[250]].concat();
    let framed = |body: &[u8]| [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat();
    let too_long = (2_u32 << 20).to_be_bytes();
    let malformed = [
        ("another version", version),
        ("an unknown request", variant),
        ("random bytes", framed(&[1, 200, 201, 202, 203, 204, 205])),
        ("trailing bytes", framed(&[&valid[HEADER..], &[0; 7]].concat())),
        ("a length beyond the limit", too_long.to_vec()),
        ("the maximum length", u32::MAX.to_be_bytes().to_vec()),
        ("an empty frame", framed(&[])),
    ];
    for (case, bytes) in &malformed {
        match decode_response(&send(cluster, bytes)) {
            Response::Error(error) => {
                println!("{case}: {}", error.because);
                assert!(!error.because.is_empty() && error.hint.is_some(), "{case}: {error}");
                assert_eq!(error.exit_code(), 1, "{case}: {error}");
            }
            other => panic!("{case}: {other:?}"),
        }
    }
    // A truncated frame gets no response, because the client has disconnected.
    assert!(send(cluster, &valid[..valid.len() - 1]).is_empty());

    let port = UdpSocket::bind("10.99.0.254:0").unwrap();
    let mut random = StdRng::seed_from_u64(SEED);
    for number in 1..=3 {
        for _ in 0..DATAGRAMS {
            let mut datagram = vec![0; random.random_range(1..1400)];
            random.fill(&mut datagram[..]);
            if random.random_range(0..2) == 0 && datagram.len() > 5 {
                // Make it look like a QUIC Initial packet by its first five bytes (RFC 9000
                // §17.2.2).
                datagram[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]);
            }
            port.send_to(&datagram, format!("10.99.0.{number}:7443")).unwrap();
        }
    }
    for host in ["1", "2", "3"] {
        let _ = cluster.run_ok(&format!("get nodes --endpoint 10.99.0.{host}:7443"));
    }
    assert_eq!(cluster.dump_state(), before);
    assert_eq!(HOSTS.map(|host| cluster.daemon_pid(host)), daemons, "no daemon may have restarted");
}
