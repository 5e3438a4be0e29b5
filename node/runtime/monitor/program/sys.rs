//! System calls that the standard library lacks. All unsafe code of the monitor is here.
//!
//! The constants and layouts are the same on x86-64 and arm64.

use std::{
    ffi::{CString, c_int, c_long, c_short, c_ulong, c_void},
    fs::File,
    io::{self, PipeReader},
    os::{
        fd::{AsRawFd, FromRawFd as _, IntoRawFd as _, RawFd},
        unix::{ffi::OsStrExt as _, net::UnixStream, process::ExitStatusExt as _},
    },
    path::Path,
    process::ExitStatus,
    ptr,
    sync::atomic::{AtomicBool, AtomicI32, Ordering},
    time::{Duration, SystemTime},
};

use crate::{protocol::TerminalSize, record::UnixNanos};

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
compile_error!("the monitor supports only Linux on x86-64 and arm64");

pub const CLONE_NEWUTS: c_int = 0x0400_0000;
pub const CLONE_NEWIPC: c_int = 0x0800_0000;
pub const CLONE_NEWUSER: c_int = 0x1000_0000;
pub const CLONE_NEWNET: c_int = 0x4000_0000;
pub const POLLIN: c_short = 1;
pub const POLLOUT: c_short = 4;
const SIGKILL: c_int = 9;
const SIGTERM: c_int = 15;
const SIGCHLD: c_int = 17;
const SIG_SETMASK: c_int = 2;
const WNOHANG: c_int = 1;
const F_GETFL: c_int = 3;
const F_SETFL: c_int = 4;
const O_NONBLOCK: c_int = 0o4000;
const PR_SET_CHILD_SUBREAPER: c_int = 36;
const SYS_OPEN_TREE: c_long = 428;
const SYS_MOVE_MOUNT: c_long = 429;
const SYS_CLOSE_RANGE: c_long = 436;
const SYS_MOUNT_SETATTR: c_long = 442;
const AT_FDCWD: c_long = -100;
const AT_EMPTY_PATH: c_long = 0x1000;
const AT_RECURSIVE: c_long = 0x8000;
const OPEN_TREE_CLONE: c_long = 1;
const OPEN_TREE_CLOEXEC: c_long = 0o200_0000;
const MOVE_MOUNT_F_EMPTY_PATH: c_long = 4;
const MOUNT_ATTR_RDONLY: u64 = 1;
const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;
const MS_SLAVE: u64 = 1 << 19;
const TIOCSWINSZ: c_ulong = 0x5414;
const SOL_SOCKET: c_int = 1;
const SO_SNDBUFFORCE: c_int = 32;
const SCM_RIGHTS: c_int = 1;
const MSG_DONTWAIT: c_int = 0x40;
const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;

/// `struct pollfd`.
#[repr(C)]
pub struct PollFd {
    pub fd: RawFd,
    pub events: c_short,
    pub ready: c_short,
}

/// `struct iovec`.
#[repr(C)]
struct IoVector {
    base: *mut u8,
    length: usize,
}

/// `struct msghdr`.
#[repr(C)]
struct MessageHeader {
    name: *mut c_void,
    name_length: u32,
    vectors: *mut IoVector,
    vector_count: usize,
    control: *mut DescriptorMessage,
    control_length: usize,
    flags: c_int,
}

/// `struct cmsghdr`, followed by one descriptor.
#[repr(C)]
struct DescriptorMessage {
    length: usize,
    level: c_int,
    kind: c_int,
    fd: RawFd,
}

/// `struct mount_attr`.
#[repr(C)]
#[derive(Default)]
pub struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

impl MountAttributes {
    pub fn idmapped_slave(user_namespace: &File) -> Self {
        let user_namespace = u64::from(user_namespace.as_raw_fd().unsigned_abs());
        Self { set: MOUNT_ATTR_IDMAP, clear: 0, propagation: MS_SLAVE, user_namespace }
    }

    pub fn read_only() -> Self {
        Self { set: MOUNT_ATTR_RDONLY, ..Self::default() }
    }
}

unsafe extern "C" {
    fn __errno_location() -> *mut c_int;
    fn _exit(code: c_int) -> !;
    fn dup2(old: c_int, new: c_int) -> c_int;
    fn fcntl(fd: c_int, command: c_int, ...) -> c_int;
    fn fork() -> c_int;
    fn ioctl(fd: c_int, request: c_ulong, ...) -> c_int;
    fn kill(pid: c_int, signal: c_int) -> c_int;
    fn poll(fds: *mut PollFd, count: c_ulong, timeout: c_int) -> c_int;
    fn prctl(option: c_int, ...) -> c_int;
    fn recvmsg(fd: c_int, message: *mut MessageHeader, flags: c_int) -> isize;
    fn sethostname(name: *const u8, length: usize) -> c_int;
    fn setns(fd: c_int, kind: c_int) -> c_int;
    fn setsid() -> c_int;
    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_int, length: u32) -> c_int;
    fn signal(number: c_int, handler: extern "C" fn(c_int)) -> isize;
    fn sigprocmask(how: c_int, set: *const [u64; 16], old: *mut c_void) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
    fn unshare(flags: c_int) -> c_int;
    fn waitpid(pid: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn write(fd: c_int, bytes: *const c_void, length: usize) -> isize;
}

