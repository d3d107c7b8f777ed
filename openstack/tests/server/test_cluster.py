"""Neutron runs as an ordinary user on an ordinary member of a `plait cluster`. The hosts have no agents."""

import os
import re

from plait.lab.switch import run
from plait.lab.waiting import wait_until
from tests.cloud import cloud as clouds
from tests.cloud.neutron import DOCUMENTATION, Neutron
from tests.lab.installed.conftest import ROOT, Machine
from tests.lab.installed.test_membership import init, join, one_link

USER = "nobody"


def test_neutron_reaches_the_store_after_one_step_and_follows_keys_and_managers(monkeypatch) -> None:
    monkeypatch.setenv("PLAIT_LAB_DIR", "/dev/shm/plait-lab")  # Each host has its own /run.
    (step,) = re.findall(r"^setfacl -m u:neutron.*", DOCUMENTATION.read_text(), re.M)
    with clouds.not_started(f"oc{os.getpid()}") as neutron, one_link(ROOT) as boot:
        first, member, successor = boot(), boot(), boot()
        for_managers = init(first)
        join(member, "h2", first.shell("plait cluster token -q").split()[0])
        _start(neutron, member)
        api = neutron.connect()

        def wait_listed(kind: str, id: str, *, is_there: bool = True) -> None:
            command = f"plait -p openstack {kind} list"
            if is_there:
                command += " || true"  # The project exists only with its first object.
            wait_until(lambda: (id in member.shell(command)) == is_there, id, timeout_s=120, every_s=1)

        early = api.create_network()
        assert early.mtu == 1370
        wait_until(lambda: "can't read this host's key" in neutron.log.read_text(), "the log has the reason")
        member.shell(step.replace("neutron", USER))
        wait_listed("network", early.id)
        subnet, router = (
            api.create_subnet(network_id=early.id, ip_version=4, cidr="10.0.0.0/24"),
            api.create_router(),
        )
        api.add_interface_to_router(router, subnet.id)
        wait_listed("router", router.id)

        key = member.shell("sha256sum /etc/plait/pki/host.key")
        member.shell(_RENEW_NOW)
        assert member.shell("sha256sum /etc/plait/pki/host.key") != key
        join(successor, "h3", for_managers)
        member.shell("plait cluster renew")
        first.shell("plait cluster demote")
        late = api.create_network()
        wait_listed("network", late.id)
        api.delete_network(late)
        wait_listed("network", late.id, is_there=False)
        assert "neutron" not in member.run("plait", "status").stdout


_RENEW_NOW = """python -c '
from plait.cli.main import main
from plait.cluster.pki import certificates
certificates.needs_renewal = lambda *_: True
main()' cluster renew"""


def _start(neutron: Neutron, host: Machine) -> None:
    """Start Neutron without the tests' store and MTU, so that the guide's options count."""
    neutron.override({"plait": {"store": ""}, "ml2": {"path_mtu": 1420}})
    run(["chown", "-R", USER, str(neutron.directory)])
    neutron.directory.parent.chmod(0o755)
    inside = "nsenter", f"--mount=/proc/{host.pid}/ns/mnt", f"--net=/proc/{host.pid}/ns/net"
    inside += (f"--pid=/proc/{host.pid}/ns/pid_for_children",)
    neutron.launcher = (*inside, "setpriv", f"--reuid={USER}", "--regid=nogroup", "--clear-groups")
    neutron.run()
