"""A client on each machine's node port that records which of its commits were acknowledged."""

import subprocess
import threading
import time
from dataclasses import dataclass

from .database import Database
from .machine import Machine
from .process import ensure, wait_for


@dataclass(frozen=True)
class Commit:
    id: int
    machine: str
    sent: float
    acknowledged: float


class Ledger:
    """Writes while it is entered. A file keeps the acknowledged IDs from one command to the next."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.file = database.cluster.state / "ledgers" / database.name
        self.file.parent.mkdir(exist_ok=True)
        self.file.touch()
        self.lock = threading.Lock()
        self.commits: list[Commit] = []
        # The number of connections that have failed after a commit.
        self.interruptions = 0
        self.stopped = threading.Event()
        self.clients: dict[str, subprocess.Popen[bytes]] = {}
        self.writers = [threading.Thread(target=self.write, args=[machine]) for machine in database.cluster.machines]

    def __enter__(self) -> "Ledger":
        for writer in self.writers:
            writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        with self.lock:
            self.stopped.set()
            for psql in self.clients.values():
                psql.kill()
        for writer in self.writers:
            writer.join()

    def write(self, machine: Machine) -> None:
        command, pipe = self.database.psql_command(machine), subprocess.PIPE
        while True:
            with self.lock:
                if self.stopped.is_set():
                    return
                psql = subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
                self.clients[machine.name] = psql
            with psql:
                has_committed = False
                # The guests need the cores too.
                while self.commit(psql, machine) and not self.stopped.wait(0.1):
                    has_committed = True
                psql.kill()
            with self.lock:
                self.interruptions += has_committed
            self.stopped.wait(0.5)

    def commit(self, psql: "subprocess.Popen[bytes]", machine: Machine) -> bool:
        assert psql.stdin and psql.stdout
        # IDs ascend, and differ between the writers.
        row = time.monotonic_ns() * 10 + machine.number
        sent = time.monotonic()
        try:
            # psql exits at an error, so it echoes the ID only after the commit.
            psql.stdin.write(f"insert into ledger values ({row});\n\\echo {row}\n".encode())
        except BrokenPipeError:
            return False
        if psql.stdout.readline() != f"{row}\n".encode():
            return False
        with self.lock, self.file.open("a") as file:
            file.write(f"{row}\n")
            self.commits.append(Commit(row, machine.name, sent, time.monotonic()))
        return True

    def acknowledged(self) -> set[int]:
        with self.lock:
            return {int(row) for row in self.file.read_text().split()}

    def commits_since(self, moment: float) -> list[Commit]:
        with self.lock:
            return [commit for commit in self.commits if commit.sent >= moment]

    def wait_for_commits(self, machine: Machine, since: float | None = None) -> Commit:
        """Waits until a machine has acknowledged several commits that were sent after a moment. Returns the first."""
        moment = time.monotonic() if since is None else since

        def attempt() -> Commit:
            commits = [commit for commit in self.commits_since(moment) if commit.machine == machine.name]
            ensure(len(commits) >= 3, f"{len(commits)} so far")
            return commits[0]

        return wait_for(f"commits on {machine.name}", attempt, interval=0.1)

    def stored(self, machine: Machine) -> set[int]:
        rows = wait_for("the ledger's rows", lambda: self.database.query(machine, "select id from ledger"))
        return {int(row) for row in rows.split()}

    def verify(self) -> Machine:
        """Checks that the database accepts commits and has all that it acknowledged. Returns its machine."""
        machine = self.database.wait_until_open()
        self.wait_for_commits(machine)
        expected = self.acknowledged()
        lost = sorted(expected - self.stored(machine))
        ensure(not lost, f"{len(lost)} of {len(expected)} acknowledged commits are lost, first {lost[:5]}")
        return machine

    def forget_after(self, last: int) -> None:
        """Forgets the commits that a restore has undone."""
        kept = sorted(row for row in self.acknowledged() if row <= last)
        self.file.write_text("".join(f"{row}\n" for row in kept))
