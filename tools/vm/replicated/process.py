"""Child processes, waiting and progress messages."""

import contextlib
import os
import select
import shlex
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

PATIENCE_SECONDS = float(os.environ.get("PATIENCE", "300"))
STARTED = time.monotonic()


class Failure(Exception):
    """A command has failed, or an expectation is not met."""


def say(message: str) -> None:
    print(f"[{time.monotonic() - STARTED:4.0f}s] {message}", flush=True)


def ensure(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def run(*command: str | Path, stdin: str = "", timeout: float = PATIENCE_SECONDS) -> str:
    """Returns the output of a command that must succeed."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=timeout)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{shlex.join(words)}` did not finish within {timeout:.0f} s") from error
    output = (result.stdout[-2000:] + result.stderr).strip()
    ensure(result.returncode == 0, f"`{shlex.join(words)}` exited with {result.returncode}: {output}")
    return result.stdout.strip()


def wait_for(what: str, attempt: Callable[[], T], interval: float = 1.0, patience: float = PATIENCE_SECONDS) -> T:
    """Repeats `attempt` until it raises no `Failure`. A long wait says what it waits for."""
    started = reported = time.monotonic()
    while True:
        try:
            return attempt()
        except Failure as failure:
            now = time.monotonic()
            if now - started > patience:
                raise Failure(f"waited {now - started:.0f} s for {what}: {failure}") from failure
            if now - reported > 30:
                reported = now
                say(f"  waiting for {what}: {str(failure)[-400:]}")
        time.sleep(interval)


class Background:
    """A process that outlives the command that starts it."""

    def __init__(self, pid_file: Path) -> None:
        self.pid_file = pid_file

    def start(self, log: Path, *command: str | Path) -> None:
        with log.open("ab") as output:
            child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        self.pid_file.write_text(f"{child.pid} {start_time(child.pid)}")

    def pid(self) -> int | None:
        """Returns the ID of the process while it runs. The start time tells it from a later one with that ID."""
        if not self.pid_file.exists():
            return None
        pid, started = self.pid_file.read_text().split()
        return int(pid) if start_time(int(pid)) == started else None

    def stop(self, how: signal.Signals) -> None:
        """Sends a signal, and waits until all threads have exited and the files are closed."""
        pid = self.pid()
        if pid is None:
            return
        with contextlib.suppress(ProcessLookupError), os.fdopen(os.pidfd_open(pid)) as handle:
            signal.pidfd_send_signal(handle.fileno(), how)
            exited, _, _ = select.select([handle], [], [], PATIENCE_SECONDS)
            ensure(exited, f"process {pid} of {self.pid_file} did not exit on {how.name}")


def start_time(pid: int) -> str | None:
    """Returns when a process started, in clock ticks, or `None` if it has exited."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if fields[0] == "Z" else fields[19]
