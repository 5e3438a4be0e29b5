"""The cluster, its faults, waiting, and the ledger of acknowledged writes. Runs only inside tools/sandbox."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

DIRECTORY = Path(__file__).resolve().parent
NODES = ["n1", "n2", "n3"]
PATIENCE_SECONDS = int(os.environ.get("PATIENCE", 300))
# The installed Debian system. The manifests mount its /usr.
ROOT = Path("/var/lib/apps")
HOME = Path("/var/lib/home")

T = TypeVar("T")
Object = dict[str, Any]


class Failure(Exception):
    """An unmet expectation, or a failed command. The first line is the summary."""


def log(message: str) -> None:
    print(time.strftime("%T"), message, file=sys.stderr, flush=True)


def expect(subject: str, found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"{subject}: expected {expected!r}, found {found!r}")


def command(*words: str | Path, stdin: str = "") -> str:
    """Runs a command to its successful end, and returns its output."""
    line = " ".join(map(str, words))
    try:
        result = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{line}` took over {PATIENCE_SECONDS} s") from error
    if result.returncode != 0:
        raise Failure(f"`{line}` exited with {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout.strip()


def wait_for(condition: str, probe: Callable[[], T | None]) -> T:
    """Returns the probe's first true value. A `Failure` counts as false until the deadline."""
    log(f"waiting for {condition}")
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            value = probe()
            if value:
                return value
            last = repr(value)
        except Failure as failure:
            last = str(failure)
        if time.monotonic() > deadline:
            raise Failure(f"waited {PATIENCE_SECONDS} s for {condition}\nlast result: {last}")
        time.sleep(2)


@dataclass
class Cluster:
    binary: Path
    installation: Path
    logs: Path

    def start(self) -> None:
        HOME.mkdir()
        os.environ["HOME"] = str(HOME)
        for variable in ("XDG_CONFIG_HOME", "KUBECONFIG"):
            os.environ.pop(variable, None)
        ROOT.mkdir()
        command("mount", "--bind", "--read-only", self.installation / "root", ROOT)
        self.quorate("dev", "up", "--nodes", str(len(NODES)), "--runtime", "native")
        self.quorate("dev", "load", self.installation / "image.tar")

    def quorate(self, *arguments: str | Path, stdin: str = "") -> str:
        return command(self.binary, *arguments, stdin=stdin)

    def apply(self, manifest: str) -> None:
        self.quorate("apply", "-f", DIRECTORY / manifest)

    def get(self, *arguments: str) -> Object:
        return json.loads(self.quorate("get", *arguments, "-o", "json"))

    def shell(self, pod: str, script: str) -> str:
        return self.quorate("exec", pod, "--", "sh", "-ec", script)

    def node_of(self, pod: str) -> str:
        return self.get("pod", pod)["spec"]["nodeName"]

    def ready_pods(self, selector: str) -> list[str]:
        pods = self.get("pods", "-l", selector)["items"]
        return sorted(pod["metadata"]["name"] for pod in pods if is_ready(pod))

    def wait_for_pods(self, selector: str, count: int) -> list[str]:
        def exactly_count() -> list[str] | None:
            pods = self.ready_pods(selector)
            return pods if len(pods) == count else None

        return wait_for(f"{count} ready pods with {selector}", exactly_count)

    def version(self, package: str) -> str:
        """Returns the upstream version of an installed Debian package."""
        version = command("chroot", ROOT, "dpkg-query", "--show", "--showformat=${source:Upstream-Version}", package)
        return version.partition("+")[0]

    @contextmanager
    def power_cut(self, node: str) -> Iterator[None]:
        log(f"cutting the power of {node}")
        self.quorate("dev", "kill", "--power", node)
        yield
        self.quorate("dev", "start", node)

    @contextmanager
    def partition(self, node: str) -> Iterator[None]:
        log(f"isolating {node}")
        rules = """table inet partition {
            chain inbound { type filter hook prerouting priority -500; iifname eth0 drop; }
            chain outbound { type filter hook postrouting priority 500; oifname eth0 drop; }
        }"""
        self.quorate("dev", "exec", node, "--", "nft", rules)
        yield
        self.quorate("dev", "exec", node, "--", "nft", "delete table inet partition")

    def save_logs(self) -> None:
        for daemon_log in Path("/var/lib/quorate-dev").glob("*/daemon.log"):
            try:
                shutil.copy(daemon_log, self.logs / f"{daemon_log.parent.name}.log")
            except OSError as error:
                log(f"failed to save {daemon_log}, perhaps because its host has no power: {error}")
        self.save("objects.yaml", "get", "nodes,pods,endpoints,persistentvolumeclaims", "-o", "yaml")
        self.save("events.txt", "get", "events")
        for pod in self.get("pods")["items"]:
            name = pod["metadata"]["name"]
            self.save(f"{name}.log", "logs", name, "--all-containers")

    def save(self, file: str, *arguments: str) -> None:
        try:
            output = self.quorate(*arguments)
        except Failure as failure:
            output = str(failure)
        (self.logs / file).write_text(output + "\n")


def is_ready(pod: Object) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def node_other_than(node: str) -> str:
    return next(other for other in NODES if other != node)


class Ledger:
    """The pod `ledger`, which writes the numbers 1, 2, 3, ... and records each acknowledged one."""

    def __init__(self, cluster: Cluster, node: str, write: str) -> None:
        """`write` is a shell script that stores $NUMBER, and succeeds only if that was acknowledged."""
        self.cluster = cluster
        self.times: dict[int, float] = {}
        cluster.quorate("create", "configmap", "ledger", f"--from-literal=write={write}")
        manifest = (DIRECTORY / "ledger.yaml").read_text()
        cluster.quorate("apply", "-f", "-", stdin=manifest.replace("NODE", node))
        self.wait_for_writes()

    def count(self) -> int:
        for line in self.cluster.quorate("logs", "ledger").splitlines():
            if line.startswith("acknowledged "):
                _, number, seconds = line.split()
                self.times[int(number)] = float(seconds)
        return len(self.times)

    def wait_for_writes(self, more: int = 20) -> None:
        self.cluster.wait_for_pods("app=ledger", 1)
        target = self.count() + more
        wait_for(f"{more} more acknowledged writes", lambda: self.count() >= target)

    def stop(self) -> None:
        self.cluster.shell("ledger", "touch /tmp/stop")
        wait_for("the last write", lambda: self.cluster.quorate("logs", "ledger").endswith("stopped"))
        self.count()

    def missing_from(self, stored: str) -> list[int]:
        """Returns the acknowledged numbers that are not among the words of `stored`."""
        return sorted(self.times.keys() - set(map(int, stored.split())))

    def verify(self, stored: str) -> str:
        """Fails if a write is lost, and returns the figures otherwise."""
        expect("lost writes", self.missing_from(stored), [])
        times = sorted(self.times.values())
        pause = max(later - earlier for earlier, later in zip(times, times[1:]))
        return f"0 of {len(times)} acknowledged writes lost, longest pause {pause:.0f} s"
