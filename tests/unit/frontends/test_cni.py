"""Requests of CNI runtimes, and the answers to them, in every version."""

import asyncio
import json
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from importlib.resources import files
from pathlib import Path
from typing import IO, Any

import pytest

from plait.agent.api.calls import listening
from plait.frontends.attachment_spec import Attached, Veth
from plait.frontends.cni.calls import added
from plait.frontends.cni.request import VERSIONS, CniError, CniRequest, read, spec_of
from plait.frontends.endpoint_config import Dns, InterfaceConfig
from plait.model.entities import Port
from plait.model.networks.qos import Qos
from plait.model.view.records import LAST_OFPORT
from plait.net.devices.links import End, Route

MAC = "02:00:00:00:00:05"
MAPPING = {"hostPort": 8080, "containerPort": 80}


def asked(command: str = "ADD", environment: dict[str, str] | None = None, **config: Any) -> CniRequest:
    called = {
        "CNI_COMMAND": command,
        "CNI_CONTAINERID": "4f3a",
        "CNI_IFNAME": "eth0",
        "CNI_NETNS": "/run/netns/c",
    }
    text = json.dumps({"cniVersion": "1.1.0", "name": "web", "type": "plait-cni", **config})
    return read(called | (environment or {}), text)


def test_a_pod_of_kubernetes_gets_a_disabled_port_without_an_alias() -> None:
    named = "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-1"
    port = spec_of(asked(environment={"CNI_ARGS": f"{named};K8S_POD_UID=7f"}, kubernetes=True)).port
    assert (port.pod, port.enabled, port.aliases) == ("shop/web-1/7f", False, ())
    with pytest.raises(CniError, match="lacks K8S_POD_NAME"):
        spec_of(asked(environment={"CNI_ARGS": named}, kubernetes=True))
    with pytest.raises(CniError, match="leave out 'groups'"):
        spec_of(asked(environment={"CNI_ARGS": f"{named};K8S_POD_UID=7f"}, kubernetes=True, groups=["web"]))


def test_podman_containers_are_distinguished_from_pods() -> None:
    by_podman = "IgnoreUnknown=1;K8S_POD_NAME=shop"
    assert asked(environment={"CNI_ARGS": by_podman}).is_podmans
    assert not asked(environment={"CNI_ARGS": f"{by_podman};K8S_POD_NAMESPACE=shop"}).is_podmans
    assert not asked().is_podmans


def test_cni_request_becomes_an_attachment_request() -> None:
    request = asked(
        environment={"CNI_ARGS": "IgnoreUnknown=1;K8S_POD_NAME=shop;FOO=1"},
        network="blue",
        project="trade",
        groups=["shops"],
        external="out",
        runtimeConfig={
            "ips": ["10.0.0.5/24", "fd00::5"],
            "mac": MAC,
            "bandwidth": {"ingressRate": 1_000_001, "ingressBurst": 8_000, "egressRate": 0, "egressBurst": 0},
            "portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "TCP", "hostIP": "0.0.0.0"}],
            "aliases": {"web": ["shop", "till", "no domain"], "other": ["elsewhere"]},
        },
    )
    spec = spec_of(request)
    port, (published,) = spec.port, spec.published
    assert (spec.project, port.network, port.groups) == ("trade", "blue", ("shops",))
    assert (port.addresses, port.mac) == (("10.0.0.5", "fd00::5"), MAC)
    assert port.aliases == ("shop", "till")
    assert port.qos == Qos(ingress_kbit_s=1001, ingress_burst_kbit=8)
    assert (spec.external, published.number, published.target) == ("out", 8080, 80)
    assert spec.link == Veth(interface="eth0", namespace="/run/netns/c")
    assert request.key == "cni/web/4f3a/eth0"


def test_groups_filter_by_either_spelling_and_unknown_keys_matter_to_add_and_status_alone() -> None:
    assert spec_of(asked(groups=["shops"], group=["monitored"])).port.groups == ("shops", "monitored")
    assert asked("CHECK", grups=["shops"]).command == "CHECK"
    assert asked("DEL", grups=["shops"]).command == "DEL"
    assert asked("ADD", **{"cni.dev/whatever": 1}, ipMasq=True, args={}, dns={}).command == "ADD"


