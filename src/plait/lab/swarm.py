"""A Docker swarm of the hosts of a lab with a provider, for its demo, tests and benchmark."""

import os
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, TypeVar

from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import LabError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

T = TypeVar("T")
HAS_IPVS = Path("/proc/net/ip_vs").exists() or any(
    Path("/lib/modules", os.uname().release).glob("kernel/net/netfilter/ipvs/ip_vs.ko*")
)
"""Docker loads this module for an overlay's virtual addresses, and for its ingress."""
# Docker's load balancers copy this setting from the machine's first namespace, where only a server's own
# dockerd turns it on.
_FORWARD_IN_BALANCERS = """
for balancer in /run/docker/netns/ingress_sbox /run/docker/netns/lb_*; do
    # Docker can leave the plain file of a namespace that is gone.
    ! mountpoint -q "$balancer" || nsenter --net="$balancer" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
done
"""


@dataclass(frozen=True, slots=True)
class Task:
    """A running task. `addresses`: by the names of its networks. `namespace`: a path outside its engine."""

    service: str
    slot: int
    host: str
    container: str
    hostname: str
    namespace: str
    addresses: dict[str, str]


class Swarm:
    """`manager` is the engine that gets the commands."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.engines = {name: Engine(host) for name, host in lab.hosts.items()}
        self.manager = self.engines["h1"]

    def form(self, *, managers: int = 1) -> None:
        """Start the engines as Docker's package does, and join them. The first ones are managers."""
        # The engines' DNS server is a closed port, which has to refuse every query at once.
        netns.configure(self.lab.provider.far, {"ipv4/icmp_ratemask": 0})
        for engine in self.engines.values():
            engine.configuration.write_text("{}")
            engine.resolv_conf.write_text(f"nameserver {FAR_V4}\n")
        first, *others = start_engines(self.lab.hosts.values()).values()
        first.docker("swarm", "init", "--advertise-addr", first.host.address)
        for number, engine in enumerate(others, 2):
            token = first.docker(
                "swarm", "join-token", "--quiet", "manager" if number <= managers else "worker"
            )
            engine.docker(
                "swarm", "join", "--token", token, "--advertise-addr", engine.host.address, first.host.address
            )

    def prepare(self) -> None:
        """Run `plait docker swarm` on every node, and wait until the manager knows their plugins."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: self.plait("docker", "swarm", host=host), self.engines))

        def has_plugin(node: Any) -> bool:
            return any(
                plugin["Name"].startswith("plait:") for plugin in node["Description"]["Engine"]["Plugins"]
            )

        self.wait(
            lambda: all(map(has_plugin, self.manager.ask("GET", "/nodes"))), "all nodes have the plugin"
        )

    def plait(self, *arguments: str, host: str = "h1") -> str:
        """Return the output of a command. Raises CommandError."""
        node = self.lab.host(host)
        return node.run("env", f"PLAIT_CONFIG={node.agent_options}", plait_command(), *arguments)

    def deploy(self, stack: str, text: str) -> None:
        """Begin to deploy a stack file."""
        file = self.lab.directory / f"{stack}.yaml"
        file.write_text(text)
        self.manager.docker("stack", "deploy", "--resolve-image=never", "--compose-file", str(file), stack)

    def remove(self, stack: str) -> None:
        """Remove a stack, and wait until all nodes have removed its networks.

        `docker stack rm` alone fails if the swarm has not yet told the tasks of its removed services to end.
        Source: swarmkit, `removeNetwork` in manager/controlapi.
        """
        listed = self.manager.ask("GET", "/services")
        services = {each["ID"] for each in listed if each["Spec"]["Name"].startswith(f"{stack}_")}
        for service in services:
            self.manager.docker("service", "rm", service)

        def is_wanted(task: Any) -> bool:
            return task.get("ServiceID") in services and task["DesiredState"] not in ("shutdown", "remove")

        self.wait(lambda: not any(map(is_wanted, self.manager.ask("GET", "/tasks"))), "its tasks are ending")
        self.manager.docker("stack", "rm", stack)

        def has_network(engine: Engine) -> bool:
            return any(network["Name"].startswith(f"{stack}_") for network in engine.ask("GET", "/networks"))

        self.wait(lambda: not any(map(has_network, self.engines.values())), f"stack {stack} is gone")

    def tasks(self, without: Collection[str] = ()) -> list[Task]:
        """Wait until all services have their tasks, none of them on the hosts `without`, and return these."""

        def complete() -> list[Task]:
            # A manager may lack its leader, and a container may have ended.
            with suppress(LabError, OSError, KeyError):
                return self._tasks_if_complete(without)
            return []

        tasks = self.wait(complete, "all tasks run")
        for host, engine in self.engines.items():
            if HAS_IPVS and host not in without:
                engine.inside("sh", "-c", _FORWARD_IN_BALANCERS)
        return tasks

    def _tasks_if_complete(self, without: Collection[str]) -> list[Task]:
        services = {service["ID"]: service for service in self.manager.ask("GET", "/services?status=true")}
        listed = [task for task in self.manager.ask("GET", "/tasks") if task["DesiredState"] == "running"]
        desired = sum(service["ServiceStatus"]["DesiredTasks"] for service in services.values())
        if len(listed) != desired or any(task["Status"]["State"] != "running" for task in listed):
            return []
        hosts = {node["ID"]: node["Description"]["Hostname"] for node in self.manager.ask("GET", "/nodes")}
        namespaces = {
            host: engine.namespaces() for host, engine in self.engines.items() if host not in without
        }
        tasks = []
        for task in listed:
            host, id = hosts[task["NodeID"]], task["Status"]["ContainerStatus"]["ContainerID"]
            if host in without:
                return []
            shown = self.engines[host].ask("GET", f"/containers/{id}/json")
            name, ends = shown["Name"].lstrip("/"), shown["NetworkSettings"]["Networks"]
            tasks.append(
                Task(
                    service=services[task["ServiceID"]]["Spec"]["Name"],
                    slot=task.get("Slot", 0),
                    host=host,
                    container=name,
                    hostname=shown["Config"]["Hostname"],
                    namespace=str(namespaces[host][name]),
                    addresses={network: end["IPAddress"] for network, end in ends.items()},
                )
            )
        return sorted(tasks, key=lambda task: (task.service, task.slot, task.host))

    def virtual_addresses(self, service: str) -> dict[str, str]:
        """Return those that the swarm has for a service, by the names of their networks."""
        names = {network["Id"]: network["Name"] for network in self.manager.ask("GET", "/networks")}
        listed = self.manager.ask("GET", f"/services/{service}")["Endpoint"].get("VirtualIPs", ())
        return {names[at["NetworkID"]]: at["Addr"].partition("/")[0] for at in listed if "Addr" in at}

    def wait(self, condition: Callable[[], T], what: str) -> T:
        """As `wait_until`. A swarm takes its time, but less than the five minutes of its own repetition."""
        return wait_until(condition, what, timeout_s=150, every_s=0.5, of=self.lab.journal.processes())


def of_service(tasks: Iterable[Task], service: str) -> list[Task]:
    return [task for task in tasks if task.service == service]


def answering_host(namespace: str, address: str, port: int = 80, *, timeout_s: float = 3) -> str:
    """Return the host name of the task that answers with `httpd -h /etc`; "" if none does."""
    connection = HTTPConnection(address, port, timeout=timeout_s)
    try:
        netns.inside(namespace, connection.connect)
        connection.request("GET", "/hostname")
        return connection.getresponse().read().decode().strip()
    except (OSError, HTTPException):
        return ""
    finally:
        connection.close()
