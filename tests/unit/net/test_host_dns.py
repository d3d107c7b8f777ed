"""The DNS servers of hosts as people have them: with a stub, or none."""

from pathlib import Path

import pytest

from plait.net.ip.host_dns import of_containers, of_host
from plait.wire.resolv_conf import ServerOptions

ETC, RESOLVED, MANAGED, DNSMASQ = (
    "etc/resolv.conf",
    "run/systemd/resolve/resolv.conf",
    "run/NetworkManager/no-stub-resolv.conf",
    "run/dnsmasq/resolv.conf",
)


@pytest.mark.parametrize(
    ("files", "host", "containers"),
    [
        ({ETC: "192.0.2.1"}, ["192.0.2.1"], ["192.0.2.1"]),
        (
            {ETC: "127.0.0.53", RESOLVED: "192.0.2.1 fd00::1"},
            ["127.0.0.53"],
            ["192.0.2.1", "fd00::1"],
        ),
        ({ETC: "127.0.1.1", MANAGED: "192.0.2.1"}, ["127.0.1.1"], ["192.0.2.1"]),
        ({ETC: "::1", DNSMASQ: "192.0.2.1"}, ["::1"], ["192.0.2.1"]),
        # resolved runs, and its own upstream is another stub.
        (
            {ETC: "127.0.0.53", RESOLVED: "127.0.0.1", DNSMASQ: "192.0.2.1"},
            ["127.0.0.53"],
            ["192.0.2.1"],
        ),
        ({ETC: "127.0.0.1 192.0.2.1"}, ["127.0.0.1", "192.0.2.1"], ["192.0.2.1"]),
        ({ETC: "fe80::1%eth0"}, ["fe80::1%eth0"], []),
        ({}, ["127.0.0.1"], []),
    ],
)
def test_containers_get_the_servers_behind_a_stub_resolver(
    tmp_path: Path, files: dict[str, str], host: list[str], containers: list[str]
) -> None:
    for name, named in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("".join(f"nameserver {each}\n" for each in named.split()))
    assert of_host(tmp_path) == (tuple(host), ServerOptions())
    assert of_containers(tmp_path) == tuple(containers)
