//! The pod monitor, which owns a pod's namespaces and the processes of its containers.
//!
//! It is compiled outside the workspace as a static binary without dependencies. It starts in its
//! own directory, detaches, reads a setup request from stdin and answers on stdout. From then on
//! it serves its socket on a single thread. A first argument selects one of its other modes.

use std::{
    env,
    io::{self, Read as _, Write as _},
    process::ExitCode,
};

use crate::{
    failure::{Context as _, Failure},
    protocol::{FailureKind, HEADER_SIZE, MAX_PAYLOAD, Reply, Request},
    server::Server,
};

mod client;
mod container;
mod exec;
mod failure;
mod idmap;
mod log_writer;
mod pause;
mod pod;
mod record_file;
mod runtime;
mod server;
mod stdio;
mod sys;
mod user_namespace;

#[path = "../src/fields.rs"]
mod fields;
#[expect(dead_code, reason = "only the library reads logs")]
#[path = "../src/log_format.rs"]
mod log_format;
#[expect(dead_code, reason = "only the library uses the client's side")]
#[path = "../src/protocol.rs"]
mod protocol;
#[expect(dead_code, reason = "only the library reads records")]
#[path = "../src/record.rs"]
mod record;

fn set_up() -> Result<Server, Failure> {
    sys::detach().context("detach from the daemon")?;
    let mut frame = Vec::new();
    io::stdin().take((HEADER_SIZE + MAX_PAYLOAD) as u64).read_to_end(&mut frame).context("read the configuration")?;
    match Request::decode(&frame)? {
        Request::Setup(config) => Server::new(pod::Pod::create(&config)?),
        _ => Err(Failure::new(FailureKind::InvalidRequest, "the first request must be the pod's configuration")),
    }
}

fn answer(reply: &Reply) -> io::Result<()> {
    let mut stdout = io::stdout();
    stdout.write_all(&reply.encode())?;
    stdout.flush()
}

fn run() -> io::Result<()> {
    let server = match set_up() {
        Ok(server) => server,
        Err(failure) => return answer(&failure.into()),
    };
    // If the daemon died before this answer, the monitor exits instead of leaking.
    answer(&Reply::Info(server.info()))?;
    sys::close_stdio()?;
    server.run()
}

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().collect();
    let outcome = match arguments.as_slice() {
        [_, mode, arguments @ ..] if mode == "exec" => return exec::main(arguments),
        [_, mode, arguments @ ..] if mode == "idmap" => return idmap::main(arguments),
        [_, mode] if mode == "pause" => pause::run(),
        // The main process of the self-test's container, and the command that runs in it.
        [_, mode] if mode == "probe" => writeln!(io::stdout(), "ready").and_then(|()| pause::run()),
        [_, mode] if mode == "check" => Ok(()),
        _ => run(),
    };
    // Nobody reads a detached monitor's output. The daemon sees the socket close.
    if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
