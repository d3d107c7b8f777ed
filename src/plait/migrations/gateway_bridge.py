"""Detaches the containers that have `docker_gwbridge` from version 0.4, because no relay guards it any more.

All tenants share that bridge. Relays up to 0.5.0 have marked these containers in the kernel, where the marks
end with them. `packaging/deb/preinst` reads the same marks. The functions block, and raise OSError.
"""

from plait.model.engines.docker import GATEWAY_BRIDGE
from plait.net.devices import links
from plait.net.netfilter import nftables

_GUARDED, _CHOSEN = 0x706C0001, 0x706C0002
"""The groups of Plait's devices whose containers have the bridge: unasked, or by `plait.gateway=docker`."""
_BOUND = "plait: bound to "
"""Begins the alias of a guarded port of the bridge."""


def detach_containers() -> None:
    """Set their ports down. Docker would add an endpoint again that its API has disconnected."""
    veths = links.veths()
    guarded = {veth.namespace for veth in veths if veth.group == _GUARDED or veth.alias.startswith(_BOUND)}
    guarded -= {None, *(veth.namespace for veth in veths if veth.group == _CHOSEN)}
    for veth in veths:
        if veth.namespace in guarded and veth.bridge == GATEWAY_BRIDGE:
            try:
                links.set_state(veth.name, is_up=False)
            except OSError:
                if links.exists(veth.name):  # Otherwise its container has just ended.
                    raise


def remove_guard() -> None:
    """Detach the containers, and remove their rules, which would block the next users of their addresses."""
    detach_containers()
    for family in ("arp", "inet", "bridge"):
        nftables.Table(f"{family} plait-relay").remove()
