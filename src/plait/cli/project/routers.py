"""`plait router`, with the question that `set-gateway` asks on a terminal."""

import json
from collections.abc import Callable, Mapping
from typing import Any

import click

from plait.cli.commands import OperationCommand, extended
from plait.cli.session import Session
from plait.fields.routers import GatewayRow
from plait.operations.project import routers


class _SetGateway(OperationCommand):
    """`plait router set-gateway`, which asks before it removes options or addresses."""

    def perform(self, session: Session, values: dict[str, Any]) -> int:
        if session.can_ask and not values["yes"]:
            _ask(session.run(lambda intent: routers.gateway_of(intent, values["router"])), values)
        return super().perform(session, values)

    def forward(self, ctx: click.Context, call: Callable[..., int]) -> int:
        """Ask here, because the server has no terminal."""
        if ctx.obj.can_ask and not ctx.params["yes"]:
            printed: list[Any] = []
            call(["router", "show", "--output=json", "--", ctx.params["router"]], printed.append)
            shown = json.loads(b"".join(each.data for each in printed if not each.is_error))
            _ask(shown["gateway"], ctx.params)
        return call()


def _ask(before: GatewayRow | None, values: Mapping[str, Any]) -> None:
    """Raise ClickException unless the user approves the losses. The operation refuses another network."""
    network = values["network"].rpartition("/")[2]
    if before is None or network not in (before["network"].rpartition("/")[2], before["network_id"]):
        return
    options = {name: values[name] for name in ("no_snat", "v6", "via_hosts", "addresses", "mac")}
    lost = ", ".join(routers.gateway_losses(before, **options))
    if lost and not click.confirm(f"Router {values['router']} would lose {lost}. Continue?", err=True):
        raise click.ClickException("the change was not approved, and not made")


router = extended(routers.router, _SetGateway(routers.set_gateway))
