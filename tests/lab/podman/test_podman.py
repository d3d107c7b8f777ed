"""Containers of a podman that plugs them in by netavark: found on all hosts, published, refused, gone."""

import json
import os
import signal
from pathlib import Path

from tests.lab.docker.containers import page
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.lab.docker.test_identity import BUILT, of_compose
from tests.lab.frontends.test_plugging import nothing_is_left
from tests.lab.outside.ways import exit_of
from tests.lab.podman.conftest import Podmans

from plait.lab import netns
from plait.lab.host import plait_command
from plait.lab.image import write_image
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Action


def remove(lab: Lab, podmans: Podmans, network: str) -> None:
    """podman tells nobody that a network goes, so the one in Plait is removed by itself."""
    for podman in podmans.values():
        podman("network", "rm", network)
    lab.host("h1").run(plait_command(), "podman", "forget", network)


def test_containers_find_each_other_on_all_hosts_and_leave_nothing(lab: Lab, podmans: Podmans) -> None:
    h1, h2 = podmans["h1"], podmans["h2"]
    created = h1.create("web", "--subnet", "10.5.0.0/24")
    assert created["subnets"] == [{"subnet": "10.5.0.0/24", "gateway": "10.5.0.1"}]
    assert h2.create("web")["subnets"] == created["subnets"], "the same network on another host"
    asked = ("--ip", "10.5.0.77", "--mac-address", "02:00:00:00:00:77", "--network-alias", "data")
    h1.ok(*h1.run("--detach", "--name", "db", "--network", "web", *asked, command="sleep 600"))
    (shown,) = json.loads(h1.ok("inspect", "db"))
    in_web = shown["NetworkSettings"]["Networks"]["web"]
    assert (in_web["IPAddress"], in_web["MacAddress"]) == ("10.5.0.77", "02:00:00:00:00:77")
    for name in ("db", "data"):
        found = h2.ok(*h2.run("--rm", "--network", "web", command=f"ping -c 3 -W 5 {name}"))
        assert " 0% packet loss" in found, found

    def listed() -> list[tuple[str, ...]]:
        rows = json.loads(lab.host("h2").run(plait_command(), "ps", "-o", "json"))
        return [(row["host"], row["name"], row["id"], row["image_id"], *row["networks"]) for row in rows]

    h1.ok("restart", "--time", "0", "db")
    assert "10.5.0.77/24" in h1.ok("exec", "db", "ip", "address")
    wait_until(lambda: listed() == [("h1", "db", shown["Id"], shown["Image"][:12], "web")], "it is listed")
    h1.ok("kill", "db")
    wait_until(lambda: not listed(), "it is listed no more")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left of a killed container")
    h1.ok("start", "db")
    assert "10.5.0.77/24" in h1.ok("exec", "db", "ip", "address")
    h1.ok("rm", "--force", "--time", "0", "db")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left")
    remove(lab, podmans, "web")


def test_a_restarted_container_has_its_former_address(lab: Lab, podmans: Podmans) -> None:
    h1 = podmans["h1"]
    h1.create("web", "--subnet", "10.5.0.0/24")
    h1.ok(*h1.run("--detach", "--name", "db", "--network", "web", command="sleep 600"))
    for commands in ((("restart", "--time", "0"),), (("stop", "--time", "0"), ("start",))):
        for command in commands:
            h1.ok(*command, "db")
        assert "10.5.0.2/24" in h1.ok("exec", "db", "ip", "address")
    h1.ok("rm", "--force", "--time", "0", "db")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left")
    remove(lab, podmans, "web")


def test_podman_refuses_impossible_options_with_the_reason(lab: Lab, podmans: Podmans) -> None:
    h1, h2 = podmans["h1"], podmans["h2"]
    h1.create("small", "--subnet", "10.6.0.0/29")
    h1.ok(*h1.run("--detach", "--name", "one", "--network", "small", "--ip", "10.6.0.2", command="sleep 600"))
    create = ("network", "create", "--driver", "plait")
    assert "did you mean plait.groups?" in h1.refused(*create, "--opt", "plait.grups=x", "other")
    assert "but IPv6 needs 1280" in h1.refused(*create, "--ipv6", "--opt", "mtu=1230", "other")
    assert "no group 'nobody'" in h1.refused(*create, "--opt", "plait.groups=nobody", "other")
    assert "has the subnet 10.6.0.0/29, not 10.7.0.0/24" in h2.refused(
        *create, "--subnet", "10.7.0.0/24", "small"
    )
    h2.create("small")
    refusals = {
        ("--network", "small", "--ip", "10.6.0.2"): "address 10.6.0.2 is taken by port 'one-",
        ("--network", "small:plait.groups=nobody"): "no group 'nobody'",
        ("--network", "small:plait.grp=nobody"): "did you mean plait.group?",
        ("--network", "small", "--label", "plait.groups=nobody"): "no group 'nobody'",
        ("--network", "small", "--publish", "8080:80"): "create the network with '-o plait.external=NETWORK'",
    }
    for options, reason in refusals.items():
        assert reason in h2.refused(*h2.run("--rm", *options, command="sleep 600"))
    h1.ok("rm", "--force", "--time", "0", "one")
    wait_until(lambda: nothing_is_left(lab, "small"), "nothing is left")
    remove(lab, podmans, "small")


