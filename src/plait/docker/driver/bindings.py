"""The ports of the host that a container's `-p` asks for. Pure."""

import random
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from plait.docker.driver.protocol import PortBinding
from plait.intent.external.publishing import PortNumber
from plait.model.checks import Invalid
from plait.model.engines.docker import DockerNetwork
from plait.model.routing.external import FIRST_SHARED_PORT
from plait.model.routing.host_uplink import listen_addresses, version_of
from plait.model.security.policy import Protocol
from plait.net.docker.containers import Binding, Container

_PROTOCOLS = {6: Protocol.TCP, 17: Protocol.UDP, 132: Protocol.SCTP}
_NUMBERS = {protocol.name.lower(): number for number, protocol in _PROTOCOLS.items()}
_FREE = range(20000, FIRST_SHARED_PORT)
"""The numbers that are chosen; they end below those that connections from inside leave with."""
_TRIES = 100


def candidates(
    docker: DockerNetwork, bindings: Sequence[PortBinding], former: Iterable[PortNumber] = ()
) -> list[list[PortNumber]]:
    """Return for each binding the ports that would do, of which it takes one. Raises Invalid.

    A binding that leaves the number open begins with the one that it has among the `former` ports.
    """
    fixed = {(binding.proto, binding.host_port) for binding in bindings if len(_range_of(binding)) == 1}
    unused = [at for at in former if (_NUMBERS[at.protocol.name.lower()], at.number) not in fixed]
    found = []
    for binding in bindings:
        if (protocol := _PROTOCOLS.get(binding.proto)) is None:
            raise Invalid(
                f"port {binding.port} of protocol {binding.proto} can't be published", "choose tcp or udp"
            )
        listen = listen_addresses([binding.host_ip or docker.listen])
        numbers = list(_range_of(binding)) if binding.host_port else random.sample(_FREE, _TRIES)
        own = [at for at in unused if is_asked(at, [binding]) and _is_within(at, listen)]
        if own and len(numbers) > 1:
            numbers = list(dict.fromkeys((own[0].number, *numbers)))
            unused = [at for at in unused if at not in own or at.number != own[0].number]
        found.append([PortNumber(number, binding.port, protocol, listen=listen) for number in numbers])
    return found


def is_asked(number: PortNumber, bindings: Iterable[PortBinding]) -> bool:
    """Whether one of the bindings may have published a port."""
    return any(
        (_PROTOCOLS.get(binding.proto), binding.port) == (number.protocol, number.inside)
        and number.number in _range_of(binding)
        for binding in bindings
    )


def of_versions(numbers: Iterable[PortNumber], versions: Collection[int]) -> list[PortNumber]:
    """Return those ports that listen at addresses of these IP versions, at these addresses alone."""
    return [
        replace(number, listen=listen_addresses(listen))
        for number in numbers
        if (listen := [at.address for at in number.listeners if version_of(at.address) in versions])
    ]


def _range_of(binding: PortBinding) -> range:
    first = binding.host_port
    return range(first, max(first, binding.host_port_end) + 1) if first else _FREE


def _is_within(number: PortNumber, listen: tuple[str, ...]) -> bool:
    return set(number.listeners) <= set(replace(number, listen=listen).listeners)


def bindings_of(container: Container) -> list[PortBinding]:
    """Return the ports of `-p` and `-P`, as Docker names them to a plugin, without those not exposed."""
    bindings, given, exposed = [], container.bindings, container.config.exposed_ports or {}
    if container.host_config.publish_all_ports:
        given += [Binding(port, "", "") for port in sorted(exposed.keys() - {at.port for at in given})]
    for port, host_ip, host_port in given:
        number, _, protocol = port.partition("/")
        if port not in exposed or not number.isdecimal():
            continue
        numbers = [int(text) for text in host_port.split("-") if text.isdecimal()] or [0]
        bindings.append(
            PortBinding(
                proto=_NUMBERS.get(protocol or "tcp", 0),
                port=int(number),
                host_ip=host_ip,
                host_port=numbers[0],
                host_port_end=numbers[-1],
            )
        )
    return [binding for binding in bindings if binding.proto]
