//! A TCP proxy with a delay and a limited rate, because not every kernel has netem.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::Duration,
};

use quorate_tests::e2e::wait::sleep_for;
use tokio::time::Instant;

const BYTES_PER_SECOND: f64 = 4e6;

/// Forwards the connections to `port` to `server`, until the test's process ends.
pub(super) fn start(port: u16, server: &'static str, round_trip: Duration) {
    let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(upstream) = TcpStream::connect(server) else { continue };
            forward(client.try_clone().unwrap(), upstream.try_clone().unwrap(), round_trip / 2);
            forward(upstream, client, round_trip / 2);
        }
    });
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, in_flight) = mpsc::channel();
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            sleep_for(Duration::from_secs_f64(f64::from(u32::try_from(length).unwrap()) / BYTES_PER_SECOND));
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            sleep_for(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        // The peer may be gone already.
        drop(to.shutdown(Shutdown::Write));
    });
}
