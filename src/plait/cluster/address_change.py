"""`plait cluster set-address`: move a member to a new address, and update the other hosts."""

from contextlib import suppress
from dataclasses import dataclass

from plait.cluster import etcd, join_protocol, joining, options, services, starting
from plait.cluster.files import Files
from plait.cluster.join_protocol import Admitted, AskToRenew, NotAdmitted
from plait.cluster.services import MachineError
from plait.cluster.steps import Step
from plait.cluster.tokens import Token


@dataclass(frozen=True, slots=True)
class NewAddress:
    """A member at `address`. With `is_named` the operator gave it, so the agent does not choose another."""

    files: Files
    host: str
    address: str
    is_named: bool

    def steps(self) -> list[Step]:
        of_manager = [
            starting.sign_certificates(self.files, self.host, self.address),
            Step(f"restart etcd at {etcd.endpoint(self.address)}", lambda: False, self._move_etcd),
        ]
        return [
            starting.check_address(self.address),
            *(of_manager if self.files.etcd_settings.exists() else ()),
            Step(f"restart the agent at {self.address}", lambda: False, self._restart),
        ]

    async def _move_etcd(self) -> None:
        # The other members can't reach this one yet, but they answer on the connections that it opens.
        etcd.change_address(self.files, self.address)
        async with etcd.administration(self.files, etcd.LOCAL) as admin:
            try:
                await etcd.until_ready(admin)
            except MachineError as error:
                raise MachineError(
                    f"{error}: a majority of the managers must be running at their former addresses"
                ) from None
            await etcd.announce(admin, self.address)
            options.change(self.files, {"store": options.store_url(self.files, await etcd.voters(admin))})

    async def _restart(self) -> None:
        if self.is_named or "underlay_address" in options.read(self.files):
            options.change(self.files, {"underlay_address": self.address})
        services.restart_running(services.MANAGER, services.API)
        services.restart(services.AGENT)


async def follow_managers(files: Files, token: Token) -> None:
    """Fetch and save the managers' addresses from the manager that a token names, if it answers."""
    question = AskToRenew(trusts=joining.trusted_by(files), is_limited=True)
    trusted = files.authorities.read_text()
    with suppress(NotAdmitted):
        told = await join_protocol.ask(
            token.address, token.port, question, Admitted, trusted=trusted, member=files.host
        )
        if options.change(files, {"store": options.store_url(files, told.managers)}):
            services.restart_running(services.API)
