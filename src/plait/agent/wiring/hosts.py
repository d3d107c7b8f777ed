"""The other hosts as one host follows them: by their leases, and by echoes of their switches.

the store --> living_hosts --> UnattendedHosts --> SharedHosts --> reach planes, the view
                  |                  |
                  +--> HostProbes ---+--> Echoes --> the switch
"""

from collections.abc import Callable, Set
from functools import partial

from plait.agent.health.echoes import Echoes
from plait.agent.health.hosts import HostProbes, Testify
from plait.agent.health.unattended import UnattendedHosts
from plait.agent.options.config import Config
from plait.agent.part import Part, Task
from plait.agent.switch.link import SwitchLink
from plait.model.entities import LiveHost
from plait.model.losses import PROBES_HOSTS, Losses
from plait.model.view.view import View
from plait.reach.hosts import SharedHosts, living_hosts
from plait.reach.refusals import Refusals
from plait.store.api import Store


class FollowedHosts(Part):
    """`living` yields them, at first those of the last `view`. See `HostProbes` for the rest.

    A controller may not probe, because it would pay for each of its hosts.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        view: View,
        *,
        may_probe: bool,
        switch: SwitchLink,
        reaches: Callable[[LiveHost], bool],
        testify: Testify,
        refusals: Refusals,
    ) -> None:
        echoes = Echoes(view, switch)
        self.living = SharedHosts(
            partial(
                living_hosts,
                store,
                grace_s=config.reach_grace_s,
                assumed_alive=tuple(view.all(LiveHost)),
                refusals=refusals,
                on_losses=self._note_losses,
            )
        )
        self.subparts = Task(self.living.run), echoes
        self._losses = Losses()
        self._probes: HostProbes | None = None
        if not may_probe or not config.host_silence_s:
            return
        self._probes = HostProbes(echoes, silence_s=config.host_silence_s, reaches=reaches, testify=testify)
        unattended = UnattendedHosts(
            store,
            echoes,
            silence_s=config.host_silence_s,
            ttl_s=config.unattended_ttl_s,
            is_candidate=lambda host: host.name not in self._losses.records and reaches(host),
            publish=self.living.publish,
        )
        self.living.on_event = unattended.take
        self.subparts += self._probes, unattended
        self.abilities = (PROBES_HOSTS,)

    def leased(self) -> list[LiveHost]:
        """Return the hosts that have a record in the store, and are not unreachable."""
        return [each for name, each in self._losses.records.items() if not self._losses.lost_by(name)]

    def _note_losses(self, losses: Losses, touched: Set[str]) -> None:
        self._losses = losses
        if self._probes is not None:
            self._probes.note_losses(losses, touched)
