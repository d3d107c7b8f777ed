"""The status beside a QEMU that ends, and takes its tap along. The machine needs no guest for that."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from uuid import uuid4

import pytest

from plait.diagnose.status import overview
from plait.intent import PortSpec
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.networks.libvirt import interface_id

UUID = "0a1b2c3d-4e5f-4000-8000-000000000000"
NOVAS_TAP, LIBVIRTS_TAP = f"tap{UUID[:11]}", "vnet0"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(hosts=1) as lab:
        lab.start_agents(timeout_s=90)
        lab.network("web", "10.0.0.0/24")
        yield lab


@contextmanager
def machine(lab: Lab, tap: str) -> Iterator[None]:
    host = lab.host("h1")
    qemu = (
        f"qemu-system-x86_64 -S -nodefaults -display none -m 16 -nic tap,ifname={tap},script=no,downscript=no"
    )
    with subprocess.Popen(["ip", "netns", "exec", host.namespace, *qemu.split()]) as process:
        try:
            wait_until(lambda: tap in host.run("ip", "link"), "QEMU has its tap", timeout_s=60)
            host.run("ip", "link", "set", tap, "up")
            yield
        finally:
            process.terminate()


def expect_well(lab: Lab, *, shut_off: int) -> None:
    def shown() -> tuple:
        seen = lab.frontend.run(lambda intent: overview(intent.store))
        return seen.verdict, [notice.code for notice in seen.coded_notices]

    wanted = (), ["port-down"] * shut_off
    with suppress(WaitedInVain):
        wait_until(lambda: shown() == wanted, "the status follows", timeout_s=60, every_s=0.5)
    assert shown() == wanted


@pytest.mark.slow
def test_the_port_of_a_machine_that_is_shut_off_is_a_notice_until_the_next_start(lab: Lab) -> None:
    host, of_nova = lab.host("h1"), PortSpec(name=UUID, network="web", host="h1", device=NOVAS_TAP)
    lab.frontend.run(lambda intent: intent.ports.create(of_nova))
    port = lab.frontend.run(lambda intent: intent.ports.create(PortSpec(name="vm", network="web")))
    for _ in range(2):
        with machine(lab, NOVAS_TAP), machine(lab, LIBVIRTS_TAP):
            host.plug(LIBVIRTS_TAP, f"iface-id={interface_id(port.id)}")
            wait_until(lambda: lab.frontend.run(lambda intent: intent.ports.get("vm")).host, "it is bound")
            expect_well(lab, shut_off=0)
        expect_well(lab, shut_off=2)
        host.switch.vsctl("del-port", LIBVIRTS_TAP)  # As libvirt does after the end of QEMU.
        expect_well(lab, shut_off=2)


def test_a_tap_that_has_left_the_bridge_is_a_problem_until_its_machine_stops(lab: Lab) -> None:
    def codes() -> set[str]:
        status = json.loads(host.run("sh", "-c", f"{plait_command()} status -o json || true"))
        return {each["code"] for each in status["problems"]}

    host, mac = lab.host("h1"), "52:54:00:07:00:10"
    lab.frontend.run(lambda intent: intent.ports.create(PortSpec(name="lost", network="web", mac=mac)))
    host.run("sh", "-ec", "ip tuntap add vnet7 mode tap; ip link set vnet7 address fe:54:00:07:00:10 up")
    host.plug("vnet7", f"iface-id={uuid4()}", f'attached-mac="{mac}"')
    wait_until(lambda: lab.frontend.run(lambda intent: intent.ports.get("lost")).host, "it is bound")
    port = lab.frontend.run(lambda intent: intent.ports.get("lost"))
    lab.frontend.run(lambda intent: intent.ports.wait_up(port, timeout_s=60))
    host.switch.vsctl("del-port", "vnet7")
    wait_until(lambda: "machine-outside-bridge" in codes(), "it is reported", timeout_s=60, every_s=1)
    host.run("ip", "link", "del", "vnet7")
    wait_until(lambda: not codes(), "the report has ended", timeout_s=60, every_s=1)
    lab.frontend.run(lambda intent: intent.ports.delete("lost"))


@pytest.mark.slow
def test_a_device_without_a_port_is_a_notice_until_its_remedy_is_followed(lab: Lab) -> None:
    def notices() -> list[str]:
        seen = lab.frontend.run(lambda intent: overview(intent.store))
        return [notice.remedy for notice in seen.coded_notices if notice.code != "port-down"]

    client = lab.endpoint("client", network="web", host="h1")
    stray = lab.plain_endpoint("stray", "h1", mac="52:54:00:07:00:11", addresses=("10.0.0.200/24",))
    stray.host.plug(stray.device)
    wait_until(notices, "it is reported", timeout_s=60, every_s=1)
    remove, create = re.findall(r"'(.*?)'", notices()[0])[:2]
    stray.host.switch.vsctl(*remove.split()[1:])
    create = create.replace("NAME", "stray --address 10.0.0.200").replace("NETWORK", "web")
    stray.host.run("sh", "-c", create.replace("MAC", stray.mac).replace("plait", plait_command(), 1))
    wait_until(lambda: stray.reaches(client.v4) and not notices(), "it is connected", timeout_s=60)
