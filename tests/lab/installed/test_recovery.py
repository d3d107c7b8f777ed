"""`plait cluster recover` on machines with a real etcd. `make machines` adds agents and traffic."""

import pytest
from tests.lab.installed import test_membership
from tests.lab.installed.conftest import Machine
from tests.lab.installed.test_membership import (
    Boot,
    init,
    init_as_earlier_versions,
    join,
    members,
    refusal,
    warnings,
)

from plait.lab.waiting import wait_until

boot = test_membership.boot

CURRENT = "/var/lib/plait/standby/current.dump"
# The agent's task, until it has written one copy.
KEEP_COPY = """python -c 'if 1:
    import asyncio, os, pathlib
    from plait.cluster import files, options
    try:
        from plait.cluster.recovery import standby, standby_keeper
    except ImportError:  # An earlier release.
        from plait.cluster import standby, standby_keeper
    from plait.store.open import open_store
    async def keep(own):
        copies, end = standby.Copies(pathlib.Path("/var/lib/plait")), lambda fault: os._exit(bool(fault))
        await standby_keeper.Keeper(open_store(own["store"]), own["host"], copies, end).run()
    asyncio.run(asyncio.wait_for(keep(options.read(files.Files())), 60))'
"""
SERVICES = "plait-etcd.service plait-manager.service"


def token_of(manager: Machine) -> str:
    return manager.shell("plait cluster token -q").split()[0]


def networks(machine: Machine) -> list[str]:
    return machine.shell("plait network list -q").split()


def test_a_member_recovers_the_cluster_and_the_former_manager_joins_it(boot: Boot) -> None:
    h1, h2 = boot(), boot()
    init(h1, "--address 192.0.2.1")
    join(h2, "h2", former := token_of(h1))
    h2.shell(f"plait network create web; {KEEP_COPY}")
    assert "needs no recovery" in refusal(h2, "plait cluster recover")

    h1.shell(f"plait network create late; systemctl stop {SERVICES}")
    h2.run("bash", "-c", "echo plait-etcd.service >/run/kills; plait cluster recover")
    assert "'plait cluster recover' has not finished" in warnings(h2)
    h2.shell("echo plait-renew.service >/run/cancels")
    invitation = h2.shell("plait cluster recover 2>/dev/null; [ ! -e /run/cancels ]").strip()
    assert (members(h2), warnings(h2)) == ({"h2": "192.0.2.2"}, "")

    h1.shell(f"systemctl start {SERVICES}")
    assert "before the cluster's recovery" in refusal(h2, f"plait cluster join {former}")
    said = h1.shell(f"{invitation} --no-docker; ls /var/lib/plait-etcd/data.before-*/member")
    assert [line for line in said.splitlines() if "lost: " in line] == ["lost: network late was created"]
    assert (networks(h1), h1.path("/etc/plait/pki/ca.key").exists()) == (["web"], False)


@pytest.mark.slow
def test_a_cluster_at_the_usual_ports_gets_a_manager_that_recovers_it_for_a_member(boot: Boot) -> None:
    h1, h2, h3 = boot(), boot(), boot()
    join(h2, "h2", init_as_earlier_versions(h1))
    join(h3, "h3", token_of(h1))
    for each in (h2, h3):
        each.shell(KEEP_COPY)
    h1.shell("plait cluster renew; systemctl stop etcd.service plait-manager.service")
    assert "the manager at 192.0.2.2 is running" in refusal(h3, "plait cluster recover")

    h2.run("bash", "-c", "echo plait-agent.service >/run/kills; plait cluster recover")
    assert "recovered at 192.0.2.2 already" in refusal(h3, "plait cluster recover")
    h3.shell("plait cluster renew; plait network create meanwhile")
    h2.shell("plait cluster recover")
    assert networks(h3) == ["meanwhile"]
    assert "//192.0.2.2:2379?" in h3.path("/etc/plait/cluster.toml").read_text()

    assert "'plait cluster join TOKEN'" in refusal(h1, "plait cluster renew")
    h1.shell(f"plait cluster join {token_of(h2)} --no-docker; ls /var/lib/etcd/plait.before-*/member")
    assert networks(h1) == ["meanwhile"]


