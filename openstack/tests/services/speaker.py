"""A BGP speaker of Neutron with all that it needs, and FRR on the lab's router outside as its peer.

API server, RPC server --relay--> RabbitMQ <-- the speaker's agent --BGP--> FRR
                                  `------ in the namespace `far` ------'    in `outside`
"""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from tests.cloud.api_server import BIN
from tests.cloud.cloud import Cloud
from tests.cloud.daemons import AMQP_PORT, Daemons, start_rabbitmq
from tests.cloud.services import load_services

OWN_AS, PEER_AS, PEER = 64512, 64513, "198.51.100.1"
_FRR = f"""router bgp {PEER_AS}
 no bgp ebgp-requires-policy
 neighbor {FAR_V4} remote-as {OWN_AS}
 neighbor {FAR_V4} passive
"""
_AGENT = f"""[DEFAULT]
transport_url = rabbit://guest:guest@127.0.0.1:{AMQP_PORT}/
[agent]
report_interval = 5
[bgp]
bgp_speaker_driver = neutron_dynamic_routing.services.bgp.agent.driver.os_ken.driver.OsKenBgpDriver
bgp_router_id = {FAR_V4}
"""


@contextmanager
def speaking(cloud: Cloud) -> Iterator[str]:
    """Run all parts, and yield the id of the speaker's agent."""
    far = cloud.lab.outside.far
    with Daemons(cloud.lab, "bgp") as daemons:
        url = start_rabbitmq(daemons, far)
        _start_frr(daemons, cloud.lab.outside.namespace)
        daemons.callback(load_services, cloud.neutron)
        load_services(cloud.neutron, transport_url=url, rpc_workers="1", rpc_state_report_workers="0")
        daemons.start("rpc-server", [BIN / "neutron-rpc-server", *cloud.neutron.config])
        (config := daemons.directory / "agent.conf").write_text(_AGENT)
        daemons.start("dragent", [BIN / "neutron-bgp-dragent", f"--config-file={config}"], far)

        def agents() -> list[str]:
            return [each.id for each in cloud.api.agents(binary="neutron-bgp-dragent")]

        wait_until(agents, "the speaker's agent has reported", timeout_s=150)
        yield agents()[0]


def learned(cloud: Cloud) -> dict[str, str]:
    """Return the next hops of the routes that the router outside has by BGP."""
    routes = json.loads(cloud.lab.outside.run("ip", "-json", "route", "show", "protocol", "bgp"))
    return {each["dst"]: each["gateway"] for each in routes}


def _start_frr(daemons: Daemons, namespace: str) -> None:
    own = daemons.directory / "frr"
    own.mkdir()
    shutil.chown(own, "frr", "frr")
    for daemon, config in (("zebra", ""), ("bgpd", _FRR)):
        (own / f"{daemon}.conf").write_text(config)
        files = {
            "config_file": f"{daemon}.conf",
            "pid_file": f"{daemon}.pid",
            "socket": "zserv",
            "vty_socket": "",
        }
        options = (f"--{option}={own / name}" for option, name in files.items())
        daemons.start(daemon, [f"/usr/lib/frr/{daemon}", *options, "--vty_port=0"], namespace)
        wait_until((own / f"{daemon}.vty").exists, f"{daemon} has started")
