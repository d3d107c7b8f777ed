"""The executable `plait-cni`, called as runtimes call it, beside plugins of others."""

import json
import os
import subprocess
from importlib.resources import files
from pathlib import Path
from typing import Any

from tests.lab.conftest import MakeContainer, MakeNetwork
from tests.lab.frontends.test_plugging import nothing_is_left

from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

PLUGIN = Path(str(files("plait.frontends.cni"))) / "plait-cni"


def cni(
    socket: Path,
    command: str,
    container: str = "",
    *,
    interface: str = "eth0",
    text: str = "",
    **config: Any,
) -> tuple[int, Any]:
    """Return the exit code and the output, if there is any."""
    environment = {"PLAIT_SOCKET": str(socket), "CNI_COMMAND": command, "CNI_IFNAME": interface}
    named = {"CNI_CONTAINERID": Path(container).name, "CNI_NETNS": container}
    done = subprocess.run(
        [PLUGIN],
        env=os.environ | environment | named,
        input=text or json.dumps({"cniVersion": "1.1.0", "name": "net", "type": "plait-cni", **config}),
        capture_output=True,
        text=True,
        check=False,
    )
    assert not done.stderr
    return done.returncode, json.loads(done.stdout) if done.stdout else None


def test_a_container_comes_is_looked_after_and_goes(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, socket, (one, forgotten) = network().id, lab.host("h1").agent_socket, (container(), container())
    code, result = cni(socket, "ADD", one, network=net, runtimeConfig={"ips": ["10.0.0.44/24"]})
    assert (code, result["ips"][0]["address"]) == (0, "10.0.0.44/24")
    assert cni(socket, "CHECK", one, network=net, prevResult=result) == (0, None)
    assert cni(socket, "ADD", forgotten, network=net)[0] == 0
    assert cni(socket, "GC", network=net) == (0, None)
    assert cni(socket, "CHECK", forgotten, network=net, prevResult=result) == (0, None), "no list, no order"
    known = [{"containerID": Path(one).name, "ifname": "eth0"}]
    assert cni(socket, "GC", network=net, **{"cni.dev/attachments": known}) == (0, None)
    assert cni(socket, "CHECK", one, network=net, prevResult=result) == (0, None)
    assert cni(socket, "CHECK", forgotten, network=net, prevResult=result)[1]["code"] == 3

    subprocess.run(["ip", "-n", Path(one).name, "addr", "flush", "dev", "eth0"], check=True)
    assert cni(socket, "CHECK", one, network=net, prevResult=result)[1]["code"] == 101
    for _ in range(2):
        assert cni(socket, "DEL", one, network=net) == (0, None)
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def test_cni_errors_have_the_codes_of_the_specification(
    lab: Lab, network: MakeNetwork, container: MakeContainer, tmp_path: Path
) -> None:
    socket, one = lab.host("h1").agent_socket, container()
    assert cni(socket, "STATUS", network=network().id) == (0, None)
    code, answer = cni(socket, "STATUS")
    assert (code, answer["code"]) == (1, 50)
    assert "no network 'net'" in answer["msg"]
    assert "1.1.0" in cni(socket, "VERSION")[1]["supportedVersions"]
    assert cni(socket, "ADD", one, text='{"name": "\\u00fc\n"')[1]["code"] == 6
    assert "no network 'net'" in cni(socket, "ADD", one)[1]["msg"]
    code, answer = cni(tmp_path / "nobody", "STATUS")
    assert (code, answer["code"]) == (1, 11)
    assert "is it running?" in answer["msg"]


def test_a_pod_starts_when_a_service_has_its_name(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, socket, pod = network().id, lab.host("h1").agent_socket, container()
    spec = ServiceSpec(name="till", network=net, ports=(parse_port("80"),))
    lab.frontend.run(lambda intent: intent.services.create(spec))
    names = {"aliases": {"net": ["Till", "counter"]}}
    code, result = cni(socket, "ADD", pod, network=net, runtimeConfig=names)
    assert code == 0, result
    (port,) = lab.frontend.run(lambda intent: intent.ports.list(network=net))
    assert port.aliases == ("counter",)
    assert cni(socket, "ADD", pod, network=net, runtimeConfig=names) == (0, result)
    assert cni(socket, "DEL", pod, network=net) == (0, None)
    lab.frontend.run(lambda intent: intent.services.delete("till"))
