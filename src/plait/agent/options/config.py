"""Every option of the agent, declared once for its flags and for docs/reference/configuration.md.

Most are declared in the other files of `options/`, by subject.
"""

import os
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from plait.agent.options.cluster import ClusterOptions, HostOptions
from plait.agent.options.option import (
    ConfigError,
    FeatureOptions,
    Option,
    declared,
    given_values,
    overruled_options,
    refuse_unknown,
    resolve,
)
from plait.agent.options.port_limits import PortLimitOptions
from plait.agent.options.services import MetricsOptions, ServiceOptions
from plait.agent.options.switch import SwitchOptions
from plait.agent.options.underlay import DirectOptions, EncryptionOptions
from plait.features import OPTIONS, Hook
from plait.model import checks
from plait.model.entities import Transport
from plait.model.health.fault_kinds import OVERRULED_OPTION
from plait.model.health.faults import Fault
from plait.model.networks.segments import DirectLink
from plait.model.routing.topology import span
from plait.model.underlay.mesh import Encryption
from plait.reach.opening import Plane

FEATURE_OPTIONS: Hook[type[FeatureOptions]] = Hook(OPTIONS)

DEFAULT_FILE = Path("/etc/plait/plait.toml")
CLUSTER_FILE = Path("/etc/plait/cluster.toml")
"""The options that `plait cluster` sets on a member. They override those in `DEFAULT_FILE`."""
FILE_VARIABLE = "PLAIT_CONFIG"
OF_THE_COMMAND_LINE = ("project", "vni_first", "vni_last")
"""Settings that the other commands read from the same file."""


class LogLevel(StrEnum):
    """The least important events that are logged."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


class LogFormat(StrEnum):
    """The form of events: for people or for machines."""

    TEXT = "text"
    JSON = "json"


if TYPE_CHECKING:
    _OfFeatures = FeatureOptions
else:
    _OfFeatures = type("OfFeatures", (*reversed([*FEATURE_OPTIONS]), FeatureOptions), {})


# A dataclass takes the fields of its last base first, so the host's options are listed first.
@dataclass(frozen=True, kw_only=True)
class Config(
    MetricsOptions,
    PortLimitOptions,
    ClusterOptions,
    _OfFeatures,
    ServiceOptions,
    DirectOptions,
    EncryptionOptions,
    SwitchOptions,
    HostOptions,
):
    """An agent's options. See `load`."""

    log_level: Annotated[
        LogLevel,
        Option(
            "The lowest level of events to log. `debug` names every port and flow.",
        ),
    ] = LogLevel.INFO
    log_format: Annotated[
        LogFormat,
        Option(
            "The log's format: `text` for people, or `json` (one object per line) for machines.",
        ),
    ] = LogFormat.TEXT

    def __post_init__(self) -> None:
        self.check_host()
        self.check_switch()
        self.check_services()
        self.check_encryption()
        for options in FEATURE_OPTIONS:
            options.check(self)
        self.check_cluster()
        self.check_metrics()
        self._check_udp_ports()
        self._check_direct()
        try:
            for address in set(self.unannounced_vteps) - {"none"}:
                checks.ip(address, "option unannounced_vteps")
        except checks.Invalid as error:
            raise ConfigError(str(error)) from None
        if self.offload and (rate := self.port_first_packets_per_s):
            raise ConfigError(
                f"option port_first_packets_per_s = {rate} does nothing with offload", "remove one of the two"
            )

    @property
    def direct_link(self) -> DirectLink | None:
        """This host's link for the transport `direct`.

        With encryption there is none, because all uses the mesh.
        """
        return self.link_of(self.host) if self.encryption is Encryption.OFF else None

    @property
    def tunnel_ports(self) -> dict[Transport, int]:
        """The UDP ports of tunnels that are configured. Routers and racks know only the standard's."""
        configured = {Transport.VXLAN: self.vxlan_port, Transport.GENEVE: self.geneve_port}
        if Plane.EVPN in self.reach:
            configured = {
                transport: port or transport.standard_port for transport, port in configured.items()
            }
        return {transport: port for transport, port in configured.items() if port is not None}

    @property
    def declared_vteps(self) -> tuple[str, ...] | None:
        """The addresses of `unannounced_vteps`; None if that option applies, and is not set."""
        if Plane.EVPN not in self.reach:
            return ()
        addresses = tuple(str(checks.ip(each)) for each in self.unannounced_vteps if each != "none")
        return addresses if self.unannounced_vteps else None

    def _check_direct(self) -> None:
        link = self.link_of(self.host)
        if link is None:
            return
        address = self.underlay_address
        if address and any(span(pool.prefix).covers(span(address)) for pool in link.ranges):
            raise ConfigError(
                f"option direct_ranges contains the underlay address {address}", "choose a range without it"
            )
        if all(mapping.physical != self.direct_physical for mapping in self.bridge_mappings):
            raise ConfigError(
                f"option direct_ranges needs an uplink to {self.direct_physical!r}",
                f"add {self.direct_physical}:BRIDGE to bridge_mappings, or set direct_physical",
            )
        if Plane.EVPN in self.reach:
            raise ConfigError(
                "option direct_ranges does not work with reach = 'evpn', whose routes can't carry underlay "
                "addresses",
                "remove one of the two",
            )

    def _check_udp_ports(self) -> None:
        udp_ports = {
            f"{transport}_port": port
            for transport, port in self.tunnel_ports.items()
            if transport in self.transports
        }
        if Plane.GOSSIP in self.reach:
            udp_ports["gossip_port"] = self.gossip_port
        if self.encryption is not Encryption.OFF:
            udp_ports["mesh_port"] = self.mesh_port
        for option, port in udp_ports.items():
            same = next((other for other in udp_ports if other != option and udp_ports[other] == port), None)
            if same is not None:
                raise ConfigError(f"options {option} and {same} are both {port}", "change one of them")


