"""The steps that give a Compose project the networks of its files, for `plait docker move`. Pure.

Rule: a move ends only the settings that this host's files have given, and opens no bridge.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from plait.docker.adoption import changes, checks
from plait.docker.adoption.facts import ClusterNetwork
from plait.docker.adoption.planner import PROJECT_OPTION, Planner, driver_options
from plait.docker.adoption.records import Adoption, Swap
from plait.frontends.engines import options
from plait.frontends.engines.labels import is_ours
from plait.model.checks import Invalid
from plait.model.engines.docker import (
    BRIDGE,
    NetworkDefinition,
    plait_name,
)
from plait.model.entities import DEFAULT_PROJECT
from plait.model.messages import Message
from plait.model.routing.host_uplink import EVERY_ADDRESS
from plait.model.routing.topology import span

_RENAME = "give it a new name in the files of all hosts"


class ProjectPlanner(Planner):
    """Adopts and joins networks as `Planner` does, and also creates and changes them."""

    def provide(self, project: str, networks: Mapping[str, NetworkDefinition | None]) -> None:
        """Give a Compose project its networks; None stands for an external one."""
        self._moved = project
        self._of_files |= {name: changes.named_by(files) for name, files in networks.items() if files}
        found = {name: self._of_project(project, name, defined) for name, defined in networks.items()}
        # Joins come first, because they may renumber the others.
        for name in sorted(networks, key=lambda name: (found[name] is None, name)):
            shared, defined = found[name], networks[name]
            is_own = defined is not None and self._own_network(name) is not None
            with self._noting(name, "be as the files define it"):
                if defined is not None:
                    self._follow_files(defined, shared)
            if is_own and name in self._changed:
                continue
            if self._is_adopted(name):
                if shared is not None and shared is not self._own_network(name):
                    self.plan.note([self._separation(name, self.plan.networks[name], shared)])
                continue
            if name in self.server.networks and not is_own and self._stays(name):
                continue
            with self._noting(name):
                if shared is not None and not is_own:
                    model = next(iter(shared.bridges.values()), defined) or NetworkDefinition(name=name)
                    given = model.options | (defined.options if defined else {})
                    if defined is not None:
                        model = replace(model, labels=defined.labels, is_attachable=defined.is_attachable)
                    if project not in shared.projects and options.NETWORK not in given:
                        self.plan.note(
                            [f"network {name!r} joins {shared.network.name!r}, which is still empty"]
                        )
                    self._join(self._bridge(name, replace(model, options=given)), shared)
                elif name in self._after:
                    self._adopt_alone(name)
                elif defined is not None:
                    self._create(self._bridge(name, defined))
                else:
                    raise Invalid(
                        "it is external, and this host lacks it",
                        f"create it, or join another host's by 'plait docker adopt --from HOST {name}'",
                    )

    def _of_project(
        self, project: str, name: str, defined: NetworkDefinition | None
    ) -> ClusterNetwork | None:
        """Return the network that a Compose project uses under this name on other hosts."""
        given = {} if defined is None else defined.options
        named = self._cluster.named(
            given.get(PROJECT_OPTION, DEFAULT_PROJECT), given.get(options.NETWORK) or plait_name(name)
        )
        if options.NETWORK in given:
            return named
        present = self.server.networks.get(name)
        tenant = ((present.definition.options if present else {}) | given).get(
            PROJECT_OPTION, DEFAULT_PROJECT
        )
        for shared in self._cluster.networks.values():
            if defined is not None and shared.network.project != tenant:
                continue  # It is a namesake's, which the files keep apart.
            has_name = shared is named or any(bridge.name == name for bridge in shared.bridges.values())
            if has_name and project in shared.projects and shared.hosts - {self.server.host}:
                return shared
        # Another host may be creating it right now, or has left it unused.
        is_unused = named is not None and not (named.ports or named.bridges)
        return named if is_unused and defined is not None else None

    def _create(self, bridge: NetworkDefinition) -> None:
        given, bridge = bridge.pools, self._with_all_pools(bridge)
        self._make_room(bridge, "choose another subnet")
        adoption = Adoption(bridge=bridge, wanted=self._on_plait(bridge, self._free_name(bridge)))
        self._add("create", replace(adoption, swap=Swap(may_share=True, takes_any_subnet=not given)))

    def _with_all_pools(self, bridge: NetworkDefinition) -> NetworkDefinition:
        """Return a network with a subnet for each of its IP versions."""
        given = {span(prefix).version for prefix in bridge.prefixes}
        chosen = (pool for pool in self._renumbered(bridge).pools if span(pool.prefix).version not in given)
        return replace(bridge, pools=(*bridge.pools, *chosen))

    # -- changes in a project's files

    def _follow_files(self, files: NetworkDefinition, shared: ClusterNetwork | None) -> None:
        """Change a network on Plait, or note a bridge's change for its adoption. Raises Invalid."""
        name, own, present = files.name, self._own_network(files.name), self.server.networks.get(files.name)
        if present is not None and checks.foreign_kind(present):
            return
        if own is None and shared is not None and (conflicts := changes.conflicts(shared, files)):
            raise Invalid(f"{shared.network.name!r} in Plait differs ({conflicts})", "make both alike")
        if name not in self._after:
            return
        has = self._bridge(name)
        if present is not None and present.definition.driver == BRIDGE:
            files = self._as_closed_as(has, files)
        wanted = self._as_in_files(has, files, own)
        if not (differences := changes.differences(has, wanted)):
            return
        if has.compose_project != self._moved:
            problem = f"network {name!r} differs from the files ({differences}), but is not this project's"
            self.plan.note([Message(problem, "give it a new name there, or mark it as external")])
            return
        self._changed[name] = wanted = self._with_all_pools(wanted)
        if own is not None:
            self._change(has, wanted, own)
        elif shared is None:
            self._make_room(wanted, "choose another subnet")
        self.plan.note([f"the files change network {name!r} ({differences})"])
        self.plan.differences += (f"network {name}: {line}" for line in changes.described(has, wanted))

    def _as_closed_as(self, bridge: NetworkDefinition, files: NetworkDefinition) -> NetworkDefinition:
        """Return the files without the options that would open a bridge in force. Raises Invalid."""
        for option, value in bridge.options.items():
            if options.is_unsupported(option, value) and files.options.get(option) != value:
                raise Invalid(
                    f"its bridge has {option}={value}", "to end that, run 'docker compose down' first"
                )
        address = bridge.options.get(options.HOST_BINDING, EVERY_ADDRESS[4])
        others = [
            key
            for key in (options.HOST_BINDING, options.LISTEN)
            if files.options.get(key, address) != address
        ]
        if address == EVERY_ADDRESS[4] or not others:
            return files
        self.plan.note(
            [f"network {bridge.name!r} keeps its published ports at {address} until the next move"]
        )
        return replace(files, options=files.options | dict.fromkeys(others, address))

    def _as_in_files(
        self, has: NetworkDefinition, files: NetworkDefinition, own: ClusterNetwork | None
    ) -> NetworkDefinition:
        """A host that joins a network takes over settings that its files leave out, and it keeps these."""
        of_files = self.server.adoptions[has.name].of_files if has.name in self.server.adoptions else ()
        if self._after[has.name].driver != BRIDGE:
            has = changes.without_options(has, of_files, self.server.defaults)
        named = {*files.options, *self.server.defaults.options}
        address = has.options.get(options.HOST_BINDING, EVERY_ADDRESS[4])
        if address != EVERY_ADDRESS[4] and named.isdisjoint((options.HOST_BINDING, options.LISTEN)):
            problem = f"network {has.name!r} keeps its published ports at {address}"
            self.plan.note([Message(problem, f"to change that, set {options.HOST_BINDING} in the files")])
        if has.is_internal and not files.is_internal and "internal" not in of_files:
            problem = f"network {has.name!r} stays internal, unlike in the files"
            self.plan.note([Message(problem, f"to open it, {_RENAME}")])
            files = replace(files, is_internal=True)
        if own is None:
            return changes.applied(has, files, self.server.defaults)
        is_shared = not self._is_replaceable(own)
        kept = changes.inherited(has, of_files, self.server.defaults)
        wanted = changes.applied(has, files, kept)
        for option in changes.beyond_files(wanted, files, self.server.defaults):
            if is_ours(option) or not is_shared:
                problem = f"network {has.name!r} keeps the option {option}, which the files lack"
                self.plan.note([Message(problem, f"to end it, {_RENAME}")])
        if not is_shared:
            return wanted if kept.has_ipv4 else changes.applied(has, replace(files, has_ipv4=False), kept)
        if changes.conflicts(own, files):
            return wanted
        return replace(wanted, pools=has.pools, has_ipv4=has.has_ipv4)

    def _change(self, has: NetworkDefinition, bridge: NetworkDefinition, own: ClusterNetwork) -> None:
        network, requested = own.network, options.read(driver_options(bridge))
        if requested.network not in (None, network.name) or bridge.options.get(PROJECT_OPTION) not in (
            None,
            network.project,
        ):
            raise Invalid(f"it is {network.project}/{network.name} in Plait", _RENAME)
        for group in requested.groups:
            if (network.project, group) not in self._cluster.groups:
                raise Invalid(f"there is no security group {group!r}", "create it first")
        if changes.is_local(has, bridge):
            self._join(bridge, own, action="change")
            return
        if not self._is_replaceable(own):
            users = ", ".join(sorted(own.hosts - {self.server.host})) or "others in Plait"
            raise Invalid(
                f"they change it ({changes.differences(has, bridge)}), but it is shared with {users}", _RENAME
            )
        self._make_room(bridge, "choose another subnet")
        wanted = self._on_plait(bridge, network.name)
        if requested.metadata is None and not network.reaches_metadata:
            wanted.options.pop("plait.metadata", None)  # Only an adopted bridge has had that access.
        self._check_replacement(own, bridge)
        self._add("change", Adoption(bridge=bridge, wanted=wanted))
