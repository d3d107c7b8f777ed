"""The changes that a project's files make to an existing network. Pure.

Compose can't change an adopted network, so `plait docker move` compares the whole definition. A setting that
the files leave open stays as it is: a subnet, a gateway, the name in Plait, a default of the daemon.
"""

from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from plait.docker.adoption.facts import ClusterNetwork
from plait.frontends.engines import options
from plait.model.checks import Invalid
from plait.model.engines.docker import AddressPool, NetworkDefinition
from plait.model.routing.topology import span

_OF_COMPOSE = "com.docker.compose."
_IPV4, _IPV6 = options.ENABLE_IPV4, options.ENABLE_IPV6
_IDENTITY = (options.NETWORK, "plait.project")


def applied(
    has: NetworkDefinition, files: NetworkDefinition, defaults: NetworkDefinition
) -> NetworkDefinition:
    """Return a network as the files define it. They need not name the settings of `defaults`.

    The result lacks a pool for a new IP version without a subnet. Raises Invalid.
    """
    has_ipv4 = files.has_ipv4 and files.options.get(_IPV4) != "false"
    has_ipv6 = files.has_ipv6 or files.options.get(_IPV6) == "true" or (has.has_ipv6 and defaults.has_ipv6)
    kept = {*_IDENTITY, *defaults.options}
    if options.LISTEN not in files.options:
        kept.add(options.HOST_BINDING)  # It may be a former default of the daemon, and it keeps ports closed.
    pools = _pools(has, files, 4) if has_ipv4 else []
    pools += _pools(has, files, 6) if has_ipv6 else []
    return replace(
        files,
        pools=tuple(pools),
        options={key: value for key, value in has.options.items() if key in kept} | files.options,
        has_ipv4=has_ipv4,
        has_ipv6=has_ipv6,
    )


def named_by(files: NetworkDefinition) -> tuple[str, ...]:
    """Return the options of the files, and their switches that are not at Compose's default."""
    switches = {"internal": files.is_internal, _IPV4: not files.has_ipv4, _IPV6: files.has_ipv6}
    return tuple(sorted({*files.options, *(name for name, is_set in switches.items() if is_set)}))


def without_options(
    has: NetworkDefinition, of_files: Collection[str], defaults: NetworkDefinition
) -> NetworkDefinition:
    """Return a network whose options `of_files` are back at the daemon's `defaults`."""
    remaining = {}
    for key, value in has.options.items():
        if key not in of_files or key in _IDENTITY:
            remaining[key] = value
        elif key in defaults.options:
            remaining[key] = defaults.options[key]
    return replace(has, options=remaining)


def beyond_files(
    wanted: NetworkDefinition, files: NetworkDefinition, defaults: NetworkDefinition
) -> list[str]:
    """Return the options that a network keeps although neither the files nor the daemon name them."""
    named = {*files.options, *defaults.options, *_IDENTITY, _IPV4, _IPV6, options.HOST_BINDING}
    return sorted(wanted.options.keys() - named)


def inherited(
    has: NetworkDefinition, of_files: Collection[str], defaults: NetworkDefinition
) -> NetworkDefinition:
    """Return the daemon's `defaults` with the settings of a network that are not `of_files`."""
    return replace(
        defaults,
        options=defaults.options | {key: value for key, value in has.options.items() if key not in of_files},
        has_ipv4=has.has_ipv4 or _IPV4 in of_files,
        has_ipv6=defaults.has_ipv6 or _IPV6 not in of_files,
    )


def differences(has: NetworkDefinition, wanted: NetworkDefinition) -> str:
    """Return the settings that differ, in Compose's words; "" if none does."""
    named = list(_of_addressing(has, wanted))
    if has.is_attachable != wanted.is_attachable:
        named.append("attachable")
    named += (f"option {key}" for key in _unequal(has.options, wanted.options) if key not in (_IPV4, _IPV6))
    named += (
        f"label {key}" for key in _unequal(has.labels, wanted.labels) if not key.startswith(_OF_COMPOSE)
    )
    return ", ".join(named)


def ignored_by(has: NetworkDefinition, files: NetworkDefinition) -> str:
    """As `differences`, for a network that Compose has created on Plait, which makes no Linux bridge."""
    given = {key: value for key, value in files.options.items() if key != options.BRIDGE_NAME}
    defaults = NetworkDefinition(name="", options={options.BRIDGE_NAME: ""})
    return differences(has, applied(has, replace(files, options=given), defaults))


def described(has: NetworkDefinition, wanted: NetworkDefinition) -> Iterator[str]:
    """Yield each of the `differences` with both values, and with what it opens."""
    before, after = _settings(has), _settings(wanted)
    for name in _unequal(before, after):
        effect = _opening(name, before.get(name, ""), after.get(name, ""))
        line = f"{name} changes from {before.get(name) or 'none'} to {after.get(name) or 'none'}"
        yield f"{line}, which {effect}" if effect else line


