"""A stand-in for Open vSwitch's kernel datapath, which CI lacks: Linux's routing, with the same tracker.

    client ==== "client" [router] "server" ==== server, directly or by VXLAN

The router has a stateful firewall and a service address, in one zone. Tests run in its namespace.
"""

import fcntl
import os
import re
import socket
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.lab.fast_path.histories.busy import age_connections, assume_busy

from plait.features.fastpath.kernel.programs import KernelPrograms
from plait.features.fastpath.kernel.reviews import Reviews
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside

ZONE, VNI = 7, 42
SERVICE = {4: "10.0.9.9", 6: "fd00:9::9"}
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_RULES = f"""table inet t {{
    counter passed {{}}
    chain zones {{ type filter hook prerouting priority -300; meta l4proto tcp ct zone set {ZONE}; }}
    chain service {{
        type nat hook prerouting priority -100
        tcp dport 8080 ct mark set 5 ct label set 3
        tcp dport 8080 dnat ip to 10.0.2.2:80
        tcp dport 8080 dnat ip6 to [fd00:2::2]:80
    }}
    chain egress {{ type nat hook postrouting priority 100; }}
    chain rules {{
        type filter hook forward priority 0; policy drop
        ct state established counter name passed accept
        tcp flags syn accept
    }}
}}"""


def sh(lines: str) -> str:
    return subprocess.run(["sh", "-ec", lines], stdout=subprocess.PIPE, text=True, check=True).stdout


def _addressed(device: str, subnet: int, own: int) -> str:
    return f"""ip -batch - <<END
        link set {device} address 02:00:00:00:00:0{own} up
        address add 10.0.{subnet}.{own}/24 dev {device}
        address add fd00:{subnet}::{own}/64 dev {device} nodad
        neighbour add 10.0.{subnet}.{3 - own} lladdr 02:00:00:00:00:0{3 - own} dev {device}
        neighbour add fd00:{subnet}::{3 - own} lladdr 02:00:00:00:00:0{3 - own} dev {device}\nEND\n"""


@contextmanager
def namespace() -> Iterator[Path]:
    """Yield a namespace without a name, which ends with this process."""
    command = ["unshare", "--net", "sh", "-c", "echo; read never"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        yield Path(f"/proc/{holder.pid}/ns/net")


class Router:
    def __init__(self, stack: ExitStack, *, has_tunnel: bool) -> None:
        self._stack = stack
        self.ends = {name: stack.enter_context(namespace()) for name in ("client", "server")}
        self.devices = {"client": "port"} | ({"tunnel": "tunnel"} if has_tunnel else {"server": "port"})
        for name, end in self.ends.items():
            sh(f"ip link add {name} type veth peer name eth0 netns {end.parts[2]}")
        self._connect("client", "client", "eth0", 1)
        if has_tunnel:
            self._tunnel()
        else:
            self._connect("server", "server", "eth0", 2)
        sh(f"""nft '{_RULES}'; cd /proc/sys/net
            echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding netfilter/nf_conntrack_tcp_be_liberal""")

    def _connect(self, end: str, device: str, its_device: str, subnet: int) -> None:
        sh(_addressed(device, subnet, 1))
        routes = f"ip route add default via 10.0.{subnet}.1; ip route add default via fd00:{subnet}::1"
        self.run_at(end, _addressed(its_device, subnet, 2) + routes)

    def _tunnel(self) -> None:
        sh(_addressed("server", 3, 1) + "ip link add tunnel mtu 1450 type vxlan external dstport 4789")
        vxlan = f"ip link add tunnel mtu 1450 type vxlan id {VNI} remote 10.0.3.1 dstport 4789"
        self.run_at("server", _addressed("eth0", 3, 2) + vxlan)
        self._connect("server", "tunnel", "tunnel", 2)
        for server in ("10.0.2.2", "fd00:2::2"):
            sh(f"ip route add {server} encap ip id {VNI} dst 10.0.3.2 dev tunnel")

    def run_at(self, end: str, lines: str) -> None:
        inside(self.ends[end], lambda: sh(lines))

    def load(self) -> None:
        self.programs = KernelPrograms()
        self._stack.callback(self.programs.close)
        for name, kind in self.devices.items():
            self.programs.attach(device := socket.if_nametoindex(name), kind)
            self.programs.change_device(device, vni=VNI, learns=True)
        self.programs.forget(learns=True)
        self.reviews = Reviews(self.programs, lambda connection: ([ZONE], []))

    def map(self, name: str):
        return self.programs._object.map(name)

    def open(self, version: int = 4) -> "Pair":
        family = _FAMILIES[version]
        with inside(self.ends["server"], lambda: socket.create_server(("", 80), family=family)) as listener:
            client = inside(
                self.ends["client"], lambda: socket.create_connection((SERVICE[version], 8080), 10)
            )
            return Pair(*map(self._stack.enter_context, (client, listener.accept()[0])))

    def open_busy(self, version: int = 4) -> "Pair":
        pair = self.open(version)
        assume_busy(self.map("meters"))
        pair.chat(130)
        return pair

    def open_fast(self, version: int = 4) -> "Pair":
        pair = self.open_busy(version)
        self.sweep()
        assert pair.is_fast()
        return pair

    def sweep(self, after_s: int = 0) -> int:
        """Return the number of connections that were examined."""
        return len(list(self.reviews.sweep(lambda: time.monotonic_ns() + after_s * 10**9)))

    def age(self, seconds: int) -> None:
        age_connections({name: self.map(name) for name in ("ways", "streams")}, seconds)


class Pair:
    def __init__(self, client: socket.socket, server: socket.socket) -> None:
        self.client, self.server = client, server
        self._port = client.getsockname()[1]
        for end in (client, server):
            end.settimeout(10)
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def chat(self, rounds: int, size: int = 20) -> None:
        for sender, receiver in [(self.client, self.server), (self.server, self.client)] * rounds:
            sender.sendall(message := os.urandom(size))
            assert receiver.recv(size) == message

    def is_fast(self) -> bool:
        """Whether most packets go past the router."""
        before = passed()
        self.chat(100)
        wait_until(self._is_acknowledged, "the delayed acknowledgement has arrived")
        return passed() - before < 50

    def _is_acknowledged(self) -> bool:
        return not any(fcntl.ioctl(self.server, termios.TIOCOUTQ, bytes(4)))

    def delivers(self, sender: socket.socket, size: int = 20) -> bool:
        receiver = self.server if sender is self.client else self.client
        sender.sendall(bytes(size))
        receiver.settimeout(0.1)
        try:
            return bool(receiver.recv(size))
        except TimeoutError:
            return False
        finally:
            receiver.settimeout(10)

    def reset(self, end: socket.socket) -> None:
        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end.close()

    @property
    def tracked(self) -> tuple[int, str]:
        """The seconds that its entry has left, and the entry's state, ends and mark."""
        table = Path("/proc/thread-self/net/nf_conntrack").read_text()
        ((left_s, entry),) = set(re.findall(rf"tcp +6 (\d+) (.* sport={self._port} .* zone={ZONE})", table))
        return int(left_s), entry


def passed() -> int:
    return int(re.search(r"packets (\d+)", sh("nft list counter inet t passed"))[1])


def rule(text: str) -> None:
    sh(f"nft insert rule inet t rules {text}")