def check_names(found: Mapping[str, object], file: Path) -> None:
    """Raises ConfigError for a name in `file` that neither the agent nor another command reads."""
    refuse_unknown(
        found, (*(declaration.name for declaration in declared(Config)), *OF_THE_COMMAND_LINE), file
    )


def load(
    flags: Mapping[str, str | None] | None = None,
    *,
    file: Path | None = None,
    environment: Mapping[str, str] = os.environ,
    read: Callable[[Path], dict[str, Any]] | None = None,
) -> Config:
    """The agent's configuration: `flags` (option name -> text) before environment before file before default.

    `file` None: that of $PLAIT_CONFIG, else `DEFAULT_FILE` and `CLUSTER_FILE`, if there are such; a file that
    was named has to exist. Raises ConfigError with one line that names the option, its value, its source and
    the valid values. `read`: see `resolve`.
    """
    return resolve(
        Config,
        flags=flags or {},
        environment=environment,
        files=config_files(file, environment),
        facts={"hostname": socket.gethostname().partition(".")[0]},
        others=OF_THE_COMMAND_LINE,
        read=read,
    )


def sources(environment: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the variable or file of each option that is set. Raises ConfigError."""
    given = given_values(
        Config,
        flags={},
        environment=environment,
        files=config_files(None, environment),
        others=OF_THE_COMMAND_LINE,
    )
    return {name: where.partition(" ")[2] for name, (_, where) in given.items()}


def overruled(file: Path | None = None, environment: Mapping[str, str] = os.environ) -> list[Fault]:
    """Return a fault for each option that has no effect, because another file sets it. Raises ConfigError."""
    faults = []
    for name, first, later in overruled_options(Config, config_files(file, environment)):
        hint = "; 'plait bgp add' turns EVPN on" if name == "reach" else ""
        faults.append(OVERRULED_OPTION(option=name, file=first, other_file=later, details=hint))
    return faults


def config_files(file: Path | None, environment: Mapping[str, str]) -> list[Path]:
    """Return the files from which `load` reads, of which later ones take precedence."""
    if file is None and (named := environment.get(FILE_VARIABLE)):
        file = Path(named)
    return [path for path in (DEFAULT_FILE, CLUSTER_FILE) if path.exists()] if file is None else [file]
