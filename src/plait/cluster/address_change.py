"""`plait cluster set-address`: move a member to a new address, and update the other hosts."""

from dataclasses import dataclass

from plait.cluster import etcd, joining, machine, options, services, starting
from plait.cluster.files import Files
from plait.cluster.services import MachineError
from plait.cluster.steps import Step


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
            Step(
                f"restart etcd at {etcd.endpoint(self.files, self.address)}", lambda: False, self._move_etcd
            ),
        ]
        return [
            starting.check_address(self.address),
            *(of_manager if self.files.etcd_settings.exists() else ()),
            Step(f"restart the agent at {self.address}", lambda: False, self._restart),
        ]

    async def _move_etcd(self) -> None:
        # The other members can't reach this one yet, but they answer on the connections that it opens.
        await joining.greet_managers(self.files)
        etcd.change_address(self.files, self.address)
        async with etcd.administration(self.files, etcd.endpoint(self.files)) as admin:
            try:
                await etcd.until_ready(self.files, admin)
            except MachineError as error:
                raise MachineError(
                    f"{error}: a majority of the managers must be running at their former addresses"
                ) from None
            await etcd.announce(self.files, admin, self.address)
            options.change(self.files, {"store": options.store_url(self.files, await etcd.voters(admin))})

    async def _restart(self) -> None:
        if self.is_named or "underlay_address" in options.read(self.files):
            options.change(self.files, {"underlay_address": self.address})
        machine.forget(self.files.folder)
        services.restart_running(services.MANAGER, services.API)
        services.restart(services.AGENT)
