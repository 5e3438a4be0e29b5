"""The commands of `tools/vm/cluster`.

One process holds the cluster's network, mount and PID namespaces, and each command enters them.
Killing that process therefore ends everything that the cluster has started.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from .checks import CHECKS, run_checks
from .cluster import Cluster
from .machine import HERE
from .process import Background, Failure, ensure, wait_for

TOOLS = HERE.parent.parent
# The shell is PID 1, and reaps the processes that earlier commands have left running.
INIT = 'mount -t tmpfs tmpfs /run && ip link set lo up && touch "$0/ready" && while :; do sleep 3600; done'


def holder(state: Path) -> Background:
    return Background(state / "namespaces.pid")


def enter(state: Path, command: str, *arguments: str) -> int:
    pid = holder(state).pid()
    ensure(pid, f"no cluster runs in {state}; start one with `tools/vm/cluster up`")
    namespaces = [f"--net=/proc/{pid}/ns/net", f"--mount=/proc/{pid}/ns/mnt", f"--pid=/proc/{pid}/ns/pid_for_children"]
    program = [sys.executable, str(HERE.parent / "cluster"), "--inside", command, str(state), *arguments]
    return subprocess.call(["nsenter", *namespaces, f"--wd={os.getcwd()}", *program])


def up(state: Path, deb: str) -> int:
    ensure(Path(deb).is_file(), f"'{deb}' is not a file")
    state.mkdir(parents=True, exist_ok=True, mode=0o700)
    ensure(
        all(path.suffix == ".log" for path in state.iterdir()),
        f"{state} is in use; run `down`, or choose a new directory",
    )
    ensure(subprocess.call([TOOLS / "install", "vm"]) == 0, "packages are missing")
    image = subprocess.run([TOOLS / "vm/image"], stdout=subprocess.PIPE, text=True)
    ensure(image.returncode == 0, "the VM image is missing")
    (state / "image").symlink_to(image.stdout.strip())
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    holder(state).start(state / "namespaces.log", *unshare, "bash", "-c", INIT, state)
    wait_for("the namespaces", lambda: ensure((state / "ready").exists(), f"see {state}/namespaces.log"), interval=0.1)
    return enter(state, "up", deb)


def down(state: Path) -> None:
    ensure(holder(state).pid_file.exists(), f"{state} is not the directory of a cluster")
    holder(state).stop(signal.SIGKILL)
    for name in ("vm1", "vm2", "witness", "package", "config", "ledgers"):
        if (state / name).exists():
            shutil.rmtree(state / name)
    for name in ("image", "ready", "isolated", "postgres.tar", "witness.pid", "namespaces.pid"):
        (state / name).unlink(missing_ok=True)


def test(deb: str, checks: list[str]) -> int:
    state = Path(tempfile.mkdtemp(prefix="quorate-vm.", dir="/var/tmp"))
    try:
        status = up(state, deb) or enter(state, "check", *checks)
        if status != 0:
            enter(state, "logs")
    finally:
        if holder(state).pid_file.exists():
            down(state)
    ensure(status == 0, f"a step failed; see the logs in {state}")
    shutil.rmtree(state)
    return 0


def inside(cluster: Cluster, command: list[str]) -> int:
    match command:
        case ["up", deb]:
            cluster.create(Path(deb).resolve())
        case ["check", *names]:
            run_checks(cluster, names)
        case ["quorate", *arguments]:
            return subprocess.call([*cluster.cli_command(), *arguments])
        case ["ssh", name, *arguments]:
            return subprocess.call([*cluster.machine(name).ssh_command(), *arguments])
        case ["cut", name]:
            cluster.machine(name).cut_power()
        case ["isolate", name]:
            cluster.isolate(cluster.machine(name))
        case ["heal"]:
            cluster.heal()
            cluster.wait_until_whole()
        case ["replace", binary]:
            ensure(Path(binary).is_file(), f"'{binary}' is not a file")
            cluster.replace_program(Path(binary))
        case ["logs"]:
            cluster.save_logs()
        case _:
            raise Failure(f"'{' '.join(command)}' is not a command; see `tools/vm/cluster --help`")
    return 0


def dispatch(arguments: list[str], usage: str) -> int:
    if len(arguments) < 2:
        print(f"{usage}\nChecks: {' '.join(CHECKS)}")
        return 0 if arguments == ["--help"] else 2
    ensure(os.getuid() == 0 and os.uname().machine == "x86_64", "it needs root on an x86-64 machine")
    if arguments[0] in ("test", "check"):
        for name in arguments[2:]:
            ensure(name in CHECKS, f"'{name}' is not one of the checks: {' '.join(CHECKS)}")
    match arguments:
        case ["--inside", command, state, *rest]:
            return inside(Cluster(Path(state)), [command, *rest])
        case ["test", deb, *checks]:
            return test(deb, checks)
        case ["up", state, deb]:
            return up(Path(state).resolve(), deb)
        case ["down", state]:
            down(Path(state).resolve())
            return 0
    ensure(arguments[0] != "up", "`up` takes a directory and a package")
    return enter(Path(arguments[1]).resolve(), arguments[0], *arguments[2:])


def main(arguments: list[str], usage: str) -> int:
    try:
        return dispatch(arguments, usage)
    except Failure as failure:
        print(f"error: the VM cluster failed\n  because: {failure}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
