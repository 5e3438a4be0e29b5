//! The check that this machine can keep copies of replicated volumes.

use std::path::Path;

use quorate_operations::replicated::{HostMachine, Machine, MachineError};

use super::finding::Finding;

const CHECK: &str = "volumes";
const FIX: &str = "see the requirements in docs/reference/volumes.md";

/// The check fails if the machine has copies of replicated volumes, but no longer meets the [requirements of
/// replication](volumes.md#replicated-volumes). It warns if the command cannot list those copies.
/// Manual: problems/doctor; name: `volumes`
pub(super) async fn check(data: &Path) -> Finding {
    let machine = HostMachine::new(data);
    let copies = machine.slots().await.map(|slots| slots.len());
    evaluate(machine.check_support().await, copies)
}

fn evaluate(support: Result<(), MachineError>, copies: Result<usize, MachineError>) -> Finding {
    match (support, copies) {
        (_, Err(error)) => {
            let message = format!("cannot list the copies of replicated volumes: {error}");
            Finding::warning(CHECK, message, "run the command with sudo")
        }
        (Ok(()), Ok(copies)) => Finding::ok(CHECK, format!("replication is supported (copies here: {copies})")),
        (Err(error), Ok(0)) => Finding::note(CHECK, format!("this node cannot keep replicated volumes: {error}"), FIX),
        (Err(error), Ok(_)) => {
            Finding::failure(CHECK, format!("this node cannot use its copies of replicated volumes: {error}"), FIX)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn missing_support_fails_only_on_a_node_with_copies() {
        let missing = || Err(MachineError("drbdsetup is not installed".to_owned()));
        assert_eq!(evaluate(Ok(()), Ok(2)).level, Level::Ok);
        assert_eq!(evaluate(missing(), Ok(0)).level, Level::Note);
        let finding = evaluate(missing(), Ok(1));
        assert_eq!(finding.level, Level::Failure);
        assert!(finding.message.ends_with("drbdsetup is not installed"));
    }
}
