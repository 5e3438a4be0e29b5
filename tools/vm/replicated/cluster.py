"""Two members and a witness on a bridge. Everything here runs inside the cluster's namespaces."""

import json
import os
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

from .machine import HERE, HOST_ADDRESS, Machine
from .process import PATIENCE_SECONDS, Background, Failure, ensure, run, say, wait_for

T = TypeVar("T")
Json = dict[str, Any]

# A partition spares SSH and the node ports, so that clients can still write to the isolated machine.
PARTITION_RULES = """
table ip partition {
  chain input {
    type filter hook input priority 0
    tcp sport { 22, 30000-32767 } accept
    ip saddr ADDRESS drop
  }
  chain output {
    type filter hook output priority 0
    tcp dport { 22, 30000-32767 } accept
    ip daddr ADDRESS drop
  }
}
"""


class Cluster:
    def __init__(self, state: Path) -> None:
        self.state = state
        self.machines = [Machine(state, 1), Machine(state, 2)]
        self.program = state / "package/usr/bin/quorate"
        self.witness = Background(state / "witness.pid")
        self.isolated_file = state / "isolated"
        os.environ["XDG_CONFIG_HOME"] = str(state / "config")

    def machine(self, name: str) -> Machine:
        for machine in self.machines:
            if machine.name == name:
                return machine
        raise Failure(f"'{name}' is neither vm1 nor vm2")

    def peer(self, machine: Machine) -> Machine:
        return self.machines[2 - machine.number]

    def on_both(self, action: Callable[[Machine], T]) -> list[T]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(action, self.machines))

    def create(self, deb: Path) -> None:
        run("ip", "link", "add", "lan", "address", "52:54:00:00:00:ff", "type", "bridge", "mcast_snooping", "0")
        run("ip", "address", "add", f"{HOST_ADDRESS}/24", "dev", "lan")
        run("ip", "link", "set", "lan", "up")
        for machine in self.machines:
            run("ip", "tuntap", "add", machine.tap, "mode", "tap")
            run("ip", "link", "set", machine.tap, "master", "lan", "up")

        say("preparing the disks")
        run("dpkg-deb", "--extract", deb, self.state / "package")
        archive = self.state / "postgres.tar"
        run(HERE / "postgres-image", archive)
        self.on_both(lambda machine: machine.create(deb, archive))
        say("booting")
        self.on_both(Machine.power_on)
        self.on_both(Machine.wait_for_boot)
        self.form()

    def form(self) -> None:
        say("creating the cluster")
        first, second = self.machines
        first.shell(f"quorate init --advertise {first.address}:7443")
        config = self.state / "config/quorate/config.toml"
        config.parent.mkdir(parents=True, mode=0o700)
        config.touch(mode=0o600)
        config.write_text(first.shell("cat ~/.config/quorate/config.toml"))
        self.start_witness("join", "--witness", self.create_token())
        second.shell(f"quorate join --service --advertise {second.address}:7443 {self.create_token()}")
        # The first power cut must not lose what the test itself has set up.
        self.on_both(lambda machine: machine.shell("sync"))
        self.wait_until_whole()
        say("the cluster is up")

    def create_token(self) -> str:
        return run(self.program, "--endpoint", f"{self.machines[0].address}:7443", "token", "create")

    def start_witness(self, *command: str) -> None:
        options = ("--name", "witness", "--data-dir", self.state / "witness", "--advertise", f"{HOST_ADDRESS}:7443")
        self.witness.start(self.state / "witness.log", self.program, *command, *options)

    def replace_program(self, binary: Path) -> None:
        self.witness.stop(signal.SIGTERM)
        self.program.unlink()
        run("strip", "-o", self.program, binary)
        self.start_witness("daemon")

        def replace(machine: Machine) -> None:
            machine.pipe(self.program, "cat >/usr/bin/quorate.new")
            machine.shell("cd /usr/bin; chmod 755 quorate.new; sync quorate.new; mv quorate.new quorate; sync .")
            machine.shell("systemctl restart quorate")

        self.on_both(replace)
        self.wait_until_whole()
        say("the daemons run the new program")

    def cli_command(self) -> list[str]:
        """Returns the CLI with the members that can answer, so that it never waits for the other one."""
        isolated = self.isolated_file.read_text() if self.isolated_file.exists() else None
        reachable = [machine for machine in self.machines if machine.is_on() and machine.name != isolated]
        return [str(self.program), *(f"--endpoint={machine.address}:7443" for machine in reachable)]

    def quorate(self, *arguments: str | Path, stdin: str = "", timeout: float = PATIENCE_SECONDS) -> str:
        return run(*self.cli_command(), *arguments, stdin=stdin, timeout=timeout)

    def read(self, *arguments: str) -> Any:
        return json.loads(self.quorate(*arguments, "-o", "json", "--request-timeout=10s"))

    def apply(self, manifest: Json) -> None:
        self.quorate("apply", "-f", "-", stdin=json.dumps(manifest))

    def isolate(self, machine: Machine) -> None:
        self.isolated_file.write_text(machine.name)
        run("nft", "-f", "-", stdin=PARTITION_RULES.replace("ADDRESS", machine.address))
        for member in self.machines:
            run("bridge", "link", "set", "dev", member.tap, "isolated", "on")

    def heal(self) -> None:
        """Ends the partition, and switches on the machines that are off."""
        run("nft", "flush", "ruleset")
        self.isolated_file.unlink(missing_ok=True)
        for machine in self.machines:
            run("bridge", "link", "set", "dev", machine.tap, "isolated", "off")
            if not machine.is_on():
                machine.power_on()

    def ensure_ready(self, name: str) -> None:
        node = self.read("get", "node", name)
        conditions = {condition["type"]: condition["status"] for condition in node["status"].get("conditions", [])}
        ensure(conditions.get("Ready") == "True", f"{name} is not Ready")
        taints = [taint["key"] for taint in node["spec"].get("taints", [])]
        ensure(not taints, f"{name} has the taints {taints}")

    def wait_until_whole(self) -> None:
        """Waits until the cluster can lose any one node."""

        def attempt() -> None:
            status = self.read("status")
            ensure(status["tolerates"], "the cluster tolerates no failure")
            for machine in self.machines:
                self.ensure_ready(machine.name)

        self.on_both(Machine.wait_for_boot)
        wait_for("all nodes", attempt, interval=2)

    def save_logs(self) -> None:
        def save(name: str, read: Callable[[], str]) -> None:
            try:
                text = read()
            except Failure as failure:
                text = str(failure)
            (self.state / f"{name}.log").write_text(text + "\n")

        journal = "journalctl --no-pager --merge --output=short-precise; cat /proc/drbd || true"
        self.on_both(lambda machine: save(f"{machine.name}-journal", lambda: machine.shell(journal, timeout=60)))
        for command in (["status"], ["volume", "list"], ["describe", "pods"], ["events"]):
            save("-".join(command), lambda: self.quorate(*command, timeout=15))
