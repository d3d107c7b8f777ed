"""GoBGP on hosts of a lab, with neighbours of one AS."""

import json
from collections.abc import Iterable

from plait.lab.errors import LabError
from plait.lab.host import LabHost
from plait.lab.processes import Process, spawn
from plait.lab.waiting import wait_until

ASN = 65000
API = "127.0.0.1:50051"
"""The address of its API for agents: each host has a loopback of its own."""
RESTART_S = 20
"""The time for which a reflector keeps the routes of a daemon that is gone."""


class HostGobgp:
    """GoBGP on a host, with sessions to `neighbours` (underlay addresses) at the port of BGP.

    `reflects`: it is their route reflector, and only accepts connections. `restart_s`: see `configuration`.
    """

    def __init__(
        self,
        host: LabHost,
        neighbours: Iterable[str],
        *,
        reflects: bool = False,
        restart_s: int = RESTART_S,
    ) -> None:
        self._host = host
        self._config = host.directory / "gobgpd.json"
        config = configuration(
            host.address, neighbours, reflects=reflects, is_passive=reflects, restart_s=restart_s
        )
        self._config.write_text(json.dumps(config))

    def start(self) -> None:
        """Start it; returns when its API answers."""
        command = ["gobgpd", "--config-type=json", f"--config-file={self._config}"]
        command += [f"--api-hosts={API}", "--pprof-disable"]
        spawn(
            command,
            name=self._name,
            journal=self._host.journal.path,
            log=self._host.directory / "gobgpd.log",
            namespace=self._host.namespace,
        )
        wait_until(lambda: self._answers("global"), f"GoBGP on {self._host.name} answers")

    def kill(self) -> None:
        """End it as a crash would."""
        process = self.process
        if process is None:
            raise LabError(f"GoBGP on {self._host.name} does not run")
        process.kill()

    def wait_established(self, count: int) -> None:
        """Wait until it has sessions with `count` neighbours."""
        wait_until(
            lambda: sum("Establ" in line for line in self._answers("neighbor").splitlines()) >= count,
            f"GoBGP on {self._host.name} has {count} sessions",
            timeout_s=40,
        )

    @property
    def process(self) -> Process | None:
        return self._host.journal.process(self._name)

    @property
    def _name(self) -> str:
        return f"{self._host.name}/gobgpd"

    def _answers(self, *question: str) -> str:
        try:
            return self._host.run("gobgp", *question)
        except LabError:
            return ""


def join(hosts: Iterable[LabHost]) -> list[HostGobgp]:
    """Start GoBGP on all `hosts`, each a neighbour of all others; returns when all sessions are up."""
    addresses = {host.address: host for host in hosts}
    # Without a reflector no daemon may keep routes: GoBGP 3.10 crashes (docs/design/reach.md).
    daemons = [
        HostGobgp(host, addresses.keys() - {address}, restart_s=0) for address, host in addresses.items()
    ]
    for daemon in daemons:
        daemon.start()
    for daemon in daemons:
        daemon.wait_established(len(addresses) - 1)
    return daemons


def configuration(
    address: str,
    neighbours: Iterable[str],
    *,
    port: int = 179,
    families: Iterable[str] = ("l2vpn-evpn",),
    reflects: bool = False,
    is_passive: bool = False,
    restart_s: int = 0,
) -> dict[str, object]:
    """Return gobgpd's configuration: one AS, EVPN, and short timers for dead neighbours.

    `reflects`: it passes one neighbour's routes on to the others (RFC 4456). `is_passive`: it opens no
    sessions. `restart_s`: reflectors keep a restarting daemon's routes for this time (docs/design/reach.md).
    """
    reflector = {"route-reflector-client": True, "route-reflector-cluster-id": address} if reflects else {}
    restart = {"enabled": True, "notification-enabled": True, "restart-time": restart_s}
    return {
        "global": {
            "config": {"as": ASN, "router-id": address, "port": port, "local-address-list": [address]}
        },
        "neighbors": [
            {
                "config": {"neighbor-address": neighbour, "peer-as": ASN},
                "transport": {
                    "config": {"local-address": address, "remote-port": port, "passive-mode": is_passive}
                },
                "route-reflector": {"config": reflector},
                "timers": {"config": {"hold-time": 9, "connect-retry": 1, "idle-hold-time-after-reset": 1}},
                "graceful-restart": {"config": restart | {"helper-only": reflects} if restart_s else {}},
                "afi-safis": [
                    {
                        "config": {"afi-safi-name": family},
                        "mp-graceful-restart": {"config": {"enabled": restart_s > 0 and not reflects}},
                    }
                    for family in families
                ],
            }
            for neighbour in neighbours
        ],
    }
