"""A member's VM: its power, its disks and its shell."""

import signal
import subprocess
from pathlib import Path

from .process import PATIENCE_SECONDS, Background, Failure, ensure, run, wait_for

HERE = Path(__file__).resolve().parent
# The address of the bridge, which the witness and all clients use.
HOST_ADDRESS = "10.98.0.1"
# It has AES instructions, as nearly all real machines do.
CPU = "Westmere"
# These save CPU time. Without address randomisation, QEMU reuses the code that it has translated for earlier processes.
KERNEL_OPTIONS = (
    "console=ttyS0 quiet norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests "
    "apparmor=0 selinux=0 audit=0 no_timer_check tsc=reliable"
)


class Machine:
    def __init__(self, state: Path, number: int) -> None:
        self.number = number
        self.name = f"vm{number}"
        self.address = f"10.98.0.1{number}"
        self.tap = f"tap{number}"
        self.state = state
        self.image = state / "image"
        self.directory = state / self.name
        self.qemu = Background(self.directory / "qemu.pid")

    def create(self, deb: Path, archive: Path) -> None:
        run(HERE / "member-disk", self.image, deb, archive, self.directory, self.address, HOST_ADDRESS)
        run("truncate", "--size=2G", self.directory / "transfer")

    def is_on(self) -> bool:
        return self.qemu.pid() is not None

    def power_on(self) -> None:
        # The host's page cache outlives QEMU, so a power cut keeps every write that has reached the disk.
        self.qemu.start(
            self.state / f"{self.name}-console.log",
            *("env", f"CPU={CPU}", HERE.parent / "qemu", self.image, "-smp", "1"),
            *("-initrd", self.directory / "initrd", "-append", KERNEL_OPTIONS),
            *("-drive", f"file={self.directory}/disk,format=raw,if=virtio,cache=unsafe"),
            *("-drive", f"file={self.directory}/transfer,format=raw,if=virtio,readonly=on"),
            *("-netdev", f"tap,id=net,ifname={self.tap},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=net,mac=52:54:00:00:00:0{self.number},romfile="),
        )

    def cut_power(self) -> None:
        self.qemu.stop(signal.SIGKILL)
        self.close_ssh()

    def ssh_command(self) -> list[str]:
        # All commands share a connection, because a key exchange is slow on an emulated CPU.
        options = {
            "BatchMode": "yes",
            "ConnectTimeout": "10",
            "ControlMaster": "auto",
            "ControlPath": f"/run/ssh-{self.name}",
            "ControlPersist": "yes",
            "KexAlgorithms": "curve25519-sha256",
            "LogLevel": "ERROR",
            "ServerAliveInterval": "10",
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
        }
        flags = [f"-o{name}={value}" for name, value in options.items()]
        return ["ssh", "-F", "none", "-i", str(self.image / "key"), *flags, f"root@{self.address}"]

    def close_ssh(self) -> None:
        # This fails if there is no connection, which is the goal.
        subprocess.run(["ssh", "-O", "exit", *self.ssh_command()[1:]], capture_output=True)

    def shell(self, script: str, timeout: float = PATIENCE_SECONDS) -> str:
        """Returns the output of a script that must succeed."""
        ensure(self.is_on(), f"{self.name} is off; see {self.state}/{self.name}-console.log")
        try:
            return run(*self.ssh_command(), f"set -eo pipefail; {script}", timeout=timeout)
        except Failure as failure:
            raise Failure(f"on {self.name}: `{str(failure).partition('pipefail; ')[2]}") from failure

    def wait_for_boot(self) -> str:
        """Returns the ID of the boot."""
        return wait_for(f"{self.name} to boot", lambda: self.shell("cat /proc/sys/kernel/random/boot_id", timeout=20))

    def pipe(self, file: Path, command: str) -> None:
        """Feeds a file to a command. It travels on a disk, which is much faster than SSH."""
        with (self.directory / "transfer").open("r+b") as disk:
            size = disk.write(file.read_bytes())
        # The guest drops its cache of a block device when the device is closed.
        self.shell(f"dd if=/dev/vdb bs=1M count={size} iflag=count_bytes status=none | {command}")
