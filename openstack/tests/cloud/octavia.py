"""Octavia's API and driver agent, configured by the file that docs/how-to/openstack.md shows."""

import re
import signal
import subprocess
from typing import Any

import requests

from plait.lab.errors import CommandError
from plait.lab.processes import spawn
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from tests.cloud.api_server import BIN, ApiServer, Options
from tests.cloud.cloud import Cloud
from tests.cloud.neutron import DOCUMENTATION

TENANT = "0" * 32
_AGENT = "octavia-driver-agent"
_WITHOUT_USERS: Options = {
    "api_settings": {"auth_strategy": "noauth"},
    "networking": {"allow_invisible_resource_usage": True},
    # The option `endpoint` of this kind of authentication collides with one of the section [neutron].
    "neutron": {"auth_section": "service_auth"},
    "service_auth": {"auth_type": "none"},
}


class Octavia(ApiServer):
    """`options` go before those of the documentation. Without them, each request may do everything."""

    def __init__(self, cloud: Cloud, options: Options | None = None) -> None:
        lab = cloud.lab
        super().__init__("octavia", "octavia.wsgi.api:application", lab.directory / "octavia", lab.journal)
        (documented,) = re.findall(
            r"^```ini /etc/octavia/\S+\n(.*?)^```", DOCUMENTATION.read_text(), re.M | re.S
        )
        (self.directory / "10-documented.conf").write_text(documented)
        sockets = {f"{each}_socket_path": self.directory / each for each in ("status", "stats", "get")}
        self.configure(
            "20-test.conf",
            {
                "DEFAULT": {"transport_url": "fake://"},
                "database": {"connection": cloud.database.create("octavia")},
                "driver_agent": sockets,
                "controller_worker": {"compute_driver": "compute_noop_driver"},
                "certificates": {"cert_manager": "local_cert_manager"},
                "neutron": {"endpoint_override": cloud.neutron.url},
                "plait": {"store": lab.settings.store_url},
            },
        )
        self.configure("30-users.conf", options or _WITHOUT_USERS)
        self._config = [f"--config-file={each}" for each in sorted(self.directory.glob("*.conf"))]

    def run(self) -> None:
        """Make the tables, and start the API and the driver agent."""
        run([str(BIN / "octavia-db-manage"), *self._config, "upgrade", "head"], timeout_s=300)
        self.start_agent()
        self.start({"UWSGI_PYARGV": " ".join(self._config)})

    def start_agent(self) -> None:
        # In a namespace of its own, its child processes end with it.
        command = ["unshare", "--pid", "--fork", "--kill-child", str(BIN / _AGENT), *self._config]
        spawn(command, name=_AGENT, journal=self._journal.path, log=self.directory / "agent.log")

    def kill_agent(self) -> None:
        """Kill all processes of the driver agent."""
        process = self._journal.process(_AGENT)
        assert process is not None
        process.kill(signal.SIGKILL)

    def check(self) -> None:
        """Compare all of Octavia with all of Plait. Raises CommandError that names what differs."""
        command = [str(BIN / "plait-octavia"), "sync", "--check", *self._config]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        if ended.returncode:
            raise CommandError(ended.stdout or ended.stderr, ended.returncode)

    def request(self, method: str, path: str, **body: Any) -> requests.Response:
        """Send a request to a path like `pools/ID`, without a user."""
        return requests.request(method, f"{self.url}/v2/lbaas/{path}", json=body or None, timeout=120)

    def ok(self, method: str, path: str, **body: Any) -> Any:
        """As `request`; return the object in the answer."""
        answer = self.request(method, path, **body)
        assert answer.ok, answer.text
        return (
            next(each for name, each in answer.json().items() if "links" not in name) if answer.text else None
        )

    def create(self, subnet: str, *listeners: dict[str, Any], **more: Any) -> Any:
        """Request a load balancer with all its parts, and return it."""
        wanted = {"project_id": TENANT, "vip_subnet_id": subnet, "listeners": listeners, **more}
        return self.ok("POST", "loadbalancers", loadbalancer=wanted)

    def status(self, id: str) -> str:
        """Return a load balancer's provisioning status."""
        answer = self.request("GET", f"loadbalancers/{id}?fields=provisioning_status")
        return (
            "DELETED" if answer.status_code == 404 else answer.json()["loadbalancer"]["provisioning_status"]
        )

    def wait(self, id: str, status: str = "ACTIVE", *, timeout_s: float = 90) -> None:
        wait_until(lambda: self.status(id) == status, f"load balancer {id} is {status}", timeout_s=timeout_s)

    def empty(self) -> None:
        """Delete all load balancers."""
        for each in self.ok("GET", "loadbalancers"):
            self.wait(each["id"])
            self.ok("DELETE", f"loadbalancers/{each['id']}?cascade=true")
            # Octavia's time grows with the square of the parts.
            self.wait(each["id"], "DELETED", timeout_s=90 + 3 * len(each["listeners"]))


def listener(
    protocol: str, port: int, *members: tuple[str, int] | dict[str, Any], **pool: Any
) -> dict[str, Any]:
    """Return a listener with its pool, for `Octavia.create`. A member is a pair, or a dictionary."""
    whole = [
        each if isinstance(each, dict) else {"address": each[0], "protocol_port": each[1]} for each in members
    ]
    default = {
        "name": f"{protocol}-{port}",
        "protocol": protocol,
        "lb_algorithm": "SOURCE_IP_PORT",
        "members": whole,
    }
    return {"protocol": protocol, "protocol_port": port, "default_pool": default | pool}
