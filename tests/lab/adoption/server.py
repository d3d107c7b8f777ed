"""A host with Docker, and all that can be observed there. The judge is the same host before its adoption."""

import json
import signal
from dataclasses import dataclass
from functools import partial

from tests.lab.docker.dns_server import OWN_NAMES
from tests.lab.host_uplink.conftest import plait, problems
from tests.lab.host_uplink.judge import _get_all, look_up
from tests.lab.host_uplink.servers import ask, serving
from tests.support import power
from tests.support.peers import neighbours, reference

from plait.lab.engine import Engine
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import WaitedInVain, wait_until

AGENT_OPTIONS = {"docker": True, "dns_upstreams": [FAR_V4]}
SERVE = ("httpd", "-f", "-h", "/")
SERVICE = {"image": IMAGE, "command": SERVE, "stop_signal": "SIGKILL"}
_DOCKERS_OWN = ("bridge", "host", "none", "docker_gwbridge")
_ADDRESSES = ("IPAddress", "GlobalIPv6Address")
_SERVED = 7000


def losses(networks, traffic):
    """Yield the failed requests between containers that share a network."""
    for client, server, network in neighbours(networks):
        requests = f"{client} finds {server} (A)", f"{client} reaches IPAddress of {server} in {network}"
        yield from (request for request in requests if not traffic[request])


