"""A model of hosts with Docker and Compose, on which the steps of real plans take effect.

It fails where Docker would refuse a step, or where a step would lose an anonymous volume.
"""

import dataclasses
import re
import shlex
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from math import inf
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from plait.cli.engines.docker import move
from plait.docker.adoption.facts import Kernel
from plait.docker.adoption.plan import Plan as NetworkPlan
from plait.docker.adoption.plan import Step as NetworkStep
from plait.docker.adoption.records import Adoption, HostState
from plait.docker.compose import agentless, planner, steps, undoing
from plait.docker.compose.client import Config
from plait.docker.compose.facts import ClusterFacts, Project
from plait.docker.compose.findings import DataRefusal
from plait.docker.compose.folder import FolderState, ProjectFolder, Texts
from plait.docker.compose.override import Resolver
from plait.docker.compose.request import Choice, Request
from plait.model.compose.applications import Application, DataContents, Machine
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import after_inspection, data_among, taken_over, with_holders
from plait.model.compose.watched_files import Disk, known_on, with_watched
from plait.model.engines.docker import COMPOSE_HASH
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork
from plait.net.docker.objects import Image

NETWORK = "shop_default"
ANONYMOUS, NAMED = (
    {"volumes": [{"type": "volume", "target": "/data"}]},
    {"volumes": [{"type": "volume", "source": "data", "target": "/data"}]},
)
EMPTY, FILES = DataContents(), DataContents(files=3, size_bytes=4096, changed_at=1_800_000_000, digest="a")
TEXT = DataContents(files=1, size_bytes=20, digest="t")
BLANK = Application(id="a", name="shop")
_FOLDER = ProjectFolder(Path("/shop"), (Path("/shop/compose.yaml"),), (), None, ":", False, False, False)
_NUMBERS = count()


@contextmanager
def refused(pattern: str):
    """Expect a refusal because of data, with this pattern in one of its lines, or in the last one."""
    with pytest.raises(DataRefusal) as raised:
        yield raised
    assert re.search(pattern, "\n".join((*raised.value.lines, str(raised.value))))


def mounting(*mounts: str) -> dict:
    """Return a service with mounts in Compose's short syntax."""
    volumes = []
    for mount in mounts:
        source, _, target = mount.removesuffix(":ro").replace("./", "/shop/").rpartition(":")
        kind = "bind" if "/" in source else "volume"
        volumes.append({"type": kind, "source": source, "target": target, "read_only": mount.endswith(":ro")})
    return {"volumes": volumes}


def config_of(**services: dict) -> Config:
    usual = {"restart": "always", "networks": {"default": None}}
    filled = {
        name: ({} if "provider" in settings else usual) | settings for name, settings in services.items()
    }
    return Config.of({"name": "shop", "services": filled, "networks": {"default": {"name": NETWORK}}})


@dataclass
class Instance:
    """A container. `volume`: its anonymous one. `network`: the id that it knows."""

    service: str
    number: int
    volume: str
    policy: str
    status: str = "created"
    network: str = ""
    project: str = "shop"
    mounts: tuple = ()
    starts: int = 0

    @property
    def name(self) -> str:
        return f"{self.project}-{self.service}-{self.number}"

    def inspected(self) -> Container:
        origin = {
            "project": self.project,
            "service": self.service,
            "oneoff": "False",
            "project.working_dir": "/shop",
        }
        labels = {f"com.docker.compose.{key}": value for key, value in origin.items()}
        state = {"Running": self.status == "running", "Status": self.status}
        if self.status != "created":
            state["StartedAt"] = "2027-01-01T00:00:00Z"
        endpoint = {"NetworkID": self.network, "EndpointID": "e", "MacAddress": ""}
        shown = {
            "Id": self.name,
            "Name": f"/{self.name}",
            "Image": "image",
            "State": state,
            "Config": {"Labels": labels | {COMPOSE_HASH: "hash"}},
            "HostConfig": {"RestartPolicy": {"Name": self.policy}},
            "NetworkSettings": {"Networks": {NETWORK: endpoint} if self.network != "other" else {}},
            "Mounts": [{"Name": self.volume}]
            + [
                {"Type": mount.type, "Destination": mount.target, "RW": not mount.read_only}
                | {"Source" if mount.type == "bind" else "Name": mount.source or self.volume}
                for mount in self.mounts
            ],
        }
        return msgspec.convert(shown, Container)


