"""etcd's unit, drop-in and settings, as earlier releases wrote them on a manager."""

from plait.cluster import services
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, write


def update_unit(files: Files) -> None:
    """Write today's unit or drop-in. A running etcd is not restarted. Raises MachineError."""
    if not files.etcd_settings.exists():
        return
    unit = etcd.service(files)
    if unit == services.ETCD:
        if services.define(unit, etcd.own_unit(files)):
            services.start_if_failed(unit)
    elif services.is_overridden_otherwise(unit, etcd.drop_in(files)):
        services.override(unit, etcd.drop_in(files))
        services.start_if_failed(unit)


def admits_any_peer(files: Files) -> bool:
    """Whether etcd accepts any host's certificate as a peer's, as it did in early builds of 0.1.0."""
    return (present := files.read().etcd) is not None and present.admits_any_peer


def limit_peers(files: Files) -> None:
    """Have etcd admit only managers as its members, from its next start on."""
    if admits_any_peer(files):
        write(files.etcd_settings, (files.etcd_settings.read_text() + etcd.ONLY_MANAGERS).encode())