def test_containerd_s_spelling_and_its_burst_that_nobody_chose_are_understood() -> None:
    none = (1 << 32) - 1
    filled_in = {
        "bandwidth": {"IngressRate": 10_000_000, "IngressBurst": none, "EgressRate": 0, "EgressBurst": 0},
        "portMappings": [{"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""}],
    }
    spec = spec_of(asked(external="out", runtimeConfig=filled_in))
    assert spec.port.qos == Qos(ingress_kbit_s=10_000)
    assert [(each.number, each.target) for each in spec.published] == [(8080, 80)]


def test_addresses_and_macs_come_by_arguments_too_and_the_network_by_the_configuration_s_name() -> None:
    port = spec_of(asked(environment={"CNI_ARGS": f"IP=10.0.0.5,fd00::5;MAC={MAC}"})).port
    assert (port.network, port.addresses, port.mac) == ("web", ("10.0.0.5", "fd00::5"), MAC)


def test_containers_of_one_name_have_ports_of_different_names() -> None:
    called = {"CNI_ARGS": f"K8S_POD_NAME={'x' * 80}"}
    names = {spec_of(asked(environment=called | {"CNI_IFNAME": each})).port.name for each in ("eth0", "eth1")}
    assert len(names) == 2
    assert {len(name or "") for name in names} == {63}


@pytest.mark.parametrize(
    ("command", "environment", "config", "code", "reason"),
    [
        ("ADD", {}, {"cniVersion": "0.2.0"}, 1, "cniVersion '0.2.0' is not known"),
        ("CHECK", {}, {"cniVersion": "0.3.1"}, 1, "CHECK needs cniVersion 0.4.0"),
        ("GC", {}, {"cniVersion": "1.0.0"}, 1, "GC needs cniVersion 1.1.0"),
        ("ADD", {}, {"ipam": {"type": "host-local"}}, 2, "leave out 'ipam'"),
        ("MEND", {}, {}, 4, "CNI_COMMAND='MEND' is not known"),
        ("ADD", {"CNI_CONTAINERID": ""}, {}, 4, "CNI_CONTAINERID='' is wrong"),
        ("DEL", {"CNI_IFNAME": "a/b"}, {}, 4, "CNI_IFNAME='a/b' is wrong"),
        ("ADD", {"CNI_NETNS": ""}, {}, 4, "CNI_NETNS='' is wrong"),
        ("ADD", {"CNI_ARGS": "IP"}, {}, 4, "CNI_ARGS='IP' is wrong"),
        ("ADD", {"CNI_ARGS": "FOO=1"}, {}, 4, "not FOO"),
        ("ADD", {}, {"name": "a b"}, 7, "the name 'a b'"),
        ("ADD", {}, {"groups": "shops"}, 7, "$.groups"),
        (
            "ADD",
            {},
            {"grups": ["shops"]},
            7,
            "unknown key 'grups' in the configuration: did you mean groups?",
        ),
        ("STATUS", {}, {"bridge": "br0"}, 7, "unknown key 'bridge'"),
        (
            "ADD",
            {},
            {"runtimeConfig": {"portMappings": [{"hostPort": 1, "containerPort": 1, "protocol": "sctp"}]}},
            7,
            "use tcp or udp",
        ),
    ],
)
def test_bad_cni_request_is_refused_with_the_code_of_the_specification(
    command: str, environment: dict[str, str], config: dict[str, Any], code: int, reason: str
) -> None:
    with pytest.raises(CniError) as refused:
        spec_of(asked(command, environment, **config))
    assert refused.value.code == code
    assert reason in str(refused.value)


@pytest.mark.parametrize("key", ["cni.dev/valid-attachments", "cni.dev/attachments"])
def test_gc_takes_the_list_by_both_names(key: str) -> None:
    known = [{"containerID": "4f3a", "ifname": "eth0"}]
    assert asked("GC", **{key: known}).valid_keys == {"cni/web/4f3a/eth0"}
    assert asked("GC", **{key: []}).valid_keys == frozenset()


def test_gc_without_a_list_names_nothing_to_remove() -> None:
    assert asked("GC").valid_keys is None
    assert asked("GC", **{"cni.dev/valid-attachments": None}).valid_keys is None


@pytest.mark.parametrize(
    "config",
    [
        {"cniVersion": "0.2.0"},
        {"groups": 5},
        {"name": "a b"},
        {"runtimeConfig": 5},
        {"ipam": {"type": "dhcp"}},
    ],
)
def test_del_needs_nothing_that_add_was_refused_for(config: dict[str, Any]) -> None:
    """A runtime repeats DEL until it succeeds."""
    assert asked("DEL", {"CNI_NETNS": "", "CNI_ARGS": "FOO=1"}, **config).key.endswith("/4f3a/eth0")


def test_invalid_json_is_refused_except_for_a_version_request() -> None:
    with pytest.raises(CniError) as refused:
        read({"CNI_COMMAND": "ADD"}, "{")
    assert refused.value.code == 6
    assert read({"CNI_COMMAND": "VERSION"}, "").command == "VERSION"


ATTACHED = Attached(
    port=Port(id="p", name="p", network="n", mac=MAC),
    device="p1",
    config=InterfaceConfig(
        end=End(
            mac=MAC,
            addresses=("10.0.0.5/24", "fd00::5/64"),
            routes=(Route("0.0.0.0/0", "10.0.0.1"),),
            mtu_bytes=1450,
        ),
        gateways=("10.0.0.1",),
        dns=Dns(servers=("10.0.0.1",)),
    ),
)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_result_has_the_version_of_the_request(version: str) -> None:
    result = added(asked(cniVersion=version), ATTACHED)
    assert result["cniVersion"] == version
    assert [ip.get("version") for ip in result["ips"]] == (["4", "6"] if version[0] == "0" else [None, None])
    assert ("mtu" in result["interfaces"][1]) == (version == "1.1.0")
    assert [ip.get("gateway") for ip in result["ips"]] == ["10.0.0.1", None]
    assert result["interfaces"][result["ips"][0]["interface"]]["sandbox"] == "/run/netns/c"


def test_results_of_previous_plugins_come_before_ours() -> None:
    before = {
        "interfaces": [{"name": "dummy0"}],
        "ips": [{"address": "192.0.2.1/32", "interface": 0}],
        "dns": {"nameservers": ["192.0.2.53"]},
    }
    result = added(asked(prevResult=before), ATTACHED)
    assert [each["name"] for each in result["interfaces"]] == ["dummy0", "p1", "eth0"]
    assert [ip["interface"] for ip in result["ips"]] == [0, 2, 2]
    assert result["dns"] == before["dns"]


@pytest.fixture
async def calls(tmp_path: Path) -> AsyncIterator[list[dict[str, Any]]]:
    """The calls of the executable to an agent that answers at `tmp_path`/s."""
    calls: list[dict[str, Any]] = []

    async def answer(call: dict[str, Any]) -> tuple[int, None]:
        calls.append(call)
        return 0, None

    async with listening(tmp_path / "s", {"cni": answer}):
        yield calls


async def _execute(socket: Path, stdin: int | IO[bytes]) -> tuple[int, bytes]:
    plugin = Path(str(files("plait.frontends.cni"))) / "plait-cni"
    process = await asyncio.create_subprocess_exec(
        plugin, env={"PLAIT_SOCKET": str(socket), "CNI_COMMAND": "GC"}, stdin=stdin, stdout=PIPE
    )
    output, _ = await process.communicate()
    return process.returncode or 0, output


@pytest.mark.ci
async def test_all_containers_of_a_host_fit_into_one_call(
    calls: list[dict[str, Any]], tmp_path: Path
) -> None:
    valid = [{"containerID": f"{number:064x}", "ifname": "eth0"} for number in range(LAST_OFPORT)]
    config = {"cniVersion": "1.1.0", "name": "net", "cni.dev/valid-attachments": valid}
    written = tmp_path / "config"
    written.write_text(json.dumps(config))
    with written.open("rb") as stdin:
        assert await _execute(tmp_path / "s", stdin) == (0, b"")
    assert json.loads(calls[0]["config"]) == config


@pytest.mark.ci
async def test_an_endless_standard_input_is_refused(calls: list[dict[str, Any]], tmp_path: Path) -> None:
    with open("/dev/zero", "rb") as stdin:
        code, output = await _execute(tmp_path / "s", stdin)
    error = json.loads(output)
    assert (code, error["code"]) == (1, 7)
    assert "standard input is no network configuration: that has at most 2097152 bytes" in error["msg"]
    assert calls == []