def test_the_network_that_leads_out_publishes_ports_whatever_podman_joins_first(
    lab: Lab, podmans: Podmans, internet: Network
) -> None:
    h1 = podmans["h1"]
    h1.create("app", "--opt", f"plait.external={internet.name}")
    for name in ("aa", "zz"):
        h1.create(name, "--internal")
    networks = [f"--network={each}" for each in ("aa", "app", "zz")]
    serve = "httpd -f -h / -p 80"
    h1.ok(*h1.run("--detach", "--name", "web", *networks, "--publish", "8080-8089:80-89", command=serve))
    host = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
    wait_until(lambda: page(lab.outside.far, f"{host}:8080"), "the port leads to the server")
    assert len(lab.frontend.run(lambda intent: intent.published.list())) == 10
    h1.ok("rm", "--force", "--time", "0", "web")
    assert not lab.frontend.run(lambda intent: intent.published.list())
    for name in ("aa", "app", "zz"):
        wait_until(lambda name=name: nothing_is_left(lab, name), "nothing is left")
        remove(lab, podmans, name)


def test_labels_of_a_new_release_replace_those_of_the_former_one(
    lab: Lab, podmans: Podmans, internet: Network
) -> None:
    h1 = podmans["h1"]
    h1.create("shops", "--opt", f"plait.external={internet.name}")
    for port in (8080, 9090):
        labels = (f"--label=plait.service=shop:80:{port}", "--label=plait.publish=8088:80")
        serve = f"httpd -f -h / -p {port}"
        h1.ok(*h1.run("--detach", "--name", "web", "--network", "shops", *labels, command=serve))
        host = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
        wait_until(lambda host=host: page(lab.outside.far, f"{host}:8088"), f"the port leads to {port}")
        h1.ok("rm", "--force", "--time", "0", "web")
        wait_until(lambda: not lab.frontend.run(lambda intent: intent.published.list()), "the port is closed")
    wait_until(lambda: nothing_is_left(lab, "shops"), "nothing is left")
    remove(lab, podmans, "shops")


def test_a_container_whose_end_podman_missed_starts_again(lab: Lab, podmans: Podmans) -> None:
    """As after a crash of podman's monitor: its namespace and its port are still there."""
    h1 = podmans["h1"]
    h1.create("web", "--subnet", "10.5.0.0/24")
    h1.ok(*h1.run("--detach", "--name", "db", "--network", "web", "--ip", "10.5.0.77", command="sleep 600"))
    monitor, process = h1.ok("inspect", "--format", "{{.State.ConmonPid}} {{.State.Pid}}", "db").split()
    os.kill(int(monitor), signal.SIGKILL)
    os.kill(int(process), signal.SIGKILL)
    h1("stop", "--time", "0", "db")
    h1.ok("start", "db")
    assert "10.5.0.77/24" in h1.ok("exec", "db", "ip", "address")
    assert len(lab.frontend.run(lambda intent: intent.ports.list(network="web"))) == 1
    h1.ok("rm", "--force", "--time", "0", "db")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left")
    remove(lab, podmans, "web")


def test_an_edited_network_is_what_was_asked_for_or_is_refused(lab: Lab, podmans: Podmans) -> None:
    h1, h2 = podmans["h1"], podmans["h2"]
    h1.create("web", "--internal", "--subnet", "10.5.0.0/24")
    h1.ok(*h1.run("--rm", "--network", "web", command="ip address"))
    assert "already" in h1.refused("network", "create", "--driver", "plait", "web")
    h1.ok("network", "create", "--ignore", "--driver", "plait", "web")
    assert lab.frontend.run(lambda intent: intent.networks.get("web")).is_internal
    h1.ok("network", "rm", "web")
    h1.create("web", "--subnet", "10.6.0.0/24", "--opt", "mtu=1300")
    assert not lab.frontend.run(lambda intent: intent.networks.get("web")).is_internal
    assert "inet 10.6.0." in h1.ok(*h1.run("--rm", "--network", "web", command="ip address"))
    h2.create("web")
    h1.ok("network", "rm", "web")
    refusal = h1.refused("network", "create", "--driver", "plait", "web")
    assert "still has plait.mtu=1300 (in use on h2)" in refusal
    remove(lab, podmans, "web")


