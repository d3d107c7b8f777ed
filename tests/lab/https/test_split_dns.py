"""A laptop with the real systemd-resolved, which `make proxies` unpacks into $RESOLVED_ROOT."""

import os
from collections.abc import Iterator

import pytest
from tests.lab.devices.laptop import Laptop, plait
from tests.lab.https.stage import Stage

from plait.lab.image import PAGE
from plait.lab.outside import FAR_V4
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until

ROOT = os.environ.get("RESOLVED_ROOT")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(ROOT is None, reason="systemd-resolved is not unpacked: see `make proxies`"),
]

# The daemon has its own /run, users and bus, so nothing is written to this machine.
_RESOLVED = """
set -e
cd "$0"  # It may be below /run.
mount --bind passwd /etc/passwd
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/resolved.conf.d
cp resolved.conf /run/systemd/resolved.conf.d/
exec ./unpacked lib/systemd/systemd-resolved
"""
_BUS = """<busconfig><listen>unix:abstract=laptop</listen><policy context="default"><allow user="*"/>
<allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


@pytest.fixture
def laptop(lab) -> Iterator[Laptop]:
    laptop = Laptop(lab)
    folder = laptop.folder
    settings = (
        f"LD_LIBRARY_PATH=$(echo {ROOT}/usr/lib/*-gnu/systemd) DBUS_SYSTEM_BUS_ADDRESS=unix:abstract=laptop"
    )
    files = {
        "bus.conf": _BUS,
        "passwd": "root:x:0:0::/:\nsystemd-resolve:x:65534:65534::/:",
        "resolv.conf": "nameserver 127.0.0.53",
        "resolved.conf": f"[Resolve]\nDNS={FAR_V4}\nFallbackDNS=\nLLMNR=no\nMulticastDNS=no",
        "unpacked": f'#!/bin/sh\n{settings} exec "{ROOT}/$@"',
        "resolvectl": f'#!/bin/sh\nexec {folder}/unpacked usr/bin/resolvectl "$@"',
    }
    for name, text in files.items():
        (folder / name).write_text(f"{text}\n")
        (folder / name).chmod(0o755)

    def start(name: str, *command: str):
        return spawn(laptop.command(command), name=name, journal=lab.journal.path, log=folder / f"{name}.log")

    bus = start("bus", "dbus-daemon", "--nofork", f"--config-file={folder}/bus.conf")
    wait_until(lambda: "@laptop" in laptop.run("ss -xl"), "the bus listens")
    resolved = start("resolved", "sh", "-c", _RESOLVED, str(folder))
    try:
        wait_until(lambda: FAR_V4 in laptop.run("resolvectl dns || true"), "systemd-resolved answers")
        yield laptop
    finally:
        resolved.kill()
        bus.kill()


def test_only_the_names_of_plait_are_resolved_by_the_tunnel(lab, stage: Stage, laptop: Laptop) -> None:
    site, network = stage.name(), stage.network()
    address = stage.run(network, "app", f"plait.http={site}", "plait.http.allow=devices")
    wait_until(lambda: " ok " in plait(lab, "http list").stdout, "the site is well", timeout_s=40)
    config = plait(lab, f"device add ana --network {network} --split-dns").stdout
    try:
        laptop.up(config)
        wait_until(lambda: laptop.run(f"curl -sm 2 {address} || true"), "the tunnel works", timeout_s=30)
        for name in ("app", f"app.{network}.plait.internal"):
            assert address in laptop.run(f"resolvectl query -4 {name}")
        assert laptop.run(f"curl -s https://{site}").strip() == PAGE.decode().strip()
        assert laptop.run("resolvectl default-route tunnel").strip().endswith("no")
    finally:
        plait(lab, "device delete ana")
    wait_until(lambda: not laptop.run(f"curl -sm 1 {address} || true"), "the tunnel is cut")
    assert stage.h1 in laptop.run(f"getent ahostsv4 {stage.name()}")
