"""Containers of podman and containerd: they come, find each other on all hosts, and leave nothing."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.lab.conftest import MakeNetwork
from tests.lab.frontends.pods import Pods
from tests.lab.frontends.runtimes import Podman, configure, containerd, ctr, root_of_containers
from tests.lab.frontends.test_plugging import nothing_is_left

from plait.diagnose.status import overview
from plait.frontends.engines import labels
from plait.intent.cluster.containers import read_containers
from plait.lab.host import plait_command
from plait.lab.image import write_image
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.networks.qos import Qos
from plait.model.security.policy import Action


@pytest.fixture
def folder() -> Iterator[Path]:
    """Not in pytest's: with sockets of more than 107 bytes podman waits 20 s for what it does not hear."""
    with tempfile.TemporaryDirectory(prefix="plait-") as made:
        yield Path(made)


@pytest.fixture
def root(folder: Path) -> Path:
    return root_of_containers(folder)


def test_podman_s_containers_find_each_other_by_name_and_leave_nothing(
    lab: Lab, network: MakeNetwork, root: Path, folder: Path
) -> None:
    net = network().id
    ours = {"type": "plait-cni", "network": net, "capabilities": {"ips": True, "mac": True, "aliases": True}}
    then = {"type": "tuning", "sysctl": {"net.ipv4.conf.eth0.log_martians": "1"}}
    second = lab.network("second", "10.1.0.0/24").id
    networks: dict[str, list[object]] = {
        "blue": [ours, then],
        "green": [ours | {"network": second}],
        "red": [ours | {"network": "nowhere"}],
    }
    with (
        Podman(lab.host("h1"), folder / "h1", root, networks) as h1,
        Podman(lab.host("h2"), folder / "h2", root, networks) as h2,
    ):
        asked = ("--network", "blue", "--ip", "10.0.0.77", "--mac-address", "02:00:00:00:00:77")
        asked += tuple(f"--network-alias=site{number}.test" for number in range(200))
        db = h1.run("--detach", "--name", "db", *asked, command="sleep 300")
        assert not db.returncode, db.stderr
        by_alias = h2.run("--rm", "--network", "blue", command="ping -c 1 -W 5 site199.test")
        assert "10.0.0.77" in by_alias.stdout, by_alias.stderr
        has = h1("exec", "db", "sh", "-c", "ip address; cat /proc/sys/net/ipv4/conf/eth0/log_martians").stdout
        assert "10.0.0.77/24" in has
        assert "02:00:00:00:00:77" in has
        assert has.splitlines()[-1] == "1", "what follows in the chain is done"

        client = h2.run("--rm", "--network", "blue", command="ping -c 3 -W 5 db")
        assert " 0% packet loss" in client.stdout, client.stdout + client.stderr
        assert not h1("network", "connect", "green", "db").returncode
        other = h2.run("--rm", "--network", "green", command="ping -c 3 -W 5 db")
        assert " 0% packet loss" in other.stdout, "it is found by each of its networks"
        assert "PING db (10.1.0." in other.stdout
        wait_until(lambda: listed(lab) == [("h1", "db", db.stdout.strip(), 2)], "'plait ps' has only db")

        lab.frontend.run(lambda intent: intent.groups.create("closed", egress=Action.DENY))
        labelled = ("--network", "blue", "--label", "plait.groups=closed")
        filtered = h2.run("--rm", *labelled, command="ping -c 1 -W 1 10.0.0.77")
        assert " 100% packet loss" in filtered.stdout, filtered.stdout + filtered.stderr
        for name, group in (("open", "--label=plait.groups=closed"), ("plain", "--label=tier=web")):
            guest = h1.run("--detach", f"--name={name}", "--network=container:db", group, command="sleep 200")
            assert not guest.returncode, guest.stderr
        wait_until(
            lambda: ignored_labels(lab) == ["open"], "the status reports the label", timeout_s=60, every_s=1
        )
        assert not h1("rm", "--force", "--time", "0", "open", "plain").returncode

        refusals = {
            ("blue", "--label", "plait.grups=closed"): "did you mean plait.groups?",
            ("blue", "--ip", "10.0.0.77"): "address 10.0.0.77 is taken by port 'db-",
            ("red",): "no network 'nowhere'",
        }
        for arguments, reason in refusals.items():
            refused = h2.run("--rm", "--network", *arguments, command="sleep 100")
            assert refused.returncode
            assert reason in refused.stderr
        assert not h1("rm", "--force", "--time", "0", "db").returncode
        wait_until(lambda: nothing_is_left(lab, net) and nothing_is_left(lab, second), "nothing is left")
        wait_until(lambda: not listed(lab), "'plait ps' is empty")
    lab.frontend.run(lambda intent: intent.networks.delete(second, cascade=True))
    lab.frontend.run(lambda intent: intent.groups.delete("closed"))


