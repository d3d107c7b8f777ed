"""What OVN's metadata agent sets up on a host, with a plain web server in place of its haproxy.

The real agent serves only the metadata address of real clouds, which no test may use.
Source: `provision_datapath` in Neutron's `agent/ovn/metadata/agent.py`.
"""

import sys
from typing import NamedTuple

from plait.lab import netns
from plait.lab.host import METADATA_ADDRESSES, LabHost
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until
from tests.cloud.cloud import Cloud


class _Proxy(NamedTuple):
    host: LabHost
    network: str
    namespace: str
    process: Process


class MetadataProxies:
    """The running proxies of a cloud."""

    def __init__(self, cloud: Cloud) -> None:
        self._cloud = cloud
        self._proxies: list[_Proxy] = []

    def start(self, host: LabHost, network: str) -> None:
        """Serve the network with this id on a host, at OVN's metadata port."""
        lab = self._cloud.lab
        (port,) = self._cloud.api.ports(device_id=f"ovnmeta-{network}")
        namespace = lab.settings.namespace(f"{host.name}-{network[:8]}")
        outer, inner = _device(network, 0), _device(network, 1)
        lab.journal.namespace(namespace)
        ends = f"{outer} netns {host.namespace} type veth peer name {inner} netns {namespace}"
        netns.ip_batch([f"netns add {namespace}", f"link add {ends}"])
        for place, device in ((host.namespace, outer), (namespace, inner)):
            netns.configure(place, {}, checksums_off=lab.settings.without_offload(device))
        netns.ip_batch([f"link set {outer} arp off up"], namespace=host.namespace)
        addresses = f"{port.fixed_ips[0]['ip_address']}/24", METADATA_ADDRESSES[0]
        lines = (f"address add {address} dev {inner}" for address in addresses)
        netns.ip_batch([f"link set {inner} address {port.mac_address} up", *lines], namespace=namespace)
        host.plug(outer, f"iface-id={port.id}")
        pages = host.directory / "metadata"
        pages.mkdir(exist_ok=True)
        (pages / "openstack").write_text("latest")
        process = spawn(
            [
                sys.executable,
                "-m",
                "http.server",
                "--bind",
                METADATA_ADDRESSES[0],
                "--directory",
                str(pages),
                "80",
            ],
            name=f"{host.name}/ovnmeta-{network}",
            journal=lab.journal.path,
            log=host.directory / "ovnmeta.log",
            namespace=namespace,
        )
        self._proxies.append(_Proxy(host, network, namespace, process))

    def attachments(self, host: LabHost) -> list[str]:
        """Return the commands that give a host's proxies the names that their namespaces have with OVN."""
        alive = (each for each in self._proxies if each.host is host and each.process.alive)
        return [f"ip netns attach ovnmeta-{each.network} {each.process.id.pid}" for each in alive]

    def assert_removed(self) -> None:
        """Assert that no process and no port is left, and delete the lab's own names of the namespaces."""
        for proxy in self._proxies:
            wait_until(lambda of=proxy: not of.process.alive, f"{proxy.process.name} has ended")
            assert _device(proxy.network, 0) not in proxy.host.switch.vsctl("list-ports", "br-int")
            netns.ip_batch([f"link del {_device(proxy.network, 0)}"], namespace=proxy.host.namespace)
            netns.ip_batch([f"netns del {proxy.namespace}"])
            self._cloud.lab.journal.namespace_gone(proxy.namespace)
        self._proxies.clear()


def _device(network: str, end: int) -> str:
    return f"tap{network[:10]}{end}"