def _settings(network: NetworkDefinition) -> dict[str, str]:
    switches = {
        "internal": network.is_internal,
        "enable_ipv4": network.has_ipv4,
        "enable_ipv6": network.has_ipv6,
        "attachable": network.is_attachable,
    }
    pools = ((p.prefix, p.gateway, p.range, *sorted(p.reserved.values())) for p in _declared(network))
    return {
        **{name: str(is_set).lower() for name, is_set in switches.items()},
        "ipam": " and ".join(sorted(" ".join(filter(None, pool)) for pool in pools)),
        **{f"option {key}": value for key, value in network.options.items() if key not in (_IPV4, _IPV6)},
        **{f"label {k}": repr(value) for k, value in network.labels.items() if not k.startswith(_OF_COMPOSE)},
    }


def _opening(setting: str, before: str, after: str) -> str:
    """Return what a changed setting opens; "" if nothing."""
    match setting.removeprefix("option "):
        case "internal" if after == "false":
            return "OPENS egress and published ports"
        case "enable_ipv4" | "enable_ipv6" if after == "true":
            return "OPENS another IP version"
        case options.HOST_BINDING | options.LISTEN if before not in ("", "0.0.0.0") and after != "127.0.0.1":
            return "OPENS published ports at other addresses"
        case "plait.groups" | "plait.group" if before:
            return "may OPEN what the former security groups block"
        case "plait.router" | "plait.external":
            return "may OPEN a path to other networks"
        case "plait.metadata" if after and options.read({"plait.metadata": after}).metadata:
            return "OPENS the cloud's metadata service"
        case "plait.gateway" if after == "docker":
            return "OPENS a path to the outside that security groups don't see"
        case "plait.gateway" if before == "none":
            return "OPENS egress and published ports"
        case "ipam":
            return "may OPEN what rules for the former addresses block"
    return ""


def is_local(has: NetworkDefinition, wanted: NetworkDefinition) -> bool:
    """Whether a change concerns only this host's containers, so that the network in Plait can stay."""

    def of_all_hosts(network: NetworkDefinition) -> options.NetworkOptions:
        given = {k: v for k, v in network.options.items() if options.is_for_driver(k) and k not in _IDENTITY}
        given.pop(options.GATEWAY, None)
        return replace(options.read(given), groups=(), listen="")

    return not any(_of_addressing(has, wanted)) and of_all_hosts(has) == of_all_hosts(wanted)


def conflicts(shared: ClusterNetwork, files: NetworkDefinition) -> str:
    """Return the settings of the files that a network in Plait contradicts; "" if it contradicts none."""
    versions = {subnet.version for subnet in shared.subnets}
    named = ["internal"] if files.is_internal != shared.network.is_internal else []
    if files.has_ipv6 and versions == {4}:
        named.append("enable_ipv6")
    return ", ".join((*named, *other_subnets(shared, files)))


def other_subnets(shared: ClusterNetwork, files: NetworkDefinition) -> Iterator[str]:
    """Yield the subnets of the files that would replace one of a network in Plait, or its gateway."""
    gateways = {subnet.prefix: subnet.gateway for subnet in shared.subnets}
    versions = {subnet.version for subnet in shared.subnets}
    for pool in _declared(files):
        is_there = pool.prefix in gateways and pool.gateway in ("", gateways[pool.prefix])
        if span(pool.prefix).version in versions and not is_there:
            yield f"subnet {pool.prefix}"


def _pools(has: NetworkDefinition, files: NetworkDefinition, version: int) -> list[AddressPool]:
    present = {pool.prefix: pool for pool in has.pools if span(pool.prefix).version == version}
    declared = [pool for pool in _declared(files) if span(pool.prefix).version == version]
    if not declared:
        return list(present.values())
    return [
        replace(pool, gateway=pool.gateway or present.get(pool.prefix, pool).gateway) for pool in declared
    ]


def _declared(network: NetworkDefinition) -> Iterator[AddressPool]:
    """Yield the pools in Docker's spelling. A subnet like 0.0.0.0/24 leaves the choice to Docker."""
    for pool in network.pools:
        try:
            prefix = ip_network(pool.prefix, strict=False)
            gateway = pool.gateway and str(ip_address(pool.gateway))
            assigned = pool.range and str(ip_network(pool.range, strict=False))
        except ValueError as error:
            raise Invalid(str(error), "correct its 'ipam' in the files") from None
        if not prefix.network_address.is_unspecified:
            yield AddressPool(str(prefix), gateway, assigned, pool.reserved)


def _of_addressing(has: NetworkDefinition, wanted: NetworkDefinition) -> Iterator[str]:
    if has.is_internal != wanted.is_internal:
        yield "internal"
    if has.has_ipv4 != wanted.has_ipv4:
        yield "enable_ipv4"
    if has.has_ipv6 != wanted.has_ipv6:
        yield "enable_ipv6"
    before, after = ({pool.prefix: pool for pool in _declared(network)} for network in (has, wanted))
    unequal = _unequal(before, after)
    for prefix in [prefix for prefix in unequal if prefix in after] or unequal:
        yield f"subnet {prefix}"


def _unequal(one: Mapping[str, object], other: Mapping[str, object]) -> list[str]:
    return sorted(key for key in {*one, *other} if one.get(key) != other.get(key))