@pytest.mark.slow
def test_a_majority_keeps_its_store_and_takes_back_a_manager_that_has_recovered_alone(boot: Boot) -> None:
    h1, h2, h3 = boot(), boot(), boot()
    token = init(h1, "--address 192.0.2.1")
    join(h2, "h2", token)
    join(h3, "h3", token)
    h2.shell(KEEP_COPY)
    h1.shell("ip link set port2 nomaster")
    h2.shell("plait cluster recover; plait network create alone")
    h1.shell("ip link set port2 master switch")
    wait_until(lambda: "cluster is split" in h2.run("plait", "status").stdout, "h2 finds h1", timeout_s=90)
    assert "'plait cluster join TOKEN'" in refusal(h3, "plait cluster demote")

    h3.shell("plait cluster renew; [ -e /etc/plait/pki/ca.key ]; ! grep 192.0.2.2: /etc/plait/cluster.toml")
    assert "'plait cluster join TOKEN'" in refusal(h3, "plait cluster demote")
    assert "run 'plait cluster join --force TOKEN' on h2" in h3.run("plait", "status").stdout
    back = token_of(h1)
    assert "would lose: network alone was created" in join(h2, "h2", back, "--force --dry-run")
    assert "lost: network alone was created" in join(h2, "h2", back, "--force")
    assert (sorted(members(h1)), h2.path("/etc/plait/pki/ca.key").exists()) == (["h1", "h3"], False)
    assert "network alone was created" in h2.shell("plait cluster accept-losses")

    h1.shell("plait host delete h2")
    assert "this host was removed" in refusal(h2, "plait status")


@pytest.mark.slow
def test_files_restore_a_running_cluster_and_a_new_machine(boot: Boot) -> None:
    h1, h2, new = boot(), boot(), boot()
    init_as_earlier_versions(h1)
    h1.shell("plait network create web; plait store dump /run/plain; plait network delete web")
    join(h2, "h2", token_of(h1))
    h1.shell(f"{KEEP_COPY} head -c -9 {CURRENT} >/run/cut")
    for file, says in (("cut", "is damaged"), ("none", "No such file"), ("plain", "--force replaces")):
        assert says in refusal(h1, f"plait cluster recover --from /run/{file}")
    h1.shell("plait cluster recover --from /run/plain --force --dry-run")
    assert networks(h2) == []
    h1.shell(f"plait cluster recover --from /run/plain --force; {KEEP_COPY}")
    assert networks(h2) == ["web"]

    assert "no current standby copy" in refusal(new, "plait cluster recover")
    new.path("/run/copy").write_bytes(h1.path(CURRENT).read_bytes())
    command = "plait cluster recover --from /run/copy --name h1 --address 192.0.2.3"
    assert "the manager at 192.0.2.1 is running" in refusal(new, command)
    h1.shell(f"systemctl stop {SERVICES}")
    new.shell(command)
    join(h2, "h2", token_of(new))
    assert networks(h2) == ["web"]


@pytest.mark.slow
def test_a_member_does_not_follow_another_cluster_and_a_clone_leaves_its_original_alone(boot: Boot) -> None:
    h1, h2, other = boot(), boot(), boot()
    init(h1, "--address 192.0.2.1")
    join(h2, "h2", token_of(h1))
    assert "of another cluster" in refusal(h2, f"plait cluster join {init(other, '--address 192.0.2.3')}")

    record = "from plait.cluster.machine.machine import *; record(Path('/etc/plait'), '192.0.2.2')"
    h2.shell(f'python -c "{record}"; cp /etc/plait/pki/machine /run')
    test_membership.change_address(h2, "192.0.2.7")
    assert warnings(h2) == ""
    h2.shell("ip link set eth0 address 02:00:00:00:00:07")
    assert "has the disk of the host at 192.0.2.2" in warnings(h2)
    h2.shell("plait cluster set-address")
    assert warnings(h2) == ""
    h2.shell("cp /run/machine /etc/plait/pki; plait cluster leave")
    assert h1.shell("plait cluster status -q").split() == ["h1", "h2"]


@pytest.mark.slow
def test_a_host_that_is_promoted_before_it_learns_of_a_recovery_stays_a_manager(boot: Boot) -> None:
    h1, h2 = boot(), boot()
    token = init(h1, "--address 192.0.2.1")
    join(h2, "h2", token_of(h1))
    h1.shell(f"{KEEP_COPY} plait cluster recover --force")
    h2.shell(f"plait cluster promote {token}; plait cluster renew; plait network create web")
    assert h2.path("/etc/plait/pki/ca.key").exists()


@pytest.mark.slow
def test_the_service_of_a_returned_manager_leaves_the_recovered_etcd_alone(boot: Boot) -> None:
    h1, h2 = boot(), boot()
    join(h2, "h2", init(h1, "--address 192.0.2.1"))
    h2.shell(KEEP_COPY)
    h1.shell(f"plait cluster renew; systemctl stop {SERVICES}")
    h2.shell("plait cluster recover")
    assert "192.0.2.2:7954" in h1.path("/etc/plait/cluster.toml").read_text()

    def connections() -> str:
        return h1.shell("ss -Htn dst 192.0.2.2:7954")

    log = h1.path("/run/plait-manager.service.log")
    log.unlink()
    h1.shell("systemctl start plait-manager.service")
    wait_until(lambda: "trying again" in log.read_text() or connections(), "h1 tries", timeout_s=60)
    assert connections() == ""
