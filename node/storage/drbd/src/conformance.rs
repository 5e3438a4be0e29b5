//! Runs one table of DRBD's transitions against the model, and against the module in guests.

mod guests;
mod lost_flush;
mod snapshots;

use crate::{
    model::Model,
    status::Status,
    step::{Image, Operation},
};

const TRANSITIONS: &str = include_str!("conformance/transitions.txt");
const NAMES: [&str; 2] = ["a", "b"];

/// Two machines with DRBD.
trait Machines {
    /// Returns whether the operation succeeded.
    fn run(&mut self, at: usize, operation: &Operation) -> bool;
    fn set_cut_off(&mut self, at: usize, is_cut_off: bool);
    fn cut_power(&mut self, at: usize);
    /// Sets the exit code of the handler, which waits while there is none.
    fn set_verdict(&mut self, at: usize, code: Option<u8>);
    fn start_write(&mut self, at: usize, number: u32);
    fn is_acknowledged(&mut self, at: usize, number: u32) -> bool;
    fn holds(&mut self, at: usize, number: u32) -> bool;
    fn status(&mut self, at: usize) -> Status;
    fn device_bytes(&mut self, at: usize) -> u64;
    /// Lets the kernel make progress. Returns false when an expectation has had enough time.
    fn advance(&mut self, attempt: u32) -> bool;
}

fn describe(status: &Status) -> String {
    let Status { connection, role, disk, peer_disk, .. } = status;
    let frozen = if status.is_suspended { " frozen" } else { "" };
    format!("{connection:?} {role:?} {disk:?}/{peer_disk:?}{frozen}")
}

fn parse_operation(at: usize, words: &[&str]) -> Operation {
    let bytes = |mib: &str| mib.parse::<u64>().unwrap() << 20;
    match words {
        ["create", mib] => Operation::Create { generation: 1, bytes: bytes(mib) },
        ["bind-data"] => Operation::BindLoop(Image::Data),
        ["bind-metadata"] => Operation::BindLoop(Image::Metadata),
        ["extend", mib] => Operation::Extend { bytes: bytes(mib) },
        ["attach"] => Operation::Attach,
        ["connect", token, rest @ ..] => Operation::Connect {
            peer: NAMES[1 - at].to_owned(),
            token: (*token).to_owned(),
            discard: rest == ["discard"],
        },
        ["disconnect"] => Operation::Disconnect,
        ["dismiss"] => Operation::DismissPeer,
        ["skip-sync"] => Operation::SkipInitialSync,
        ["flush"] => Operation::Flush,
        ["promote", rest @ ..] => Operation::Promote { force: rest == ["force"] },
        ["format"] => Operation::Format,
        ["mount"] => Operation::Mount,
        ["resize"] => Operation::ResizeDevice,
        ["resize-filesystem"] => Operation::ResizeFilesystem { bytes: 0 },
        ["kill"] => Operation::KillUsers,
        ["detach"] => Operation::Detach,
        ["resume"] => Operation::ResumeIo,
        ["unmount"] => Operation::Unmount,
        ["demote"] => Operation::Demote,
        ["down"] => Operation::Down,
        ["delete"] => Operation::Delete,
        _ => panic!("unknown operation {words:?}"),
    }
}

fn run_statement<M: Machines>(machines: &mut M, at: usize, words: &[&str]) -> Result<(), String> {
    let number = |word: &str| word.parse::<u32>().unwrap();
    let mut eventually = |holds: &dyn Fn(&mut M) -> bool| {
        (0..).find_map(
            |attempt| {
                if holds(machines) { Some(true) } else { (!machines.advance(attempt)).then_some(false) }
            },
        )
    };
    let is_met = match words {
        ["is", state @ ..] => eventually(&|machines| describe(&machines.status(at)) == state.join(" ")) == Some(true),
        ["size", mib] => {
            eventually(&|machines| machines.device_bytes(at) == u64::from(number(mib)) << 20) == Some(true)
        }
        ["acknowledged", write] => eventually(&|machines| machines.is_acknowledged(at, number(write))) == Some(true),
        ["unacknowledged", write] => !machines.is_acknowledged(at, number(write)),
        ["holds", write] => machines.holds(at, number(write)),
        ["lacks", write] => !machines.holds(at, number(write)),
        ["refuses", operation @ ..] => !machines.run(at, &parse_operation(at, operation)),
        ["cut" | "heal" | "power-cut"] | ["verdict" | "write", _] => {
            match words {
                ["power-cut"] => machines.cut_power(at),
                ["verdict", code] => machines.set_verdict(at, code.parse().ok()),
                ["write", write] => machines.start_write(at, number(write)),
                _ => machines.set_cut_off(at, words == ["cut"]),
            }
            true
        }
        operation => machines.run(at, &parse_operation(at, operation)),
    };
    if is_met {
        Ok(())
    } else {
        Err(format!("a is {}; b is {}", describe(&machines.status(0)), describe(&machines.status(1))))
    }
}

fn run_table(machines: &mut impl Machines, table: &str) {
    for (index, line) in table.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let (subjects, statements) = line.split_once(": ").unwrap();
        for subject in subjects.split(' ') {
            let at = NAMES.iter().position(|name| *name == subject).unwrap();
            for statement in statements.split(", ") {
                let words: Vec<_> = statement.split(' ').collect();
                if let Err(state) = run_statement(machines, at, &words) {
                    panic!("line {}: `{subject}: {statement}` failed: {state}", index + 1);
                }
            }
        }
    }
}

struct Modelled {
    model: Model,
    verdicts: [Option<u8>; 2],
}

impl Machines for Modelled {
    fn run(&mut self, at: usize, operation: &Operation) -> bool {
        let needs_consent = *operation == Operation::Promote { force: false } && self.model.promotion_fences(at);
        (!needs_consent || self.verdicts[at] == Some(4)) && self.model.run(at, operation).is_ok()
    }

    fn set_cut_off(&mut self, at: usize, is_cut_off: bool) {
        self.model.set_cut_off(at, is_cut_off);
    }

    fn cut_power(&mut self, at: usize) {
        self.model.cut_power(at);
        self.verdicts[at] = None;
    }

    fn set_verdict(&mut self, at: usize, code: Option<u8>) {
        self.verdicts[at] = code;
    }

    fn start_write(&mut self, at: usize, number: u32) {
        self.model.start_user(at);
        self.model.write(at, 1 << number);
    }

    fn is_acknowledged(&mut self, _: usize, number: u32) -> bool {
        self.model.acknowledged() & 1 << number != 0
    }

    fn holds(&mut self, at: usize, number: u32) -> bool {
        self.model.contents(at) & 1 << number != 0
    }

    fn status(&mut self, at: usize) -> Status {
        self.model.observe(at).status
    }

    fn device_bytes(&mut self, at: usize) -> u64 {
        self.model.observe(at).device_bytes
    }

    fn advance(&mut self, attempt: u32) -> bool {
        for at in 0..2 {
            self.model.detect_link_loss(at);
            if let Some((call, code)) = self.model.handler_call(at).zip(self.verdicts[at]) {
                self.model.handler_exits(at, call, code);
            }
            self.model.handshake(at);
            self.model.advance_resync(at);
        }
        attempt < 5
    }
}

#[test]
fn model_follows_the_table() {
    run_table(&mut Modelled { model: Model::new(&NAMES), verdicts: [None; 2] }, TRANSITIONS);
}

#[test]
#[ignore = "boots guests; run by make test-long"]
fn kernel_module_follows_the_table() {
    run_table(&mut guests::Guests::boot("table"), TRANSITIONS);
}
