"""The pool's certificates. Its CA is separate from a cluster's, so that none of them opens a store.

    common name   proves                                                    is on
    switch:NAME   to controllers: the host NAME, if the store names it      host NAME
    controller    to hosts: a controller; each signs its own at its start   a controller, in memory

Open vSwitch compares no names, but only controllers' certificates are valid for servers, so no host can pose
as one. Nothing renews a host's certificate, so it has no end, like the CA, and the store revokes it.

A stored CA that has an end is renewed in memory. OVSDB can't replace a host's copy of it, so
controllers report the hosts that have to be added again.

Datapath ids and `system-id` don't identify a host, because it chooses them. `plait host add` creates the
host's key, because Open vSwitch can't request a certificate.

Hosts without an agent could not renew the cluster's 90-day certificates. The store has the fingerprint of
each host's certificate, which revokes it without a revocation list.
"""

import ssl
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from plait.cluster.files import Paths
from plait.cluster.pki import certificates, inventory, reporting
from plait.cluster.pki.certificates import Identity
from plait.controller.docker.channel import PROTOCOL
from plait.model.checks import Invalid
from plait.model.cluster.pool import AgentlessHost, Controller
from plait.model.entities import Problem
from plait.store.api import Store

_SWITCH, _CONTROLLER = "switch:", "controller"


@dataclass(frozen=True, slots=True)
class PoolCA:
    """The pool's CA, of which every controller has a copy in `folder`."""

    folder: Path
    identity: Identity

    @classmethod
    def create(cls, folder: Path, now: float) -> "PoolCA":
        """Create a new CA. Raises Invalid if `folder` already has one, or can't be written."""
        paths = _paths(folder)
        if paths.certificate.exists():
            raise Invalid(f"{folder} already has a CA, which hosts may trust", "choose another folder")
        made = cls(folder, certificates.new_authority(now))
        try:
            paths.write(made.identity)
        except OSError as error:
            raise Invalid(f"{folder} can't be written: {error.strerror}", "choose another folder") from None
        return made

    @classmethod
    def read(cls, folder: Path) -> "PoolCA":
        """Read the CA from its folder. Raises Invalid."""
        way_out = "copy the folder from a controller, or create a pool with 'plait controller init'"
        try:
            identity = _paths(folder).read()
            is_whole = certificates.is_key_of(identity.key, identity.certificate)
        except OSError as error:
            raise Invalid(f"no CA in {folder}: {error.strerror}", way_out) from None
        except (ValueError, TypeError):
            is_whole = False
        if not is_whole:
            raise Invalid(f"the CA in {folder} is damaged", way_out)
        return cls(folder, certificates.without_end(identity))

    @property
    def fingerprint(self) -> str:
        return certificates.fingerprint(self.identity.certificate)

    def refuse_other(self, controllers: Iterable[Controller]) -> None:
        """Raise Invalid if one of the controllers has another CA."""
        for each in controllers:
            if each.authority != self.fingerprint:
                raise Invalid(
                    f"the CA in {self.folder} is not that of controller {each.name!r}",
                    "copy the folder from there",
                )

    def issue(self, host: str, now: float) -> Identity:
        """Return a new key for a host, with its certificate."""
        return certificates.issue(self.identity, _SWITCH + host, now=now, days=None)

    def own_problems(self, controller: str, now: float, *, store_url: str = "") -> list[Problem]:
        """Return the problems of the files in `folder`, which the next start needs, and of the store's."""
        paths = _paths(self.folder)
        row = inventory.Row(
            inventory.POOL_CA, paths.certificate, paths.key, in_force=self.identity.certificate
        )
        faults = inventory.faults([row, *inventory.of_store_url(store_url, now)], now)
        return [fault.of(reporting.KIND, f"controller {controller}") for fault in faults]

    def problems_of_hosts(self, hosts: Mapping[str, AgentlessHost], now: float) -> list[Problem]:
        """Return the problems of the hosts whose copy of the CA ends soon."""

        def problems(host: str) -> list[Problem]:
            faults = inventory.faults([inventory.of_pool_host(host, self.identity.certificate)], now)
            return [fault.of(reporting.KIND, f"host {host}") for fault in faults]

        if not problems(""):
            return []
        return [problem for name in sorted(hosts) if not hosts[name].is_lasting for problem in problems(name)]

    def reporters(
        self,
        store: Store,
        controller: str,
        hosts: Callable[[], Mapping[str, AgentlessHost]],
        *,
        store_url: str = "",
    ) -> list[reporting.Reporter]:
        """Return the tasks that show both kinds of problems in `plait status`. `hosts`: those of the pool."""

        async def own() -> list[Problem]:
            return self.own_problems(controller, time.time(), store_url=store_url)

        async def of_hosts() -> list[Problem]:
            return self.problems_of_hosts(hosts(), time.time())

        return [
            reporting.Reporter(store, f"controller/{controller}", own),
            reporting.Reporter(store, "pool", of_hosts),
        ]

    def server_context(self, address: str, now: float) -> ssl.SSLContext:
        """Return the TLS context of a controller's sockets. Clients need a certificate from this CA."""
        # The certificate must also be valid after a clock that was ahead is set right.
        since = min(now, certificates.begins_at(self.identity.certificate) + certificates.TOLERANCE_S)
        own = certificates.issue(self.identity, _CONTROLLER, now=since, addresses=[address], days=None)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_alpn_protocols([PROTOCOL])
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=self.identity.certificate.decode())
        # Python reads keys from files only.
        with tempfile.NamedTemporaryFile() as file:
            file.write(own.key + own.certificate)
            file.flush()
            context.load_cert_chain(file.name)
        return context


def caller_of(connection: ssl.SSLObject) -> tuple[str, str]:
    """Return the host that a verified client's certificate names ("": none), and its fingerprint."""
    certificate = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"").encode()
    name = certificates.common_name(certificate)
    return name.removeprefix(_SWITCH) if name.startswith(_SWITCH) else "", certificates.fingerprint(
        certificate
    )


def _paths(folder: Path) -> Paths:
    return Paths(folder / "ca.crt", folder / "ca.key")
