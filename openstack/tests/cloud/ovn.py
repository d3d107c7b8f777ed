"""The options by which Neutron runs on OVN, with its own driver, instead of those of the documentation."""

from plait.lab.outside import FAR_V4
from tests.cloud.api_server import Options
from tests.support.daemons.ovn import LabOvn


def on_ovn(ovn: LabOvn, *, with_metadata: bool = False) -> Options:
    return {
        "DEFAULT": {"service_plugins": "ovn-router,port_forwarding,qos,trunk"},
        "ml2": {
            "mechanism_drivers": "ovn",
            "extension_drivers": "port_security,qos,dns_domain_keywords",
            "type_drivers": "geneve,flat,vlan",
            "tenant_network_types": "geneve",
        },
        "ml2_type_geneve": {"vni_ranges": "1:65536", "max_header_size": 38},
        "ovn": {
            "ovn_nb_connection": f"unix:{ovn.north}",
            "ovn_sb_connection": f"unix:{ovn.south}",
            "dns_servers": FAR_V4,
            "ovn_metadata_enabled": with_metadata,
        },
    }
