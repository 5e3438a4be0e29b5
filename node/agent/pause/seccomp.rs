//! Seccomp filter of the pause process.
//!
//! The engine's default filter allows hundreds of system calls and accounts for a tenth of the CPU
//! time that a sandbox costs.
//!
//! Invariant: the process can only wait, reap children and exit. All other system calls are denied.

use std::ffi::{c_int, c_ulong};

const PR_SET_SECCOMP: c_int = 22;
const SECCOMP_MODE_FILTER: c_ulong = 2;

/// The audit architecture and the allowed system calls: `pause` (or its substitute), `wait4`,
/// `exit_group`, `rt_sigreturn` and `restart_syscall`.
#[cfg(target_arch = "x86_64")]
const CALLS: (u32, [u32; 5]) = (0xc000_003e, [34, 61, 231, 15, 219]);
#[cfg(target_arch = "aarch64")]
const CALLS: (u32, [u32; 5]) = (0xc000_00b7, [73, 260, 94, 139, 128]);

/// Offsets of the system call number and the architecture in `struct seccomp_data`.
const NUMBER: u32 = 0;
const MACHINE: u32 = 4;

const LOAD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
const ALLOWED: u32 = 0x7fff_0000;
/// `SECCOMP_RET_ERRNO` with `EPERM`.
const REFUSED: u32 = 0x0005_0001;

/// A classic BPF instruction: `struct sock_filter`.
#[repr(C)]
struct Instruction {
    code: u16,
    if_true: u8,
    if_false: u8,
    value: u32,
}

/// `struct sock_fprog`.
#[repr(C)]
struct Program {
    length: u16,
    instructions: *const Instruction,
}

unsafe extern "C" {
    fn prctl(option: c_int, argument: c_ulong, ...) -> c_int;
}

/// Installs the filter. If the kernel lacks seccomp, the process runs unfiltered, as it would under
/// the engine.
pub(crate) fn install() {
    let (machine, calls) = CALLS;
    let step = |code, if_true, value| Instruction { code, if_true, if_false: 0, value };
    let mut instructions = vec![
        step(LOAD, 0, MACHINE),
        step(JUMP_IF_EQUAL, 1, machine),
        step(RETURN, 0, REFUSED),
        step(LOAD, 0, NUMBER),
    ];
    // On a match, jump over the remaining comparisons and the deny instruction.
    let ahead = (1..=calls.len() as u8).rev();
    instructions.extend(calls.iter().zip(ahead).map(|(call, ahead)| step(JUMP_IF_EQUAL, ahead, *call)));
    instructions.extend([step(RETURN, 0, REFUSED), step(RETURN, 0, ALLOWED)]);
    let program = Program { length: instructions.len() as u16, instructions: instructions.as_ptr() };
    // SAFETY: the program outlives the call, and the kernel copies it.
    unsafe { prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &raw const program) };
}