class World:
    def __init__(self, config: Config, *, without_agent=(), has_data=False) -> None:
        """`has_data`: containers show their mounts, and agents record them."""
        self.has_data = has_data
        self.config, self.stored = config, BLANK
        self.image_volumes: dict[str, list[str]] = {}
        """By service."""
        self.hosts = {name: Host(self, name, name not in without_agent) for name in ("h1", "h2", "h3")}


@dataclass
class Host:
    world: World
    name: str
    has_agent: bool
    instances: list[Instance] = field(default_factory=list)
    images: set[str] = field(default_factory=set)
    moved: dict = field(default_factory=dict)
    image_labels: str = "notice"
    """None: its agent is of version 0.4."""
    compose_version: tuple[int, ...] = (5, 9)
    texts: Texts = field(default_factory=lambda: Texts("", ""))
    driver: str = ""
    network: str = ""
    disk: dict[str, DataContents] = field(default_factory=dict)
    """By a volume's name or a folder's path."""
    checkout: dict[str, DataContents] = field(default_factory=dict)
    """The contents that are older than all containers."""
    inodes: dict[str, int] = field(default_factory=dict)
    schedules: set[str] = field(default_factory=set)
    """The jobs that Docker has registered."""

    def running(self) -> list[str]:
        return sorted(
            each.service for each in self.instances if (each.project, each.status) == ("shop", "running")
        )

    def of(self, services) -> list[Instance]:
        return [each for each in self.instances if each.project == "shop" and each.service in services]

    # -- facts and plans

    def project(self) -> Project:
        config = self.world.config
        definition = replace(self._adoption().bridge, driver=self.driver)
        adoptions = {NETWORK: self._adoption()} if self.driver == "plait" else {}
        agent = HostState(self.name, "", adoptions, moved=self.moved, image_labels=self.image_labels)
        return Project(
            config=config,
            files=FolderState(
                folder=_FOLDER, before=self.texts, unmoved=Texts("", ""), has_link=bool(self.texts.override)
            ),
            active=frozenset(name for name, service in config.services.items() if not service.profiles),
            containers=[each.inspected() for each in self.instances],
            networks={NETWORK: PresentNetwork(self.network, definition)} if self.driver else {},
            images={name: self._image(name) for name in self.images},
            hashes=dict.fromkeys(config.services, "hash"),
            agent=agent if self.has_agent else None,
            disk=self._disk(),
            compose_version=self.compose_version,
            registered=frozenset(self.schedules),
        )

    def _disk(self) -> Disk:
        return Disk(
            self.disk.get,
            lambda path, at: at == inf or self.disk.get(path) in (None, EMPTY, self.checkout.get(path)),
            lambda path: self.inodes.get(path, 1),
        )

    def check_out(self, files: dict) -> None:
        """Replace files as git does."""
        self.disk |= files
        self.checkout |= files
        self.inodes |= {path: next(_NUMBERS) + 2 for path in files}

    def _image(self, service: str) -> Image:
        volumes = dict.fromkeys(self.world.image_volumes.get(service, ()))
        return msgspec.convert({"Id": "image", "Config": {"Volumes": volumes}}, Image)

    def cluster(self) -> ClusterFacts:
        runs_on = {}
        for host in self._others_on_plait():
            for service in set(host.running()):
                runs_on.setdefault(service, []).append(host.name)
        return ClusterFacts(host=self.name, stored=with_holders(self.world.stored), runs_on=runs_on)

    def plan(
        self,
        *named,
        choice=None,
        starts=True,
        project=None,
        cluster=None,
        obstacles=(),
        kernel=None,
        accepted=(),
        removes_orphans=False,
        is_only=False,
        has_copied=False,
    ) -> steps.Plan:
        request = Request(
            choice or (Choice.EXACTLY if named else Choice.AS_BEFORE),
            frozenset(named),
            starts,
            frozenset(accepted),
            removes_orphans,
            flags=("--remove-orphans",) * removes_orphans,
            is_only=is_only,
            has_copied=has_copied,
        )
        project, cluster = project or self.project(), cluster or self.cluster()
        plan = self._plan(project, cluster, request, obstacles, kernel)
        if plan.steps and isinstance(fetch := plan.steps[0], steps.FetchImages):  # The command plans again.
            images = {**project.images, **{name: self._image(name) for name in fetch.services}}
            plan = self._plan(
                dataclasses.replace(project, images=images), cluster, request, obstacles, kernel
            )
            return dataclasses.replace(plan, steps=[fetch, *plan.steps])
        return plan

    def _plan(self, project, cluster, request, obstacles, kernel) -> steps.Plan:
        if not self.has_agent:
            return agentless.plan_move(
                project, cluster, Resolver("plait.internal"), request, kernel or Kernel()
            )
        networks = NetworkPlan(networks={NETWORK: NETWORK}, obstacles=[*obstacles])
        if self.driver != "plait":
            networks.steps.append(
                NetworkStep("join" if self._others_on_plait() else "adopt", self._adoption())
            )
        return planner.plan_move(project, cluster, networks, request)

    def plan_undo(self, *, has_store=True, obstacles=()) -> steps.Plan:
        networks = NetworkPlan(obstacles=[*obstacles])
        if self.has_agent and self.driver == "plait":
            networks.steps.append(NetworkStep("undo", self._adoption()))
        stored, others = self.world.stored, self.cluster().other_hosts(self.world.config.scheduled)
        return undoing.plan_undo(
            self.project(),
            self.name,
            stored if has_store else None,
            networks,
            Request(),
            others=others if has_store else (),
        )

    def move(self, *named, **more) -> list[str]:
        return self.take(self.plan(*named, **more).steps)

    def _others_on_plait(self) -> list["Host"]:
        return [host for host in self.world.hosts.values() if host is not self and host.driver == "plait"]

    def _adoption(self) -> Adoption:
        bridge = self.world.config.networks["default"].definition("shop", "default")
        return Adoption(bridge=bridge, wanted=bridge)

    # -- effects

    def up(self, *services: str, **scales: int) -> None:
        """`docker compose up -d`, as the user types it."""
        self.images.update(services)
        self.take([steps.Start(services, scales, deploys=True, with_dependencies=True)])

    def take(self, planned) -> list[str]:
        for step in planned:
            self._take(step)
            self._record_as_agent()
        return list(map(str, planned))

    def watch(self) -> None:
        """Look at the bind mounts, as the agent does every few seconds."""
        machine = Machine(self.name, "")
        for instance in (each for each in self.instances if self.has_agent and each.status != "created"):
            for mount in (mount for mount in instance.inspected().data_mounts if mount.type == "bind"):
                stored, source = with_holders(self.world.stored), mount.recorded("/shop").source
                is_compared = len(stored.volume_named(source).current) > 1
                known = known_on(stored, machine, source)
                seen = self._disk().look(known, mount.source, created_at=1, needs_digest=is_compared)
                data = with_watched(ServiceData(self.world.stored, instance.service), machine, [seen])
                self.world.stored = data.application

    def _record_as_agent(self) -> None:
        machine = Machine(self.name, "")
        for instance in self.instances:
            if self.world.has_data and instance.status == "running" and self.driver == "plait":
                mounts = [mount.recorded("/shop") for mount in instance.inspected().data_mounts]
                before = ServiceData(self.world.stored, instance.service)
                mounts = data_among(self.world.stored, instance.service, mounts + before.of_hooks(machine))
                data = before.observed(machine, [mount.path for mount in mounts], runs=True)
                self.world.stored = after_inspection(before, data.mounted(machine, mounts, started_at=1))
        self.watch()

    def _take(self, step: steps.Step) -> None:
        world = self.world
        match step:
            case steps.FetchImages(services):
                self.images.update(services)
            case steps.SwapNetwork(swap):
                self._create_network("bridge" if swap.action == "undo" else "plait")
                for instance in self.of(world.config.services):
                    instance.network = self.network
            case steps.RemoveNetworks():
                assert not self.running(), "Docker removes no network that has endpoints"
                self.driver = self.network = ""
            case steps.Place(placement):
                world.stored = placement(world.stored)
            case steps.TakeData(handover):
                data, running = ServiceData(world.stored, handover.service), self.cluster().runs_on
                data = taken_over(data, handover.machine, handover.mounts, now=1, term=0, apart_from=running)
                world.stored = data.application
            case steps.RecordData(departures):
                for left in departures:
                    data = ServiceData(world.stored, left.service)
                    world.stored = left.record(self.project())(data).application
            case steps.RecordMounts(service):
                world.stored = step.record(ServiceData(world.stored, service)).application
            case steps.Unschedule(jobs):
                self.schedules.difference_update(jobs)
            case steps.Schedule():
                self._register_jobs()
            case steps.CompareCopies():
                step.check(self.project())
            case steps.RemoveOrphans(containers):
                removed = {container.id for container in containers}
                self.instances = [each for each in self.instances if each.name not in removed]
            case steps.Leave(_, host):
                rest = world.stored.with_host(host, ())
                world.stored = rest if rest.hosts else BLANK
            case steps.Guard(moved) | steps.NoteLabels(moved):
                self.moved = {moved.project: moved} if moved.placed_in or moved.labels else {}
            case steps.WriteFiles(texts):
                self.texts = texts
            case _:
                self._change_containers(step)

    def _change_containers(self, step: steps.Step) -> None:
        by_name = {each.name: each for each in self.instances}
        match step:
            case steps.Stop(services):
                for instance in self.of(services):
                    instance.status = "exited"
            case steps.Remove(containers):
                for container in containers:
                    assert by_name[container.id].status != "running", "Docker removes no running container"
                    self._remove(by_name[container.id])
            case steps.SetRestart(container, policy):
                by_name[container.id].policy = policy
            case steps.Recreate():
                for instance in self._scaled(step):
                    instance.status, instance.network = "created", ""
                    instance.policy = self.world.config.services[instance.service].restart
            case steps.Start():
                self._register_jobs()
                if step.with_dependencies:
                    step = dataclasses.replace(step, services=self._with_dependencies(step.services))
                for instance in self._scaled(step):
                    assert instance.network in ("", self.network), f"the network of {instance.name} is gone"
                    instance.starts += instance.status != "running"
                    instance.status, instance.network = "running", self.network
                    if step.deploys and self.world.has_data and not instance.volume:
                        instance.mounts = self.world.config.services[instance.service].volumes
                    for mount in instance.mounts:
                        self.disk.setdefault(mount.source or instance.volume, EMPTY)
            case _:
                raise NotImplementedError(step)

    def _register_jobs(self) -> None:
        hidden = re.findall(r"^  (\S+):\n    profiles: .*elsewhere", self.texts.override, re.MULTILINE)
        self.schedules |= self.world.config.scheduled - {*hidden}

    def _with_dependencies(self, services) -> list[str]:
        """The override file hides those of other hosts."""
        needed = {other for name in services for other in self.world.config.services[name].depends_on}
        needed &= self.world.stored.services_of(self.name) & self.images - {*services}
        return self._with_dependencies([*services, *sorted(needed)]) if needed else services

    def _scaled(self, step: steps.Start | steps.Recreate) -> list[Instance]:
        if not self.driver:
            self._create_network("plait" if "driver: plait" in self.texts.override else "bridge")
        assert self.world.config.jobs.isdisjoint(step.services), "only 'run' takes the name of a job"
        for name in (name for name in step.services if self.world.config.services[name].has_containers):
            assert name in self.images, "an image is fetched only after containers have stopped"
            service, present = self.world.config.services[name], self.of([name])
            wanted = step.scales.get(name, service.replicas)
            for surplus in present[wanted:]:
                self._remove(surplus)
            for number in range(len(present), wanted):
                is_anonymous = any(not mount.source for mount in service.volumes)
                volume = f"{next(_NUMBERS):064x}" if is_anonymous else ""
                mounts = service.volumes if self.world.has_data else ()
                self.instances.append(Instance(name, number + 1, volume, service.restart, mounts=mounts))
                for mount in mounts:
                    self.disk.setdefault(mount.source or volume, EMPTY)
        return self.of(step.services)

    def _remove(self, instance: Instance) -> None:
        assert not instance.volume, f"the volume of {instance.name} is lost"
        self.instances.remove(instance)

    def _create_network(self, driver: str) -> None:
        self.driver, self.network = driver, f"n{next(_NUMBERS)}"


def hosts(disk: dict, *, image_volumes=(), checkout=(), **services: dict) -> tuple[Host, Host]:
    """h1 runs all services, which have written these contents. Both hosts have the `checkout`."""
    h1, h2, _ = World(config_of(**services), has_data=True).hosts.values()
    h1.world.image_volumes.update(image_volumes)
    for host in (h1, h2):
        host.check_out(dict(checkout))
    h1.move(*h1.project().active)
    h1.disk |= disk
    h1.watch()
    return h1, h2


def pasted(host: Host, message: object) -> steps.Plan:
    """Run the first move that a message has printed."""
    line = re.search(r"'plait docker move([^']*)'", str(message))[1]
    given = move.make_context("move", shlex.split(line)).params
    choices = {Choice.ADD: given["add"], Choice.REMOVE: given["remove"], Choice.ALL: given["runs_all"]}
    plan = host.plan(
        *given["services"],
        choice=next(filter(choices.get, choices), None),
        accepted=given["accepted_data"],
        removes_orphans=given["remove_orphans"],
        is_only=given["is_only"],
        has_copied=given["has_copied"],
    )
    host.take(plan.steps)
    return plan
