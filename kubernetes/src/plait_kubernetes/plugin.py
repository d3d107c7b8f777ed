"""The CNI plugin of a node that is a virtual machine: a pod's interface is a VLAN of the machine's own.

It waits for the pod's condition `SUBPORT`, which the controller writes when the subport is open and up.
Source: the CNI specification 1.0.0.
"""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from plait.frontends.cni.request import CniError, ErrorCode
from plait.model import checks
from plait.model.checks import Invalid
from plait.net.devices import links
from plait.net.devices.links import End, LinkUnusable, Route
from plait.runtime.retry import Retry
from plait.runtime.tasks import closed_after
from plait_kubernetes.api import Api, ApiFailed
from plait_kubernetes.objects import PARENT_MAC, SUBPORT, Pod, Subport

TYPE, VERSION = "plait-subport", "1.0.0"
OPEN_WITHIN_S = 30


class Config(msgspec.Struct):
    """`interface`: the machine's, whose port is the parent. `kubeconfig`: the kubelet's."""

    interface: str
    kubeconfig: str
    node: str


def mac_of(interface: str) -> str:
    """Raises Invalid."""
    try:
        return Path("/sys/class/net", checks.device(interface), "address").read_text().strip()
    except OSError:
        raise Invalid(f"there is no interface {interface!r}: 'ip link' shows those that exist") from None


async def label_node(api: Api, node: str, mac: str | None) -> None:
    """Write the label by which the controller finds the parent port; None removes it. Raises ApiFailed."""
    await api.label_node(node, {PARENT_MAC: mac and mac.replace(":", "-")})


def answer(environment: Mapping[str, str], text: bytes) -> tuple[int, dict[str, Any] | None]:
    """Carry out a runtime's call; return the exit code and the output."""
    try:
        return 0, _carry_out(environment, text)
    except CniError as error:
        code, message = error.code, str(error)
    except (ApiFailed, LinkUnusable, Invalid) as error:
        code, message = ErrorCode.TRY_AGAIN, str(error)
    return 1, {"cniVersion": VERSION, "code": int(code), "msg": message}


def _carry_out(environment: Mapping[str, str], text: bytes) -> dict[str, Any] | None:
    namespace, interface = environment.get("CNI_NETNS", ""), environment.get("CNI_IFNAME", "")
    match command := environment.get("CNI_COMMAND"):
        case "VERSION":
            return {"cniVersion": VERSION, "supportedVersions": [VERSION]}
        case "ADD" if namespace and interface:
            return _add(_config(text), environment.get("CNI_ARGS", ""), namespace, interface)
        case "DEL":
            # The tag is free at once; with its namespace the interface would go only a moment later.
            if namespace and links.exists(interface, namespace):
                links.remove(interface, namespace)
        case "CHECK":
            if not links.exists(interface, namespace):
                raise CniError(ErrorCode.NOT_AS_IT_WAS, f"{namespace} has no {interface}: add the pod again")
        case _:
            text_of_error = (
                f"CNI_COMMAND={command!r} is not ADD with CNI_NETNS and CNI_IFNAME, DEL, CHECK or VERSION"
            )
            raise CniError(ErrorCode.WRONG_ENVIRONMENT, text_of_error)
    return None


def _config(text: bytes) -> Config:
    try:
        return msgspec.json.decode(text, type=Config)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        remedy = "run 'plait-kubernetes node --subports' again"
        raise CniError(
            ErrorCode.WRONG_CONFIG, f"the network configuration is wrong ({error}): {remedy}"
        ) from None


def _add(config: Config, arguments: str, namespace: str, interface: str) -> dict[str, Any]:
    named = dict(each.partition("=")[::2] for each in arguments.split(";"))
    pod = [named.get(f"K8S_POD_{each}", "") for each in ("NAMESPACE", "NAME", "UID")]
    if not all(pod):
        raise CniError(
            ErrorCode.WRONG_ENVIRONMENT, f"CNI_ARGS={arguments!r} names no pod: use this plugin for pods only"
        )
    subport = asyncio.run(_subport_of(config, *pod))
    routes = [
        Route("::/0" if ":" in each else "0.0.0.0/0", each) for each in subport.gateways.values() if each
    ]
    links.make_vlan(config.interface, subport.vlan, interface, namespace)
    end = End(
        mac=subport.mac, addresses=tuple(subport.gateways), routes=tuple(routes), mtu_bytes=subport.mtu_bytes
    )
    links.set_up(interface, end, namespace=namespace)
    return {
        "cniVersion": VERSION,
        "interfaces": [{"name": interface, "mac": subport.mac, "sandbox": namespace}],
        "ips": [
            {"address": address, "interface": 0} | ({"gateway": gateway} if gateway else {})
            for address, gateway in subport.gateways.items()
        ],
        "routes": [{"dst": each.destination, "gw": each.gateway} for each in routes],
    }


async def _subport_of(config: Config, namespace: str, name: str, uid: str) -> Subport:
    retry = Retry(last_s=0.5)
    try:
        async with closed_after(Api(Path(config.kubeconfig))) as api, asyncio.timeout(OPEN_WITHIN_S):
            # A Node that was deleted comes back without the label.
            await label_node(api, config.node, mac_of(config.interface))
            while True:
                pod = await api.get(Pod, namespace, name)
                if pod.key == f"{namespace}/{name}/{uid}" and (settings := pod.condition(SUBPORT)):
                    return msgspec.json.decode(settings, type=Subport)
                await retry.pause()
    except TimeoutError:
        problem = f"pod {namespace}/{name} has no subport after {OPEN_WITHIN_S} s"
        raise CniError(ErrorCode.TRY_AGAIN, f"{problem}: 'plait status' shows what is missing") from None
