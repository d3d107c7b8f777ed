"""A real Nova boots a Linux guest on hosts with a cluster's defaults. The tests share it."""

import json
import os
import re
from collections.abc import Iterator

import pytest

from plait.intent import Intent
from plait.lab.host import METADATA_ADDRESSES, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.entities import Port
from tests.cloud.cloud import PROJECT, keep_logs
from tests.cloud.neutron import DOCUMENTATION
from tests.nova.deployment import Deployment
from tests.server.test_commands import OUTSIDE
from tests.support.daemons.libvirt import BOOT_S, COMMAND_LINE, INITRD, KERNEL, Shell, accepts

_GUIDE = DOCUMENTATION.with_name("nova.md").read_text()
NETWORK, BOOT, MIGRATE = (
    [line.removeprefix("openstack ") for line in block.splitlines()]
    for block in re.findall(r"^```sh controller\n(.*?)^```", _GUIDE, re.M | re.S)
)
FLOATING, USER_DATA = "203.0.113.210", "#cloud-config"


@pytest.fixture(scope="module")
def cloud() -> Iterator[Deployment]:
    with Lab.up(f"nova{os.getpid()}", hosts=2, cluster=True, outside=True) as lab:
        try:
            cloud = Deployment(lab)
            cloud.start()
            upload_image(cloud)
            cloud.run(*OUTSIDE, "flavor create small --ram 192 --disk 1")
            cloud.run(*NETWORK)
            boot(cloud)
            yield cloud
        finally:
            keep_logs(lab.directory)


def upload_image(cloud: Deployment) -> None:
    def upload(name: str, kind: str, data: bytes, **properties: str) -> str:
        formats = {"disk_format": kind, "container_format": "bare" if kind == "raw" else kind}
        return cloud.api.image.create_image(name, data=data, **formats, **properties).id

    kernel = upload("kernel", "aki", KERNEL.read_bytes())
    initrd = upload("initrd", "ari", INITRD.read_bytes())
    boots = {"kernel_id": kernel, "ramdisk_id": initrd, "os_command_line": COMMAND_LINE}
    upload("linux", "raw", bytes(1 << 20), hw_vif_model="e1000", **boots)


def boot(cloud: Deployment) -> None:
    (file := cloud.lab.directory / "cloud.yaml").write_text(USER_DATA)
    cloud.run(*(each.replace("cloud.yaml", str(file)) for each in BOOT))


def shell(cloud: Deployment) -> Shell:
    return Shell(cloud.lab.outside.far, FLOATING)


def server(cloud: Deployment):
    return next(cloud.api.compute.servers(name="vm-1"))


def port(cloud: Deployment) -> Port:
    return cloud.lab.frontend.run(lambda intent: Intent(intent.store, project=PROJECT).ports.list())[0]


def faults(cloud: Deployment) -> set[str]:
    status = cloud.lab.host("h1").run("sh", "-c", f"{plait_command()} status -o json || true")
    return {each["code"] for each in json.loads(status)["problems"]}


def test_the_guest_has_its_lease_and_metadata_and_is_reached_at_its_floating_ip(cloud: Deployment) -> None:
    fetch = f"wget -qO- http://{METADATA_ADDRESSES[0]}/openstack/latest"
    with shell(cloud) as guest:
        assert f"inet {port(cloud).ips[0]}/24" in guest.run("ip address show eth0")
        assert json.loads(guest.run(f"{fetch}/meta_data.json"))["uuid"] == server(cloud).id
        assert guest.run(f"{fetch}/user_data") == USER_DATA
        assert guest.downloads(cloud.lab.outside.far, FAR_V4)


def test_a_rule_opens_a_port_of_the_guest_until_it_is_removed(cloud: Deployment) -> None:
    far, network = cloud.lab.outside.far, cloud.api.network
    with shell(cloud):
        assert not accepts(far, FLOATING, 23)
    group = network.find_security_group("servers").id
    rule = network.create_security_group_rule(security_group_id=group, direction="ingress", protocol="tcp")
    wait_until(lambda: accepts(far, FLOATING, 23), "the rule admits the connection", timeout_s=60)
    network.delete_security_group_rule(rule)
    wait_until(lambda: not accepts(far, FLOATING, 23), "the port is closed again", timeout_s=60)


def test_the_target_of_a_live_migration_takes_the_port_and_a_connection_survives(cloud: Deployment) -> None:
    before = port(cloud)
    (target,) = cloud.lab.hosts.keys() - {before.host}
    with shell(cloud) as guest:
        cloud.run(*MIGRATE)
        wait_until(
            lambda: server(cloud).compute_host == target, "Nova has moved", timeout_s=BOOT_S, every_s=3
        )
        assert guest.run("echo there") == "there"
        assert guest.run(f"wget -qO- http://{METADATA_ADDRESSES[0]}/openstack/latest/user_data") == USER_DATA
    assert "port follows its machine" in cloud.lab.host(target).agent_log.read_text()
    wait_until(lambda: not port(cloud).migration, "the driver has ended the migration", timeout_s=60)
    assert (port(cloud).id, port(cloud).host, port(cloud).sequence) == (
        before.id,
        target,
        before.sequence + 1,
    )
    wait_until(
        lambda: cloud.api.network.get_port(before.name).status == "ACTIVE", "the port is up", every_s=1
    )
    assert not accepts(cloud.lab.outside.far, FLOATING, 23)
    cloud.neutron.check()


def test_neutrons_default_mtu_is_reported_on_hosts_that_encrypt(cloud: Deployment) -> None:
    assert faults(cloud) == {"machine-mtu"}
    cloud.api.network.update_network(cloud.api.network.find_network("inside"), mtu=1370)
    wait_until(lambda: not faults(cloud), "all is well", timeout_s=60, every_s=3)


def test_a_stopped_machine_is_no_problem_with_its_tap_and_without(cloud: Deployment) -> None:
    """Nova keeps the tap of a stopped machine, until its host reboots."""
    stopped, network = port(cloud), cloud.api.network
    host = cloud.lab.host(stopped.host)
    network.update_network(network.find_network("inside"), mtu=1370)
    cloud.api.compute.stop_server(server(cloud))
    wait_until(lambda: server(cloud).status == "SHUTOFF", "Nova has stopped it", timeout_s=BOOT_S, every_s=3)
    assert "NO-CARRIER" in host.run("ip", "link", "show", stopped.device)
    assert not faults(cloud)
    host.run("ip", "link", "delete", stopped.device)
    wait_until(lambda: network.get_port(stopped.name).status == "DOWN", "it is down", timeout_s=60, every_s=1)
    assert not faults(cloud)
    cloud.api.compute.start_server(server(cloud))
    with shell(cloud) as guest:
        assert guest.run("echo again") == "again"


def test_a_host_that_nova_names_with_its_domain_is_logged(cloud: Deployment) -> None:
    network = cloud.api.network
    unbound = network.create_port(
        network_id=network.find_network("inside").id, binding_host_id="h1.example.org"
    )
    network.delete_port(unbound)
    assert "no host 'h1.example.org', but one called 'h1'" in cloud.neutron.log.read_text()
