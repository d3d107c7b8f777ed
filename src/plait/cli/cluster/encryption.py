"""`plait cluster encrypt`."""

from typing import TypedDict

import click

from plait.cli.declare import answers, examples
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options


class EncryptionRow(TypedDict):
    """Whether a host drops unencrypted tunnels, or why not yet; and the MTU below its tunnels, in bytes."""

    name: str
    sealed: bool
    underlay_mtu: int | None
    reason: str | None


@click.command(epilog=examples("plait cluster encrypt", "plait cluster encrypt --lower-mtu"))
@shared_options
@click.option(
    "--lower-mtu",
    is_flag=True,
    help="Lower the MTU by WireGuard's overhead, which is faster. All hosts must show SEALED first. "
    "Restart all endpoints afterwards.",
)
@answers(list[EncryptionRow])
@click.pass_obj
def encrypt(session: Session, lower_mtu: bool) -> None:
    """Turn on encryption in a running cluster without an outage; run it again to see the progress.

    Each host begins within 12 minutes, or at once after 'systemctl start plait-renew'. Then run 'plait
    cluster firewall' on it. Firewalls between the hosts must allow the UDP port of the option mesh_port. A
    host is SEALED once it accepts only encrypted tunnels.
    """
    from plait.intent.cluster.encryption import obstacle, switch_on
    from plait.model.mesh import Encryption

    wanted = Encryption.WIREGUARD if lower_mtu else Encryption.MIGRATE
    rows = [
        EncryptionRow(
            name=each.host.name,
            sealed=not obstacle(each),
            underlay_mtu=None if each.live is None else each.live.underlay_mtu_bytes,
            reason=obstacle(each) or None,
        )
        for each in session.run(lambda intent: switch_on(intent.store, wanted))
    ]
    session.printer.listing(rows, Columns(("name", "sealed", "underlay_mtu", "reason")))
