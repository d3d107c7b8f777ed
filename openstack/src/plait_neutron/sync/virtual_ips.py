"""Floating IPs and port forwardings whose virtual IP a machine may hold without an address pair for it.

ML2/OVS finds such a machine by ARP. Plait forwards only to the ports that have the address in Neutron
(`l3/leading_in.py`). No database shows whether a machine uses the address, so only the strict check warns.
"""

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

from neutron.db.models.allowed_address_pair import AllowedAddressPair
from neutron.db.models.l3 import FloatingIP
from neutron.db.models.port_forwarding import PortForwarding
from neutron.db.models_v2 import Port
from neutron.db.port_security.models import PortSecurityBinding
from neutron_lib import constants
from neutron_lib.context import Context

from plait_neutron.kinds import claims

_TARGETS = {
    "floatingip": (FloatingIP.id, FloatingIP.fixed_port_id, FloatingIP.fixed_ip_address),
    "port forwarding": (
        PortForwarding.id,
        PortForwarding.internal_neutron_port_id,
        PortForwarding.internal_ip_address,
    ),
}


def unpaired(context: Context) -> Iterator[str]:
    """Yield a line for each such object. The caller has a reader's transaction."""
    is_virtual = (
        ~claims.is_machine(),
        ~Port.device_owner.startswith(constants.DEVICE_OWNER_COMPUTE_PREFIX),  # Its machine is shelved.
        ~Port.device_id.startswith("lb-"),  # Octavia's
    )
    for kind, (id_column, port_column, address_column) in _TARGETS.items():
        targets = context.session.query(id_column, Port.network_id, address_column)
        for id, network, address in targets.join(Port, Port.id == port_column).filter(*is_virtual).all():
            if _may_be_held_without_pair(context, network, str(address)):
                yield (
                    f"{kind} {id}: it does not reach a machine that holds {address} without port security or "
                    f"by a prefix: enable port security on its port, and add the address pair {address}"
                )


def _may_be_held_without_pair(context: Context, network: str, address: str) -> bool:
    query, of_machines = context.session.query, (Port.network_id == network, claims.is_machine())
    pairs = query(AllowedAddressPair.ip_address).join(Port, Port.id == AllowedAddressPair.port_id)
    prefixes = (ip_network(prefix, strict=False) for (prefix,) in pairs.filter(*of_machines))
    around = [prefix for prefix in prefixes if ip_address(address) in prefix]
    if around:
        return all(prefix.num_addresses > 1 for prefix in around)
    ports = query(Port.id).join(PortSecurityBinding, PortSecurityBinding.port_id == Port.id)
    return ports.filter(*of_machines, ~PortSecurityBinding.port_security_enabled).first() is not None
