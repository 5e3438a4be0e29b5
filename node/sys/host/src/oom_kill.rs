//! Whether the kernel has killed one of our processes for lack of memory.
//!
//! Its parent sees only `SIGKILL`, as after `kill -9`, and the machine's counter also moves for every pod
//! that meets its own limit. Only the kernel's log names the victim.

use std::{
    fs::OpenOptions,
    io::{self, Read as _},
    os::unix::fs::OpenOptionsExt as _,
};

/// Linux's `O_NONBLOCK`. Without it, a read at the end of the log would wait for the next record.
const NONBLOCK: i32 = 0o4000;

/// No record of the kernel's log is longer.
const MAX_RECORD: usize = 8192;

/// Returns whether the kernel's log has the kill of this process of Quorate. In a PID namespace it never has,
/// because it uses the machine's numbers.
pub fn has_struck(pid: u32) -> io::Result<bool> {
    let mut log = OpenOptions::new().read(true).custom_flags(NONBLOCK).open("/dev/kmsg")?;
    let mut record = vec![0; MAX_RECORD];
    loop {
        match log.read(&mut record) {
            Ok(0) => return Ok(false),
            Ok(length) if is_kill_of(&String::from_utf8_lossy(&record[..length]), pid) => return Ok(true),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            // Records were overwritten meanwhile. The next read continues with the oldest one.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Err(error) => return Err(error),
        }
    }
}

fn is_kill_of(record: &str, pid: u32) -> bool {
    record.contains(&format!(": Killed process {pid} (quorate"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_kill_of_the_same_process_counts() {
        for (message, expected) in [
            ("Out of memory: Killed process 657 (quorate) total-vm:47328kB", true),
            ("Memory cgroup out of memory: Killed process 657 (quorate) total-vm:47328kB", true),
            ("Memory cgroup out of memory: Killed process 6572 (quorate) total-vm:47328kB", false),
            ("Memory cgroup out of memory: Killed process 657 (sh) total-vm:47328kB", false),
        ] {
            assert_eq!(is_kill_of(&format!("3,912,223600932,-;{message}\n"), 657), expected, "{message}");
        }
    }
}