@dataclass
class Server:
    lab: Lab
    engine: Engine
    is_configured: bool = False

    def docker(self, *arguments):
        return self.engine.docker(*arguments)

    def plait(self, *arguments, status=0):
        return plait(self.engine.host, *arguments, status=status)

    def adopt(self, *arguments, status=0):
        print(f"$ plait docker adopt {' '.join(arguments)}")
        print(output := self.plait("docker", "adopt", *arguments, status=status))
        return output

    def status(self):
        return problems(self.engine.host)

    def expect(self, text):
        """Wait until the status has a text."""
        try:
            wait_until(lambda: text in self.status(), text, timeout_s=60, every_s=1)
        except WaitedInVain:
            assert text in self.status()

    def network(self, name, *options):
        self.docker("network", "create", *options, name)

    def run(self, name, network, *options, command=SERVE):
        given = "--stop-signal=KILL", f"--name={name}", f"--network={network}", *options
        self.docker("run", "--detach", *given, IMAGE, *command)

    def project(self, folder, services, networks=None):
        """Start a Compose project, and return the options that name it."""
        folder.mkdir(exist_ok=True)
        whole = {name: SERVICE | settings for name, settings in services.items()}
        (folder / "compose.yaml").write_text(json.dumps({"services": whole, "networks": networks or {}}))
        self.engine.compose(option := f"--file={folder / 'compose.yaml'}", "up", "--detach")
        return option

    def write_configuration(self, settings):
        self.engine.configuration.write_text(json.dumps(settings))
        self.engine.resolv_conf.write_text(f"nameserver {FAR_V4}\n")

    def configure(self, settings, *options):
        """Restart Docker with these settings in daemon.json."""
        self.engine.kill_dockerd(signal.SIGTERM)
        self.write_configuration(settings)
        self.engine.start_dockerd(*options)
        self.is_configured = True

    def start_agent(self):
        self.engine.host.start_agent(**AGENT_OPTIONS)
        wait_until(
            (self.engine.host.directory / "plugins/plait.sock").exists, "the plugin listens", timeout_s=60
        )

    def reboot(self):
        power.cut(self.lab, self.engine.host.name)
        power.restore(self.lab, self.engine.host.name)
        self.start_agent()
        self.engine.start()

    def clear(self):
        if containers := self.containers():
            self.docker("rm", "--force", *containers)
        if self.engine.host.ask("adopted")["adoptions"]:
            self.plait("docker", "adopt", "--undo", "--all")
        assert "plait-reserved" not in self.networks()
        self.docker("network", "prune", "--force")
        assert not self.networks()
        wait_until(lambda: not self.docker("network", "ls", "-qf", "label=former-id-of"), "no id is kept")
        if self.is_configured:
            # Docker would keep a test's `bip`, and give the other host's default subnet to a network.
            self.configure({"bip": "172.17.0.1/16"})

    # -- observations

    @property
    def version(self):
        return int(self.engine.ask("GET", "/version")["Version"].partition(".")[0])

    def in_plait(self):
        """Return the ids of the cluster's networks by name."""
        return {n.name: n.id for n in self.lab.frontend.run(lambda intent: intent.networks.list())}

    def networks(self):
        listed = self.engine.ask("GET", "/networks")
        return {n["Name"]: n for n in listed if n["Name"] not in _DOCKERS_OWN and not n["ConfigOnly"]}

    def drivers(self):
        return {name: shown["Driver"] for name, shown in self.networks().items() if name != "plait-reserved"}

    def subnets(self, network):
        return [pool["Subnet"] for pool in self.networks()[network]["IPAM"]["Config"]]

    def containers(self):
        listed = self.engine.ask("GET", "/containers/json?all=true")
        inspected = (self.engine.ask("GET", f"/containers/{container['Id']}/json") for container in listed)
        return {shown["Name"].lstrip("/"): shown for shown in inspected}

    def address(self, container, network):
        return self.containers()[container]["NetworkSettings"]["Networks"][network]["IPAddress"]

    def reaches(self, container, address):
        return bool(_get_all({"page": (self.engine.namespaces()[container], address, 80)}))

    def settings(self):
        """Return each container's process, and its settings in each network."""
        seen = {}
        for name, shown in self.containers().items():
            seen[name] = shown["Id"], *(shown["State"][key] for key in ("Status", "Pid", "StartedAt"))
            for network, end in shown["NetworkSettings"]["Networks"].items():
                kept = {
                    key: end.get(key) or None for key in ("IPAMConfig", "Links", "GwPriority", *_ADDRESSES)
                }
                seen[f"{name} in {network}"] = kept, set(end["Aliases"] or ()) - {shown["Id"][:12]}
        return seen

    def bridges(self):
        """Return what only `--undo` restores: the networks' definitions, and the ports that Docker shows."""
        keys = "Driver", "Options", "Labels", "Internal", "Attachable", "EnableIPv6"
        seen = {name: {key: shown[key] for key in keys} for name, shown in self.networks().items()}
        for name, shown in self.networks().items():
            seen[name]["pools"] = [(pool["Subnet"], pool.get("IPRange")) for pool in shown["IPAM"]["Config"]]
        for name, shown in self.containers().items():
            ports = (shown["NetworkSettings"]["Ports"] or {}).items()
            seen[f"ports of {name}"] = {(port, *at.values()) for port, places in ports for at in places or ()}
        return seen

    def traffic(self):
        """Return the answers to all names, and which connections succeed."""
        host, far, spaces = self.engine.host, self.lab.provider.far, self.engine.namespaces()
        clients = {
            "far": (far, host.address),
            "far by IPv6": (far, self.lab.settings.public_v6(host.index)),
            "the host": (host.namespace, host.address),
            "loopback": (host.namespace, "127.0.0.1"),
        }
        asked, seen, names = {}, {}, {OWN_NAMES[0].rstrip(".")}
        for name, shown in self.containers().items():
            for network, end in shown["NetworkSettings"]["Networks"].items():
                names |= {name, *(end["Aliases"] or ())} - {shown["Id"][:12]}
                for key in (key for key in _ADDRESSES if end[key]):
                    for client, space in (spaces | {"the host": host.namespace}).items():
                        asked[f"{client} reaches {key} of {name} in {network}"] = space, end[key], 80
            for at in (
                at for places in (shown["HostConfig"]["PortBindings"] or {}).values() for at in places
            ):
                for client, (space, address) in clients.items():
                    asked[f"{client} reaches port {at['HostPort']}"] = space, address, int(at["HostPort"])
        with serving(far, "far", _SERVED):
            for client, space in spaces.items():
                seen[f"{client} leaves"] = ask(space, FAR_V4, _SERVED, patience_s=1)
                for (name, kind), addresses in look_up(space, sorted(names)).items():
                    seen[f"{client} finds {name} ({kind})"] = sorted(addresses)
        answered = _get_all(asked)
        return seen | {what: what in answered for what in asked}

    def bridges_traffic(self):
        """Return `traffic` before an adoption, once the bridges lose no request. Raises PeerFailed."""
        networks = {
            name: shown["NetworkSettings"]["Networks"].keys() - _DOCKERS_OWN
            for name, shown in self.containers().items()
            if shown["State"]["Status"] == "running"
        }
        return reference("Docker's bridge", self.traffic, partial(losses, networks))

    def assert_traffic(self, before):
        """Nothing that was closed is open at any try, and all that worked comes to work."""
        differences = {}

        def is_as_before():
            now = self.traffic()
            differences.clear()
            differences.update(
                {k: (before.get(k), now.get(k)) for k in before | now if before.get(k) != now.get(k)}
            )
            assert not [what for what, (was, has) in differences.items() if has and not was], differences
            return not differences

        try:
            wait_until(is_as_before, "all works as before", timeout_s=15)
        except WaitedInVain:
            assert not differences, differences