def test_podman_s_container_keeps_its_group_through_a_restart_and_a_rename(
    lab: Lab, network: MakeNetwork, root: Path, folder: Path
) -> None:
    net, host = network().id, lab.host("h1")

    def groups() -> list[tuple[str, ...]]:
        return [port.groups for port in lab.frontend.run(lambda intent: intent.ports.list(network=net))]

    group = lab.frontend.run(lambda intent: intent.groups.create("vault")).id
    with Podman(host, folder / "h1", root, {"blue": [{"type": "plait-cni", "network": net}]}) as podman:
        assert not podman.run("--detach", "--name", "pg", "--network", "blue", command="sleep 300").returncode
        host.run(plait_command(), "group", "member", "add", "vault", "pg")
        for name in ("pg", "postgres"):
            assert not podman("stop", "--time", "0", "pg").returncode
            wait_until(lambda: not groups(), "its port is gone")
            assert name == "pg" or not podman("rename", "pg", name).returncode
            assert not podman("start", name).returncode
            wait_until(lambda: groups() == [(group,)], "its new port is in the group")
        assert not podman("rm", "--force", "--time", "0", "postgres").returncode
        wait_until(lambda: nothing_is_left(lab, net), "nothing is left")
    lab.frontend.run(lambda intent: intent.groups.delete("vault"))


@pytest.mark.slow
def test_podman_s_container_is_refused_only_for_the_labels_of_its_image(
    lab: Lab, network: MakeNetwork, root: Path, folder: Path
) -> None:
    net, archive = network().id, str(write_image(folder))
    every = [f"--change=LABEL={label}=80" for label in (*labels.ALL, "traefik.enable")]
    with Podman(
        lab.host("h1"), folder / "h1", root, {"blue": [{"type": "plait-cni", "network": net}]}
    ) as podman:
        for name, changes in (("evil", every), ("plain", ["--change=LABEL=traefik.enable=true"])):
            assert not podman("import", *changes, archive, name).returncode
        run = ("run", "--rm", "--network=blue", "--label=plait.routes=10.8.0.0/24")
        assert "image 'localhost/evil:latest' sets the label" in podman(*run, "evil", "sh").stderr
        assert podman(*run, "plain", "sh", "-c", "echo ran").stdout == "ran\n"
        assert not podman("rmi", "evil", "plain").returncode
        wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def listed(lab: Lab) -> list[tuple[str, str, str, int]]:
    records = lab.frontend.run(lambda intent: read_containers(intent.store)).records
    return [(record.host, record.name, record.id, len(record.networks)) for record in records]


def ignored_labels(lab: Lab) -> list[str]:
    verdict = lab.frontend.run(lambda intent: overview(intent.store)).verdict
    return [problem.subject for problem in verdict if problem.code == "container-label-ignored"]


def test_containerd_s_containers_get_a_network_and_leave_nothing(
    lab: Lab, network: MakeNetwork, root: Path, folder: Path
) -> None:
    net, host = network().id, lab.host("h1")
    plugins: list[object] = [{"type": "plait-cni", "network": net}]
    with containerd(host, folder / "c") as socket:
        # ctr can close its pipes before it has read them (containerd, pull request 8643).
        command = "/bin/sh", "-c", "ip address >/addresses"
        done = ctr(host, socket, plugins, "--rm", "--rootfs", str(root), "one", *command)
    assert done.returncode == 0, done.stderr
    assert "10.0.0.2/24" in (root / "addresses").read_text()
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def test_a_pod_has_its_name_and_the_bandwidth_of_its_annotations_and_leaves_nothing(
    lab: Lab, network: MakeNetwork, folder: Path
) -> None:
    net = network().id
    with containerd(lab.host("h1"), folder / "c") as socket:
        configure(socket.parent, [{"type": "plait-cni", "network": net, "capabilities": {"bandwidth": True}}])
        pods = Pods(socket)
        pod = pods.start("web-0", ingress_bandwidth="10M", egress_bandwidth="5M")
        (port,) = lab.frontend.run(lambda intent: intent.ports.list(network=net))
        assert (port.aliases, port.qos) == (("web-0",), Qos(ingress_kbit_s=10_000, egress_kbit_s=5_000))
        pods.remove(pod)
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")