fn check<T: PartialOrd + Default>(result: T) -> io::Result<T> {
    if result < T::default() { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Continues in an orphaned subreaper with its own session and no inherited descriptors but stdio.
/// It must be called before any file is opened.
pub fn detach() -> io::Result<()> {
    // SAFETY: the process has one thread, so the child may run any code. No object owns a
    // descriptor above 2 yet. The other calls take only integers.
    unsafe {
        check(syscall(SYS_CLOSE_RANGE, 3 as c_long, c_long::from(u32::MAX), 0 as c_long))?;
        if check(fork())? != 0 {
            _exit(0);
        }
        check(setsid())?;
    }
    become_subreaper()
}

/// Returns the child's PID in the parent, and `None` in the child.
pub fn fork_process() -> io::Result<Option<u32>> {
    // SAFETY: the process has one thread, so the child may run any code.
    let pid = check(unsafe { fork() })?;
    Ok((pid != 0).then(|| pid.unsigned_abs()))
}

/// Ends a forked child without flushing the buffers that it has inherited.
pub fn exit_immediately() -> ! {
    // SAFETY: the call takes only an integer.
    unsafe { _exit(0) }
}

/// Makes this process the parent of its orphaned descendants.
pub fn become_subreaper() -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { prctl(PR_SET_CHILD_SUBREAPER, 1 as c_ulong) }).map(drop)
}

/// Replaces stdin, stdout and stderr with the null device.
pub fn close_stdio() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    for fd in 0..=2 {
        // SAFETY: the standard descriptors stay open, so their users remain valid.
        check(unsafe { dup2(null.as_raw_fd(), fd) })?;
    }
    Ok(())
}

static WAKE_FD: AtomicI32 = AtomicI32::new(-1);
static IS_TERMINATING: AtomicBool = AtomicBool::new(false);

extern "C" fn handle_signal(number: c_int) {
    if number == SIGTERM {
        IS_TERMINATING.store(true, Ordering::Relaxed);
    }
    // SAFETY: `write` is async-signal-safe and reads one valid byte. It fails only if the pipe is
    // full, and then a wake-up is pending. `errno` is valid, and is restored for the interrupted code.
    unsafe {
        let errno = *__errno_location();
        write(WAKE_FD.load(Ordering::Relaxed), b"!".as_ptr().cast(), 1);
        *__errno_location() = errno;
    }
}

/// Returns a pipe that becomes readable on `SIGCHLD` and `SIGTERM`. Unlike the mask that a
/// signalfd needs, handlers are not inherited by containers.
pub fn watch_signals() -> io::Result<PipeReader> {
    let (reader, writer) = io::pipe()?;
    set_nonblocking(&reader)?;
    set_nonblocking(&writer)?;
    WAKE_FD.store(writer.into_raw_fd(), Ordering::Relaxed);
    // SAFETY: the handler is async-signal-safe, and the empty set has the size of `sigset_t`.
    unsafe {
        check(signal(SIGCHLD, handle_signal))?;
        check(signal(SIGTERM, handle_signal))?;
        check(sigprocmask(SIG_SETMASK, &[0; 16], ptr::null_mut()))?;
    }
    Ok(reader)
}

/// Returns whether `SIGTERM` has arrived.
pub fn is_terminating() -> bool {
    IS_TERMINATING.load(Ordering::Relaxed)
}

pub fn set_nonblocking(fd: &impl AsRawFd) -> io::Result<()> {
    // SAFETY: both commands take and return only integers.
    unsafe {
        let flags = check(fcntl(fd.as_raw_fd(), F_GETFL))?;
        check(fcntl(fd.as_raw_fd(), F_SETFL, flags | O_NONBLOCK)).map(drop)
    }
}

pub fn enter_new_namespace(kind: c_int) -> io::Result<()> {
    // SAFETY: the call takes only an integer.
    check(unsafe { unshare(kind) }).map(drop)
}

pub fn enter_namespace(namespace: &File, kind: c_int) -> io::Result<()> {
    // SAFETY: the call takes only integers.
    check(unsafe { setns(namespace.as_raw_fd(), kind) }).map(drop)
}

pub fn set_hostname(name: &str) -> io::Result<()> {
    // SAFETY: the pointer is valid for the given length.
    check(unsafe { sethostname(name.as_ptr(), name.len()) }).map(drop)
}

/// Returns a detached copy of the mounts at and below `source`.
pub fn clone_mount_tree(source: &Path) -> io::Result<File> {
    let source = CString::new(source.as_os_str().as_bytes())?;
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE;
    // SAFETY: the path is a live C string. The kernel creates the descriptor, so nothing else owns it.
    unsafe {
        let fd = check(syscall(SYS_OPEN_TREE, AT_FDCWD, source.as_ptr(), flags))?;
        Ok(File::from_raw_fd(fd as RawFd))
    }
}

