"""Checks that replication is closed to pods and encrypted."""

import ipaddress
import secrets
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor

from .cluster import Cluster
from .machine import Machine
from .process import ensure, say, wait_for
from .volumes import PORTS, replicated_database

ETH_P_ALL = 3
SO_RCVBUFFORCE = 33


def gateway(cluster: Cluster, machine: Machine) -> str:
    """Returns the node's own address in its pod CIDR."""
    return str(ipaddress.ip_network(cluster.read("get", "node", machine.name)["spec"]["podCIDR"])[1])


def ports(cluster: Cluster) -> None:
    """A pod cannot connect to the replication ports of either node."""
    database = replicated_database(cluster)
    # A connected DRBD does not listen, so a server stands in for it. Another one, just outside the
    # range, shows that the pod's probe works.
    closed, control = PORTS[-1], PORTS.stop
    for machine in cluster.machines:
        address = gateway(cluster, machine)
        servers = "; ".join(f"busybox httpd -h /usr/share/doc -p {address}:{port}" for port in (closed, control))
        machine.shell(f"systemd-run --quiet --collect --unit=listeners --remain-after-exit sh -ec '{servers}'")
        try:
            listens = "; ".join(f"ss --listening --tcp --numeric | grep {address}:{port}" for port in (closed, control))
            wait_for(f"the servers on {machine.name}", lambda: machine.shell(listens))
            probe = f"if nc -w 3 {address} $port -e /bin/busybox true 2>/dev/null; then echo $port; fi"
            reached = database.shell(f"for port in {closed} {control}; do {probe}; done").split()
            ensure(
                reached == [str(control)],
                f"the pod reached the ports {reached} on {machine.name}, instead of only {control}",
            )
        finally:
            machine.shell("systemctl stop listeners")


def capture(tap: socket.socket, addresses: set[bytes], stopped: threading.Event) -> list[bytes]:
    """Returns the IPv4 packets among some addresses."""
    packets: list[bytes] = []
    while True:
        try:
            frame = tap.recv(1 << 17)
        except TimeoutError:
            frame = b""
        if stopped.is_set():
            return packets
        if frame[12:14] == b"\x08\x00" and {frame[26:30], frame[30:34]} <= addresses:
            packets.append(frame[14:])


def is_plain_replication(packet: bytes) -> bool:
    header_bytes = (packet[0] & 0xF) * 4
    return packet[9] == socket.IPPROTO_TCP and any(
        port in PORTS for port in struct.unpack_from("!HH", packet, header_bytes)
    )


def encryption(cluster: Cluster) -> None:
    """What the database writes crosses the bridge, but not in plain text."""
    database = replicated_database(cluster)
    machine = database.wait_until_open()
    marker, rows, repeats = secrets.token_hex(16), 1000, 30
    # The members' own packets count, but so do those that they route for their pod CIDRs.
    sources = [
        [member.address for member in cluster.machines],
        [gateway(cluster, member) for member in cluster.machines],
    ]
    addresses = {socket.inet_aton(address) for pair in sources for address in pair}
    stopped = threading.Event()
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) as tap, ThreadPoolExecutor() as pool:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
        tap.settimeout(0.2)
        tap.bind((machine.tap, ETH_P_ALL))
        captured = pool.submit(capture, tap, addresses, stopped)
        try:
            create = f"create table marked as select repeat('{marker}', {repeats}) from generate_series(1, {rows})"
            database.query(machine, f"{create}; checkpoint; drop table marked;")
        finally:
            stopped.set()
    packets = captured.result()
    total = sum(map(len, packets))
    ensure(
        total >= len(marker) * repeats * rows, f"only {total} bytes crossed the bridge, which is less than was written"
    )
    ensure(
        not any(marker.encode() in packet for packet in packets), "the written data crossed the bridge in plain text"
    )
    ensure(not any(map(is_plain_replication, packets)), "DRBD's own connections cross the bridge")
    say(f"  {total >> 10} KiB crossed the bridge")
