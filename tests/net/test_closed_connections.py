"""The kernel's own tracker says which connections are closed."""

import os
import subprocess
import sys

import pytest

COUNT = """
import socket, subprocess
from plait.net.conntrack import count_by_zone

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


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_closed_connections_are_counted_apart() -> None:
    assert subprocess.check_output(["unshare", "--net", sys.executable, "-c", COUNT]).split() == [b"6", b"3"]
