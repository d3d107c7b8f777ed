"""`plait cluster set-address`: move a member to a new address, and update the other hosts."""

from dataclasses import dataclass

from plait.cluster import options, services, starting
from plait.cluster.admission import joining, reaching
from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.cluster.machine import addresses, machine
from plait.cluster.machine.addresses import Addresses
from plait.cluster.services import MachineError
from plait.cluster.steps import Step


@dataclass(frozen=True, slots=True)
class NewAddress:
    """A member at new addresses. With `is_named` the operator gave them, so the agent chooses no other."""

    files: Files
    host: str
    own: Addresses
    is_named: bool

    def steps(self) -> list[Step]:
        of_manager = [
            starting.sign_certificates(self.files, self.host, self.own),
            Step(
                f"restart etcd at {etcd.endpoint(self.files, self.own.first)}", lambda: False, self._move_etcd
            ),
        ]
        return [
            starting.check_address(self.own),
            *(of_manager if self.files.etcd_settings.exists() else ()),
            Step(f"restart the agent at {self.own}", lambda: False, self._restart),
        ]

    async def _move_etcd(self) -> None:
        # The other members can't reach this one yet, but they answer on the connections that it opens.
        await joining.greet_managers(self.files)
        etcd.change_address(self.files, self.own)
        async with etcd.administration(self.files, etcd.endpoint(self.files)) as admin:
            try:
                await etcd.until_ready(self.files, admin)
            except MachineError as error:
                raise MachineError(
                    f"{error}: a majority of the managers must be running at their former addresses"
                ) from None
            await etcd.announce(self.files, admin, self.own)
            await reaching.follow(self.files, await etcd.by_voter(admin))

    async def _restart(self) -> None:
        was_fixed = bool(self.files.read().underlay_address)
        options.change(
            self.files, addresses.as_options(self.own.named, sets_underlay=self.is_named or was_fixed)
        )
        machine.forget(self.files.folder)
        services.restart_running(services.MANAGER, services.API)
        services.restart(services.AGENT)