pub fn set_mount_attributes(tree: &File, attributes: &MountAttributes, is_recursive: bool) -> io::Result<()> {
    let fd = c_long::from(tree.as_raw_fd());
    let flags = if is_recursive { AT_EMPTY_PATH | AT_RECURSIVE } else { AT_EMPTY_PATH };
    let size = size_of::<MountAttributes>();
    // SAFETY: the path is a C string, and the attributes are valid for the given size.
    check(unsafe { syscall(SYS_MOUNT_SETATTR, fd, c"".as_ptr(), flags, ptr::from_ref(attributes), size) }).map(drop)
}

pub fn attach_mount_tree(tree: &File, target: &Path) -> io::Result<()> {
    let fd = c_long::from(tree.as_raw_fd());
    let target = CString::new(target.as_os_str().as_bytes())?;
    // SAFETY: both paths are live C strings.
    check(unsafe { syscall(SYS_MOVE_MOUNT, fd, c"".as_ptr(), AT_FDCWD, target.as_ptr(), MOVE_MOUNT_F_EMPTY_PATH) })
        .map(drop)
}

/// Waits until a descriptor is ready, a signal arrives or the timeout expires.
pub fn wait(fds: &mut [PollFd], timeout: Option<Duration>) -> io::Result<()> {
    let timeout = timeout.map_or(-1, |timeout| c_int::try_from(timeout.as_millis()).unwrap_or(c_int::MAX));
    // SAFETY: the pointer is valid for the given number of elements.
    match check(unsafe { poll(fds.as_mut_ptr(), fds.len() as c_ulong, timeout) }) {
        Err(error) if error.kind() != io::ErrorKind::Interrupted => Err(error),
        _ => Ok(()),
    }
}

/// Reaps one child that has exited, and returns its PID and status.
pub fn reap() -> Option<(u32, ExitStatus)> {
    let mut status = 0;
    // SAFETY: the pointer refers to a live integer.
    let pid = unsafe { waitpid(-1, &mut status, WNOHANG) };
    (pid > 0).then(|| (pid.unsigned_abs(), ExitStatus::from_raw(status)))
}

/// Waits for the child `pid`, and reaps any other that exits before it.
pub fn wait_for_child(pid: c_int) -> io::Result<ExitStatus> {
    let mut status = 0;
    // SAFETY: the pointer refers to a live integer.
    while check(unsafe { waitpid(-1, &mut status, 0) })? != pid {}
    Ok(ExitStatus::from_raw(status))
}

/// Returns the exit code as a shell reports it: 128 plus the signal's number for a killed process.
pub fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// Kills a child that has not been reaped. Its PID cannot have been reused, so this cannot fail.
pub fn kill_child(pid: u32) {
    // SAFETY: the call takes only integers.
    unsafe { kill(pid.cast_signed(), SIGKILL) };
}

pub fn resize_terminal(terminal: &File, size: TerminalSize) -> io::Result<()> {
    let window: [u16; 4] = [size.rows, size.columns, 0, 0];
    // SAFETY: the array has the layout of `struct winsize`, which the request only reads.
    check(unsafe { ioctl(terminal.as_raw_fd(), TIOCSWINSZ, window.as_ptr()) }).map(drop)
}

/// Sets the size of a socket's send buffer, even above the host's limit.
pub fn force_send_buffer(socket: &UnixStream, bytes: c_int) -> io::Result<()> {
    let length = size_of::<c_int>() as u32;
    // SAFETY: the pointer refers to a live integer of that length, which the call only reads.
    check(unsafe { setsockopt(socket.as_raw_fd(), SOL_SOCKET, SO_SNDBUFFORCE, &bytes, length) }).map(drop)
}

/// Receives a descriptor that has already been sent.
pub fn receive_descriptor(socket: &UnixStream) -> io::Result<File> {
    let mut data = [0; 256];
    let mut vector = IoVector { base: data.as_mut_ptr(), length: data.len() };
    let mut control = DescriptorMessage { length: 0, level: 0, kind: 0, fd: -1 };
    let mut header = MessageHeader {
        name: ptr::null_mut(),
        name_length: 0,
        vectors: &mut vector,
        vector_count: 1,
        control: &mut control,
        control_length: size_of::<DescriptorMessage>(),
        flags: 0,
    };
    // SAFETY: every pointer in the header refers to a live buffer of the stated size.
    check(unsafe { recvmsg(socket.as_raw_fd(), &mut header, MSG_DONTWAIT | MSG_CMSG_CLOEXEC) })?;
    if control.level != SOL_SOCKET || control.kind != SCM_RIGHTS || control.fd < 0 {
        return Err(io::Error::other("the message has no descriptor"));
    }
    // SAFETY: the kernel has just created the descriptor, so nothing else owns it.
    Ok(unsafe { File::from_raw_fd(control.fd) })
}

pub fn now() -> UnixNanos {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    UnixNanos(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
}
