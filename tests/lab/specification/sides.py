"""The two sides on which a scenario runs: Docker's bridge on one host, and Plait on two."""

import json
import re
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.lab.docker.containers import problems
from tests.lab.specification.rows import Row, Version, version

from plait.lab.engine import _CLIENT, Engine, _Connection
from plait.lab.host import plait_command
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain, wait_until

WAIT = ("sleep", "600")
REFUSED = "refused by the daemon"


@dataclass(frozen=True)
class Answer:
    """The status and the decoded body of an API call, or the exit status and the output of a command."""

    status: int
    body: Any

    @property
    def message(self) -> str:
        return str(self.body.get("message", "") if isinstance(self.body, dict) else self.body)

    @property
    def outcome(self) -> str:
        """ "accepted", "refused" for a call, or `REFUSED` for a command that prints the daemon's error."""
        if self.status == 0 or 200 <= self.status < 400:
            return "accepted"
        if self.status >= 400:
            return "refused"
        return REFUSED if "Error response from daemon" in self.message else self.message

    def ok(self) -> Any:
        """Return the body of a call that has to succeed."""
        assert self.outcome == "accepted", f"{self.status}: {self.message}"
        return self.body


@dataclass(frozen=True)
class Side:
    """`engines` has two entries. For the bridge they are the same engine, on a host without Plait's agent.

    The sides have their own hosts, so they may use the same names, subnets and ports. `host` is 0 or 1.
    """

    lab: Lab
    engines: tuple[Engine, Engine]
    docker: Version
    rows: Mapping[str, Row] = field(default_factory=dict)

    @property
    def is_plait(self) -> bool:
        return self.engines[0] is not self.engines[1]

    @property
    def hosts(self) -> range:
        """The hosts, each once."""
        return range(2 if self.is_plait else 1)

    @property
    def far(self) -> str:
        """The namespace of a client on the internet."""
        return self.lab.provider.far

    def has(self, row: str) -> bool:
        """Return whether this Docker has a row of the running scenario."""
        return self.docker >= version(self.rows[row].since)

    def call(self, method: str, path: str, body: object = None, *, host: int = 0) -> Answer:
        """Return the answer of the Engine API, whatever its status."""
        connection = _Connection("docker", timeout=120)
        connection.path = str(self.engines[host].socket)
        try:
            content = None if body is None else json.dumps(body)
            connection.request(method, path, content, {"Content-Type": "application/json"})
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        is_json = data and "json" in response.headers.get_content_type()
        return Answer(response.status, json.loads(data) if is_json else data.decode(errors="replace"))

    def cli(self, *arguments: str, host: int = 0) -> Answer:
        """Return the exit status of a `docker` command, and both streams of its output."""
        return _run(_CLIENT, "--host", f"unix://{self.engines[host].socket}", *arguments)

    def network_body(self, name: str, *subnets: str | dict[str, Any], **fields: Any) -> dict[str, Any]:
        """Return the request that creates a network of this side's driver; `fields` are the API's."""
        pools = [{"Subnet": subnet} if isinstance(subnet, str) else subnet for subnet in subnets]
        body = {"Name": name, "CheckDuplicate": True, "IPAM": {"Config": pools}, **fields}
        body.setdefault("EnableIPv6", any(":" in pool["Subnet"] for pool in pools))
        if not self.is_plait:
            return body
        shared = {"plait.network": name}
        ipam = {**body["IPAM"], "Driver": "plait", "Options": shared}
        return {**body, "Driver": "plait", "IPAM": ipam, "Options": shared | body.get("Options", {})}

    def driver_flags(self, name: str) -> tuple[str, ...]:
        """Return the flags of `docker network create` for a network of this side's driver."""
        return ("-d", "plait", "--ipam-driver", "plait", "-o", f"plait.network={name}") * self.is_plait

    def network(self, name: str, *subnets: str | dict[str, Any], **fields: Any) -> str:
        """Create a network on all hosts, and return its name."""
        for host in self.hosts:
            self.call("POST", "/networks/create", self.network_body(name, *subnets, **fields), host=host).ok()
        return name

    def container_body(self, networks: "Networks", **fields: Any) -> dict[str, Any]:
        """Return the request that creates a container; `fields` are the API's."""
        endpoints = _endpoints(networks)
        mode = {"NetworkMode": next(iter(endpoints))} if endpoints else {}
        return {
            "Image": IMAGE,
            "Cmd": WAIT,
            "StopSignal": "KILL",
            **fields,
            "HostConfig": mode | fields.get("HostConfig", {}),
            "NetworkingConfig": {"EndpointsConfig": endpoints},
        }

    def create(self, name: str, networks: "Networks", *, host: int = 0, **fields: Any) -> "Container":
        """Create a container. Docker before 25 takes one network, so the others are connected afterwards."""
        endpoints = list(_endpoints(networks).items())
        at_once = len(endpoints) if self.docker >= (25,) else 1
        body = self.container_body(dict(endpoints[:at_once]), **fields)
        self.call("POST", f"/containers/create?name={name}", body, host=host).ok()
        container = Container(self, name, host)
        for network, settings in endpoints[at_once:]:
            container.connect(network, **settings).ok()
        return container

    def run(self, name: str, networks: "Networks", *, host: int = 0, **fields: Any) -> "Container":
        """Create a container and start it."""
        container = self.create(name, networks, host=host, **fields)
        container.start().ok()
        return container

    def plait(self, *arguments: str, host: int = 0) -> Answer:
        """Return the exit status and the output of a `plait` command on one of Plait's hosts."""
        assert self.is_plait
        place = self.engines[host].host
        variables = (f"{key}={value}" for key, value in place.env.items())
        return _run("ip", "netns", "exec", place.namespace, "env", *variables, plait_command(), *arguments)

    def reports(self, text: str, *, host: int = 0) -> bool:
        """Return whether `plait status` comes to show `text`; for the bridge False."""
        return self.is_plait and soon(lambda: text in " ".join(self.plait("status", host=host).body.split()))

    def reports_match(self, pattern: str, *, host: int = 0) -> bool:
        """As `reports`, for a container's problem. It asks the agent, which is quicker."""
        agent = self.engines[host].host
        return self.is_plait and soon(lambda: re.search(pattern, problems(self.lab, agent.name)))

    def clear(self) -> None:
        """Remove all containers and networks."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._clear, self.hosts))

    def _clear(self, host: int) -> None:
        def remove(container: dict[str, Any]) -> None:
            self.call("DELETE", f"/containers/{container['Id']}?force=1", host=host).ok()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(remove, self.call("GET", "/containers/json?all=1", host=host).ok()))
        networks = self.call("GET", "/networks", host=host).ok()
        for network in sorted(networks, key=lambda network: network["ConfigOnly"]):
            if network["Name"] not in ("bridge", "host", "none"):
                self.call("DELETE", f"/networks/{network['Id']}", host=host).ok()


Networks = str | Sequence[str] | Mapping[str, Mapping[str, Any]]
"""A network, several, or the settings of an endpoint for each."""


@dataclass(frozen=True)
class Container:
    side: Side
    name: str
    host: int = 0

    @property
    def engine(self) -> Engine:
        return self.side.engines[self.host]

    def post(self, action: str) -> Answer:
        """Return the answer to an action such as "stop" or "rename?name=other"."""
        return self.side.call("POST", f"/containers/{self.name}/{action}", host=self.host)

    def start(self) -> Answer:
        return self.post("start")

    def connect(self, network: str, **settings: Any) -> Answer:
        body = {"Container": self.name, "EndpointConfig": settings}
        return self.side.call("POST", f"/networks/{network}/connect", body, host=self.host)

    def disconnect(self, network: str) -> Answer:
        body = {"Container": self.name}
        return self.side.call("POST", f"/networks/{network}/disconnect", body, host=self.host)

    def inspect(self) -> dict[str, Any]:
        return self.side.call("GET", f"/containers/{self.name}/json", host=self.host).ok()

    @property
    def networks(self) -> dict[str, Any]:
        return self.inspect()["NetworkSettings"]["Networks"]

    def address(self, network: str, key: str = "IPAddress") -> str:
        return self.networks[network][key]

    @property
    def interfaces(self) -> list[str]:
        """The names of the veths and of the loopback device; some kernels add tunnels to each namespace."""
        kinds = {link["ifname"]: link.get("linkinfo", {}).get("info_kind") for link in self.ip("-d", "link")}
        return sorted(name for name, kind in kinds.items() if kind in ("veth", None))

    def reaches(self, address: str) -> bool:
        """Return whether an address comes to answer a ping."""
        return soon(lambda: self.exec("ping", "-c1", "-W1", address).status == 0)

    @property
    def root(self) -> Path:
        """The container's files, as a path of this machine."""
        return self._process / "root"

    @property
    def namespace(self) -> Path:
        """The container's network namespace, as a path of this machine."""
        return self._process / "ns/net"

    def exec(self, *command: str) -> Answer:
        """Run a command of the image in the container's namespaces, which is quicker than `docker exec`."""
        process = self._process
        entered = (f"--{flag}={process}/ns/{kind}" for flag, kind in _NAMESPACES)
        return _run("nsenter", *entered, "/bin/busybox", *command)

    def ip(self, *arguments: str) -> Any:
        """Return the decoded output of this machine's `ip --json` in the container's network."""
        return json.loads(_run("nsenter", f"--net={self.namespace}", "ip", "--json", *arguments).ok())

    @property
    def _process(self) -> Path:
        return self.engine._at_proc / f"root/proc/{self.inspect()['State']['Pid']}"


_NAMESPACES = (("net", "net"), ("uts", "uts"), ("mount", "mnt"))


def soon(condition: Any, timeout_s: float = 20) -> bool:
    """Return whether `condition` comes to hold, for what another host learns a moment later."""
    try:
        wait_until(condition, "the observation holds", timeout_s=timeout_s)
    except WaitedInVain:
        return False
    return True


def _endpoints(networks: Networks) -> dict[str, Any]:
    if isinstance(networks, Mapping):
        return dict(networks)
    return {name: {} for name in ([networks] if isinstance(networks, str) else networks)}


def _run(*command: str) -> Answer:
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False
    )
    return Answer(done.returncode, done.stdout)
