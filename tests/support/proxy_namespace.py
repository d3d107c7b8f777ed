"""A proxy's namespace, joined to one of a backend and to one of visitors, without a switch or an agent."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from plait.features.https.proxy import addresses, namespace
from plait.features.https.proxy.caddy_config import Target
from plait.features.https.proxy.namespace import PUBLIC_INTERFACE, Upstream, Wiring
from plait.net.devices import namespaces
from plait.net.devices.links import End

PUBLIC = addresses.PROXIES[0]
TARGET, TARGET_V6 = Target("240.0.0.1", 4711), Target("fd70:6c61:6974:80::1", 4711)
_BACKEND_MAC, _VISITOR = "02:00:00:00:00:02", "192.0.2.1"
WIRING = Wiring(
    ends={
        PUBLIC_INTERFACE: End(mac="02:00:00:00:00:03", addresses=(f"{PUBLIC}/28",)),
        "site": End(mac="02:00:00:00:00:01"),
    },
    upstreams=(
        Upstream(TARGET.alias, "10.0.0.2", _BACKEND_MAC, "site", "10.0.0.1"),
        Upstream(TARGET_V6.alias, "fd00::2", _BACKEND_MAC, "site", "fd00::1"),
    ),
    ports={TARGET: 80, TARGET_V6: 80, TARGET._replace(port=4712): 80},
)


class Namespaces(NamedTuple):
    proxy: str
    backend: str
    visitor: str


@contextmanager
def proxy_namespaces(prefix: str) -> Iterator[Namespaces]:
    """The backend's port 80 is behind the targets of `WIRING`, and visitors reach the proxy at `PUBLIC`."""
    names = Namespaces(*(f"{prefix}-{role}" for role in Namespaces._fields))
    with ExitStack() as stack:
        for name in names:
            (namespace.create if name == names.proxy else namespaces.make)(name)
            stack.callback(namespaces.remove, name)
        namespaces.batch(
            f"link add site type veth peer name eth0 address {_BACKEND_MAC} netns {names.backend}",
            f"link add {PUBLIC_INTERFACE} type veth peer name eth0 netns {names.visitor}",
            namespace=names.proxy,
        )
        up, own = ("link set lo up", "link set eth0 up"), WIRING.ends["site"].mac
        namespaces.batch(
            *up,
            *("address add 10.0.0.2/24 dev eth0", "address add fd00::2/64 dev eth0 nodad"),
            *(f"neighbour add {address} lladdr {own} dev eth0" for address in ("10.0.0.1", "fd00::1")),
            namespace=names.backend,
        )
        namespaces.batch(
            *up,
            *(f"address add {address}/32 dev eth0" for address in (addresses.GATEWAY[4], _VISITOR)),
            f"route add {PUBLIC} dev eth0 src {_VISITOR}",
            namespace=names.visitor,
        )
        namespace.apply(names.proxy, WIRING)
        yield names
