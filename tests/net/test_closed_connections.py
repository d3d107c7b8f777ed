"""The kernel's own tracker says which connections are closed, and which have a translated source."""

import subprocess
import sys

from tests.support.privileges import privileged

COUNT = """
import socket, subprocess
from plait.net.netfilter.conntrack import count_by_zone

subprocess.run("ip link set lo up".split(), check=True)
chain = "chain c { type filter hook output priority raw; ct zone set 7; ct state new; }"
subprocess.run(["nft", "table ip t { %s; }" % chain], check=True)
server = socket.create_server(("127.0.0.1", 80))
pairs = [(socket.create_connection(("127.0.0.1", 80)), server.accept()[0]) for _ in range(5)]
for client, served in pairs[:3]:
    client.close()
    served.recv(1)
    served.close()
socket.socket(type=socket.SOCK_DGRAM).sendto(b"", ("127.0.0.1", 80))
print(*(counts[7] for counts in count_by_zone()))
"""


@privileged
def test_closed_connections_are_counted_apart() -> None:
    assert subprocess.check_output(["unshare", "--net", sys.executable, "-c", COUNT]).split() == [b"6", b"3"]


TRANSLATE = """
import socket, subprocess
from plait.net.netfilter.conntrack import source_nat

subprocess.run("ip link set lo up".split(), check=True)
dnat = "chain d { type nat hook output priority -100; udp dport 81 dnat to 127.0.0.9:80; }"
snat = "chain s { type nat hook postrouting priority 100; udp dport 80 snat to 127.0.0.5:20000; }"
subprocess.run(["nft", "table ip t { %s; %s; }" % (dnat, snat)], check=True)
for target in (("127.0.0.8", 80), ("127.0.0.1", 81), ("127.0.0.1", 82)):
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"", target)
for path, port, has_dnat in sorted(source_nat()):
    print(*path[:2], *map(socket.inet_ntoa, path[2:4]), path.destination_port, port, has_dnat)
"""


@privileged
def test_only_connections_with_a_translated_source_are_listed() -> None:
    output = subprocess.check_output(["unshare", "--net", sys.executable, "-c", TRANSLATE], text=True)
    assert output.splitlines() == [
        "0 17 127.0.0.5 127.0.0.8 80 20000 False",
        "0 17 127.0.0.5 127.0.0.9 80 20000 True",
    ]