def test_a_container_s_own_servers_answer_other_names(lab: Lab, podmans: Podmans, tmp_path: Path) -> None:
    h1, h2 = podmans["h1"], podmans["h2"]
    h1.create("web", "--subnet", "10.5.0.0/24")
    h2.create("web")
    h2.ok(*h2.run("--detach", "--name", "db", "--network", "web", "--ip", "10.5.0.53", command="sleep 600"))
    h1.ok("import", "--change", 'CMD ["sleep", "600"]', str(write_image(tmp_path)), "pause")
    infra = (
        "--infra-image",
        "pause",
        "--infra-command",
        "sleep 600",
        "--share",
        "net",
        "--share-parent=false",
    )
    h1.ok("pod", "create", *infra, "--network", "web", "--dns", lab.host("h2").address, "--name", "pod")

    def found(name: str, *options: str) -> str:
        return h1(*h1.run("--rm", *options, command=f"ping -c 1 -W 1 {name}")).stdout

    for server, namespace in (
        (lab.host("h2").address, netns.RUN_NETNS / lab.host("h2").namespace),
        ("10.5.0.53", Path(f"/proc/{h2.ok('inspect', '--format', '{{.State.Pid}}', 'db')}/ns/net")),
    ):
        with dns_server(namespace):
            own = ("--network", "web", "--dns", server)
            for options in (own, ("--pod", "pod")) if server != "10.5.0.53" else (own,):
                assert all(OWN_ANSWER in found(name, *options) for name in OWN_NAMES)
                assert "10.5.0.53" in found("db", *options)
            assert OWN_ANSWER not in found(OWN_NAMES[0], "--network", "web")
    lab.host("h1").kill_agent()
    lab.start_agents()
    with dns_server(netns.RUN_NETNS / lab.host("h2").namespace):
        assert OWN_ANSWER in found(OWN_NAMES[0], "--pod", "pod"), "a new agent knows the pod's server"
    h1.ok("pod", "rm", "--force", "--time", "0", "pod")
    h2.ok("rm", "--force", "--time", "0", "db")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left")
    remove(lab, podmans, "web")


def test_a_build_its_image_and_a_hook_have_their_groups(lab: Lab, podmans: Podmans, tmp_path: Path) -> None:
    h1, h2 = podmans["h1"], podmans["h2"]
    lab.frontend.run(lambda intent: intent.groups.create("quiet", egress=Action.DENY))
    h2.create("web")
    h2.ok(*h2.run("--detach", "--name", "db", "--network", "web", command="httpd -f -h / -p 80"))
    h1.create("web")
    h1.create("quiet", "--opt", "plait.network=web", "--opt", "plait.groups=quiet")
    h1.ok("import", str(write_image(tmp_path)), "base")
    (tmp_path / "Containerfile").write_text(
        "FROM base\nRUN nc -w 2 db 80 </dev/null\nLABEL plait.groups=quiet"
    )
    h1.ok("build", "--no-cache", "--network", "web", "--tag", "evil", str(tmp_path))
    assert "timed out" in h1.refused("build", "--no-cache", "--network", "quiet", str(tmp_path))
    assert lab.host("h1").ask("status")["components"].get("podman", "ok") == "ok"
    assert "image 'localhost/evil:latest' sets the label 'plait.groups'" in h1.refused(
        "run", "--rm", "--network", "web", "evil", "sh"
    )
    hook = ("--rm", "--network=web", *(f"--label={label}" for label in of_compose(**BUILT)))
    own = (f"--label={label}" for label in ("plait.groups=quiet", *of_compose(**BUILT, config_hash="1")))
    service = h1.ok("create", "--network=web", *own, "base", "sleep", "600")
    connect = ("base", "sh", "-c", "nc -w 2 db 80 </dev/null")
    h1.ok("run", *hook, *connect)
    assert "timed out" in h1.refused("run", *hook, f"--volumes-from={service}", *connect)
    for podman in (h1, h2):
        podman.ok("rm", "--all", "--force", "--time", "0")
    h1.ok("network", "rm", "quiet")
    wait_until(lambda: nothing_is_left(lab, "web"), "nothing is left")
    remove(lab, podmans, "web")


def test_a_published_port_outlasts_the_disconnection_of_its_network(
    lab: Lab, podmans: Podmans, internet: Network
) -> None:
    h1 = podmans["h1"]
    for name in ("one", "two"):
        h1.create(name, "--opt", f"plait.external={internet.name}")
    h1.ok(
        *h1.run(
            "--detach", "--name", "web", "--network=one", "--publish=8080:80", command="httpd -f -h / -p 80"
        )
    )
    host = wait_until(lambda: exit_of(lab, "h1", internet), "h1 is outside").address(4)
    h1.ok("network", "connect", "two", "web")
    h1.ok("network", "disconnect", "one", "web")
    wait_until(lambda: page(lab.outside.far, f"{host}:8080"), "the other network publishes the port")
    h1.ok("network", "connect", "one", "web")
    h1.ok("rm", "--force", "--time", "0", "web")
    assert not lab.frontend.run(lambda intent: intent.published.list())
    for name in ("one", "two"):
        wait_until(lambda name=name: nothing_is_left(lab, name), "nothing is left")
        remove(lab, podmans, name)
