"""A BGP speaker of Neutron with all that it needs, and FRR on the lab's router outside as its peer.

API server, RPC server --relay--> RabbitMQ <-- the speaker's agent --BGP--> FRR
                                  `------ in the namespace `far` ------'    in `outside`
"""

import json
import shutil
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from plait.lab.outside import FAR_V4
from plait.lab.processes import spawn
from plait.lab.waiting import wait_until
from tests.cloud.api_server import BIN
from tests.cloud.cloud import Cloud
from tests.cloud.services import load_services

OWN_AS, PEER_AS, PEER = 64512, 64513, "198.51.100.1"
_AMQP_PORT = 5672
_FRR = f"""router bgp {PEER_AS}
 no bgp ebgp-requires-policy
 neighbor {FAR_V4} remote-as {OWN_AS}
 neighbor {FAR_V4} passive
"""
_AGENT = f"""[DEFAULT]
transport_url = rabbit://guest:guest@127.0.0.1:{_AMQP_PORT}/
[agent]
report_interval = 5
[bgp]
bgp_speaker_driver = neutron_dynamic_routing.services.bgp.agent.driver.os_ken.driver.OsKenBgpDriver
bgp_router_id = {FAR_V4}
"""


class _Daemons(ExitStack):
    """Processes that end with the block."""

    def __init__(self, cloud: Cloud) -> None:
        super().__init__()
        self._journal = cloud.lab.journal.path
        self.directory = cloud.lab.directory / "bgp"
        self.directory.mkdir()

    def start(
        self,
        name: str,
        command: Sequence[object],
        namespace: str | None = None,
        env: Mapping[str, str] | None = None,
        inherited: tuple[int, ...] = (),
    ) -> Path:
        """Start a process, and return its log."""
        log, words = self.directory / f"{name}.log", [str(each) for each in command]
        place = {"namespace": namespace, "env": env, "inherited": inherited}
        self.callback(spawn(words, name=name, journal=self._journal, log=log, **place).kill)
        return log


@contextmanager
def speaking(cloud: Cloud) -> Iterator[str]:
    """Run all parts, and yield the id of the speaker's agent."""
    far = cloud.lab.outside.far
    with _Daemons(cloud) as daemons, socket.create_server(("127.0.0.1", 0)) as listener:
        _start_rabbitmq(daemons, far)
        relay = [sys.executable, "-m", "plait.lab.relay", listener.fileno(), "127.0.0.1", _AMQP_PORT]
        daemons.start("amqp-relay", relay, far, inherited=(listener.fileno(),))
        _start_frr(daemons, cloud.lab.outside.namespace)
        url = f"rabbit://guest:guest@127.0.0.1:{listener.getsockname()[1]}/"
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


def _start_rabbitmq(daemons: _Daemons, namespace: str) -> None:
    own = daemons.directory
    # Erlang would leave an epmd of its own behind.
    daemons.start("epmd", ["epmd"], namespace)
    env = {
        "HOME": str(own),
        "RUNNING_UNDER_SYSTEMD": "true",  # The script then becomes the server, instead of starting a child.
        "RABBITMQ_NODENAME": "rabbit@localhost",
        "RABBITMQ_MNESIA_BASE": str(own / "mnesia"),
        "RABBITMQ_LOG_BASE": str(own),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(own / "plugins"),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none -start_epmd false",
    }
    log = daemons.start("rabbitmq", ["/usr/lib/rabbitmq/bin/rabbitmq-server"], namespace, env)
    wait_until(lambda: "completed with" in log.read_text(), "RabbitMQ has started", timeout_s=120)


def _start_frr(daemons: _Daemons, namespace: str) -> None:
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
