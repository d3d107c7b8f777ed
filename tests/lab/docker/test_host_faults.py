"""Containers serve without a human while dockerd starts, the agent is down or the host's disk is full."""

import resource
import shutil
import signal
from contextlib import contextmanager, suppress

import pytest
from tests.lab.docker.containers import SERVE, fetch, logs, page, problems, says, start, taking
from tests.lab.docker.outage import needs_store
from tests.lab.failures.test_switch_restart import finish_start, restart_switch
from tests.lab.outside.ways import exit_of

from plait.diagnose.status import overview
from plait.lab.errors import CommandError
from plait.lab.image import PAGE
from plait.lab.switch import run
from plait.lab.waiting import wait_until

pytestmark = [pytest.mark.slow, needs_store("new groups and services")]


def crash(engine, name):
    engine.inside("sh", "-c", f"kill -KILL {engine.docker('inspect', '--format={{.State.Pid}}', name)}")


def test_containers_have_their_own_groups_while_dockerd_starts(lab, engines, network):
    web, h1 = network(hosts=("h1", "h2")), engines["h1"]
    lab.frontend.run(lambda intent: intent.groups.create("inner"))
    target = start(engines["h2"], web, "target", "--label=plait.groups=inner")
    probe = ("sh", "-c", f"ping -q -c 1 -W 3 {target} >/dev/null; echo $?; exec sleep 600")
    start(h1, web, "member", "--restart=always", "--label=plait.groups=inner", command=probe)
    start(h1, web, "outsider", "--restart=always", command=probe)

    def results(count):
        found = [logs(h1, name).split() for name in ("member", "outsider")]
        return all(len(lines) == count for lines in found) and [lines[-1] for lines in found]

    wait_until(lambda: results(1), "both have probed", every_s=0.5)
    h1.kill_dockerd(signal.SIGTERM)
    h1.start_dockerd()
    assert wait_until(lambda: results(2), "both have probed again", every_s=0.5) == ["0", "1"]
    h1.docker("rm", "--force", "member")
    engines["h2"].docker("rm", "--force", "target")
    lab.frontend.run(lambda intent: intent.groups.delete("inner"))


def test_a_switch_without_its_agent_passes_over_a_backend_that_has_ended(lab, engines, network, internet):
    # As on the kernel's datapath, the switch has the containers' own links.
    lab.host("h1").kill_agent(signal.SIGTERM)
    lab.host("h1").start_agent(docker=True, fast_path="off")
    lab.wait_ready("h1")
    web = network("--opt", f"plait.external={internet.name}", hosts=("h1", "h2"))
    h1, h2, labels = engines["h1"], engines["h2"], ("-lplait.service=shop:80", "-lplait.publish=8080:80")
    for engine, name in ((h1, "one"), (h1, "two"), (h2, "far")):
        start(engine, web, name, *labels, command=(*SERVE, "80"))
    start(h1, web, "client")
    wait_until(lambda: len(taking(lab, "shop")) == 3, "all backends serve")
    outside = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
    inside = lab.frontend.run(lambda intent: intent.services.get("shop")).ips[0]
    clients = [(str(h1.namespaces()["client"]), inside), (lab.outside.far, f"{outside}:8080")]
    wait_until(lambda: all(page(*client) for client in clients), "both clients are served")
    ports = {port.name: port for port in lab.frontend.run(lambda intent: intent.ports.list(network=web))}
    h1.host.kill_agent()
    try:
        for name in ("one", "two"):
            crash(h1, name)
        for name in ("one", "two"):
            state = ("get", "interface", ports[name].device, "link_state")
            wait_until(
                lambda state=state: "up" not in h1.host.switch.vsctl(*state),
                "Docker has given up on its plugin, and has taken the link down",
                timeout_s=120,
                every_s=0.5,
            )
        h1.host.switch.appctl("revalidator/wait")
        assert {fetch(*client) for client in clients * 20} == {PAGE.decode()}
        restart_switch(h1.host)
        assert "loaded" in finish_start(h1.host)
    finally:
        h1.host.start_agent(docker=True)
        lab.wait_ready("h1")

    def is_reported():
        return "shop" in {p.name for p in lab.frontend.run(lambda intent: overview(intent.store)).verdict}

    h2.docker("rm", "--force", "far")
    wait_until(is_reported, "the service of the crashed containers is a problem", timeout_s=60, every_s=0.5)
    h1.docker("rm", "one", "two")
    wait_until(lambda: not is_reported(), "the service of removed containers is none", every_s=0.5)


@contextmanager
def full_disk(host, folder):
    """Neither the agent nor the switch's database can write during the block."""
    switch, pid = host.switch, host.agent.id.pid
    database = switch.rundir / "conf.db"
    run(["mount", "-t", "tmpfs", "-o", f"size={database.stat().st_size + 2**20}", "tmpfs", str(folder)])
    switch.kill_ovsdb()
    database.symlink_to(shutil.move(database, folder))
    try:
        switch.start_ovsdb()
        with suppress(OSError):
            (folder / "filler").write_bytes(bytes(2**21))
        with pytest.raises(CommandError, match="No space"):  # noqa: PT012 - it fills the file's last page
            for number in range(100):
                switch.vsctl("--no-wait", "set", "open_vswitch", ".", f"external_ids:filler={number}")
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
        yield
    finally:
        switch.kill_ovsdb()
        database.unlink()
        shutil.copy(folder / database.name, database)
        run(["umount", str(folder)])
        switch.start_ovsdb()
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)


def test_a_container_that_restarts_while_the_disk_is_full_serves_afterwards(lab, engines, network, tmp_path):
    web, h1 = network(hosts=("h1",)), engines["h1"]
    target = start(h1, web, "target")
    start(h1, web, "crashing", "--restart=unless-stopped")
    with full_disk(h1.host, tmp_path):
        crash(h1, "crashing")
        wait_until(lambda: "'crashing'" in problems(lab, "h1"), "it is reported", timeout_s=60, every_s=0.5)
    ping = ("exec", "crashing", "ping", "-c", "1", "-W", "1", target)
    wait_until(lambda: says(h1, *ping), "it is connected", timeout_s=90, every_s=0.5)
    wait_until(lambda: problems(lab, "h1") == "ok", "no container has a problem")
