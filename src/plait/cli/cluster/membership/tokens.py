"""`plait cluster token`: the join tokens that admit hosts."""

import time
from typing import Any

import click

from plait.cli.cluster import firewall
from plait.cli.cluster.membership.steps import run, say
from plait.cli.cluster.membership.this_host import address_option, manager_files, own_address
from plait.cli.declare import refuse_given
from plait.cli.session import Session, shared_options
from plait.operations.operation import examples

DURATIONS = {"m": 60.0, "h": 3600.0, "d": 86400.0}


class Duration(click.ParamType[float]):
    """A number with its unit: 30m, 12h, 7d. The value is in seconds."""

    name = "DURATION"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        text = str(value).strip().lower()
        if not text[:-1].isdecimal() or text[-1:] not in DURATIONS or int(text[:-1]) == 0:
            self.fail(f"{value!r} is not a duration: write it like 30m, 12h or 7d", param, ctx)
        return int(text[:-1]) * DURATIONS[text[-1]]


@click.command(epilog=examples("plait cluster token --lasts 1h --uses 3"))
@shared_options
@click.option(
    "--manager",
    "for_managers",
    is_flag=True,
    help="Let the token also admit managers. Keep it secret, like a password.",
)
@click.option(
    "--lasts",
    "lasts_s",
    type=Duration(),
    default="1d",
    show_default=True,
    help="How long the token is valid.",
)
@click.option(
    "--uses",
    type=click.IntRange(1),
    metavar="N",
    help="How many hosts the token admits [default: any number].",
)
@click.option("--withdraw", is_flag=True, help="Revoke all existing join tokens instead.")
@address_option
@click.pass_obj
def token(
    session: Session,
    for_managers: bool,
    lasts_s: float,
    uses: int | None,
    withdraw: bool,
    address: str | None,
) -> None:
    """Create a join token, and print the command that joins other hosts. Run this on a manager."""
    from plait.cluster import admission, etcd, local_faults

    if withdraw:
        refuse_given("for_managers", "lasts_s", "uses", "address", beside="--withdraw")
    files = manager_files()
    if withdraw:

        async def work() -> int:
            async with etcd.store(files) as store:
                return await admission.withdraw(store)

        count = run(work())
        session.printer.answer({"withdrawn": count}, [f"{count} tokens withdrawn"])
        return
    own = own_address(address or local_faults.etcd_address(files.folder), session.store_url)
    invite(session, own, lasts_s=lasts_s, uses=uses, for_managers=for_managers)


def invite(session: Session, address: str, *, lasts_s: float, uses: int | None, for_managers: bool) -> None:
    """Print the command that joins other hosts, and the ports that firewalls must allow."""
    from plait.cluster import admission, certificates, etcd
    from plait.cluster.files import Files
    from plait.cluster.join_protocol import JOIN_PORT
    from plait.cluster.tokens import Token

    files = Files()

    async def work() -> str:
        async with etcd.store(files) as store:
            return await admission.permit(
                store, expires_at=time.time() + lasts_s, uses=uses, for_managers=for_managers
            )

    authority = certificates.fingerprint(files.authorities.read_bytes())
    token = str(Token(authority, run(work()), address, JOIN_PORT))
    invitation = {"token": token, "address": address, "port": JOIN_PORT}
    session.printer.answer(invitation, [f"plait cluster join {token}"], of="token")
    if session.is_for_people:
        say("\nRun this on each other host.")
        firewall.say_ports({})
