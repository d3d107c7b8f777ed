"""Options of the section [plait] in Octavia's configuration."""

from oslo_config import cfg

from plait.cluster import member_store

PROVIDER = "plait"
"""The driver's name in `enabled_provider_drivers`."""

OPTIONS = (
    cfg.StrOpt("store", secret=True, help=member_store.HELP),
    cfg.StrOpt("project", default="openstack", help="Plait project of the cloud, as in Neutron's options."),
    cfg.IntOpt(
        "audit_interval", default=300, min=1, help="Seconds between comparisons of all load balancers."
    ),
)


def register() -> None:
    """Register the options. A second call does nothing."""
    cfg.CONF.register_opts(OPTIONS, "plait")
