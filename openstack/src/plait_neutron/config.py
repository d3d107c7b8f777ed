"""Options of the section [plait] in Neutron's configuration."""

from collections.abc import Sequence
from typing import Any

from oslo_config import cfg

from plait.cluster import member_store

OPTIONS = (
    cfg.StrOpt("store", secret=True, help=member_store.HELP),
    cfg.StrOpt(
        "project",
        default="openstack",
        help="Plait project that holds this cloud's objects. Nothing else should create objects in it.",
    ),
    cfg.StrOpt(
        "vif_type",
        default="tap",
        choices=[
            ("tap", "Nova creates a tap device, and Plait's agent plugs it in"),
            ("ovs", "Nova plugs the device into the integration bridge"),
        ],
        help="How instances are connected to the switch.",
    ),
    cfg.StrOpt(
        "integration_bridge",
        default="br-int",
        help="Name of the bridge of Plait's agents, for vif_type ovs.",
    ),
    cfg.IntOpt(
        "audit_interval",
        default=300,
        min=1,
        help="Seconds between two audits, which compare all of Neutron with all of Plait.",
    ),
)


def register() -> None:
    """Register the options. A second call does nothing. Raises ConfigFileValueError for a wrong value."""
    cfg.CONF.register_opts(OPTIONS, "plait")
    # oslo.config checks a value at its first use, which may be the binding of a machine.
    for option in OPTIONS:
        getattr(cfg.CONF.plait, option.dest)


def project_types_option() -> str:
    """Return the name of ML2's option with the types of projects' networks, which Neutron 28 renamed."""
    return "project_network_types" if "project_network_types" in cfg.CONF.ml2 else "tenant_network_types"


def list_options() -> Sequence[tuple[str, Sequence[Any]]]:
    """Return the options for oslo-config-generator."""
    return [("plait", OPTIONS)]
