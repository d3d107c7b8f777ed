"""Seeded moves with all options, on hosts whose files and copies differ. The judge is what was written.

`./data` is at a `VOLUME` of its services' images, `./uploads` is not, and `./logs` is declared as no data.
"""

import pickle
import re
from contextlib import suppress
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.unit.docker.compose.world import FILES, Host, config_of, hosts, mounting, pasted

from plait.docker.compose.handover import DataRefusal
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.volumes import separate_copies

DATA, UPLOADS, LOGS = "/shop/data", "/shop/uploads", "/shop/logs"
DATABASES = ("db", "pg", "store")
OTHERS = {
    "app": mounting("./uploads:/uploads", "./logs:/logs") | {"labels": {"plait.no-data": "/logs"}},
    "worker": mounting("./logs:/logs"),
}
VERSIONS = (
    {"db": mounting("./data:/data")},
    {"pg": mounting("./data:/data")},
    {"db": {}, "store": mounting("./data:/rows")},
)


class Servers:
    def __init__(self, random: Random) -> None:
        self.random, self.writes = random, count()
        volumes = {"db": ["/data"], "pg": ["/data"], "store": ["/rows"]}
        self.world = hosts({}, image_volumes=volumes, **OTHERS, **VERSIONS[0])[0].world
        self.files = dict.fromkeys(self.world.hosts, VERSIONS[0])
        self.last: dict[str, dict[str, object]] = {DATA: {}, UPLOADS: {}, LOGS: {}}
        """By folder and host, the last contents of each copy that nobody has carried on elsewhere."""
        self.has_word, self.further = False, []
        self.write()

    def on(self, name: str) -> Host:
        self.world.config = config_of(**OTHERS, **self.files[name])
        return self.world.hosts[name]

    def users(self, folder: str) -> list[Host]:
        return [
            host
            for host in self.world.hosts.values()
            if any(c.status == "running" and folder in (m.source for m in c.mounts) for c in host.instances)
        ]

    def write(self) -> None:
        for folder, last in self.last.items():
            for host in self.users(folder):
                for other in [name for name in last if last[name] == host.disk[folder]]:
                    if self.world.hosts[other] not in self.users(folder):
                        del last[other]
                host.disk[folder] = last[host.name] = replace(FILES, digest=str(next(self.writes)))

    def judge(self) -> None:
        (newest,) = self.last[DATA].values()
        assert [host.disk[DATA] for host in self.users(DATA)] in ([], [newest])
        apps, placed = self.users(UPLOADS), self.world.stored.service_named("app")
        if placed and len(placed.hosts) > 1:  # Each further copy is a history of its own.
            self.further += (self.world.hosts[name].disk.get(UPLOADS) for name in placed.hosts)
        elif apps and not self.has_word:
            assert apps[0].disk[UPLOADS] in (*self.last[UPLOADS].values(), *self.further)
        apps = [host for host in apps if placed and host.name in placed.hosts]  # The others are problems.
        if len(apps) > 1 and not self.has_word:
            (separate,) = separate_copies(self.world.stored, {"app": [host.name for host in apps]})
            assert (separate.volumes, len(separate.hosts)) == (["./uploads"], len(apps))

    def move(self, name: str) -> None:
        random, host = self.random, self.on(name)
        choice, services = (
            random.choice([*Choice, Choice.ADD, Choice.REMOVE]),
            sorted(self.world.config.services),
        )
        named = (
            () if choice in (Choice.ALL, Choice.AS_BEFORE) else random.sample(services, random.randint(1, 2))
        )
        options = {key: random.random() < 0.4 for key in ("is_only", "removes_orphans")}
        print(name, *self.files[name], choice, named, options)
        try:
            planned = host.plan(*named, choice=choice, starts=random.random() < 0.9, **options).steps
        except DataRefusal as refusal:
            self.follow(refusal, name)
        except Invalid:
            return
        else:
            print(
                "  ",
                *host.take(planned if random.random() < 0.85 else planned[: random.randrange(7)]),
                sep="; ",
            )

    def follow(self, refusal: DataRefusal, name: str) -> None:
        """Do what a refusal says, and paste its command."""
        print(*refusal.lines, refusal, sep="\n")
        text = "\n".join(refusal.lines)
        assert "/logs'" not in text.replace("/logs,", "")
        assert ("'plait " in text, str(refusal).count("'plait ")) == (False, 1)
        assert all("'plait.no-data: /" in line for line in refusal.lines if "db' still runs" not in line)
        if self.random.random() < 0.4:
            return
        if other := re.search(r"to let (h\d) measure", str(refusal)):
            pasted(self.on(other[1]), refusal)
            return
        if other := re.search(r"' on (h\d)", str(refusal)):
            if str(refusal).endswith("with these files"):
                self.files[other[1]] = self.files[name]
            elif re.search(r"--remove (\w+)", str(refusal))[1] not in {*OTHERS, *self.files[other[1]]}:
                return
            print("  ", *pasted(self.on(other[1]), refusal).steps, sep="; ")
            return
        for holder, folder in re.findall(r"is on (h\d).*?, and '\./(\w+):", text):
            self.on(name).disk[f"/shop/{folder}"] = self.on(holder).disk[f"/shop/{folder}"]
        self.has_word |= "--accept-data app" in str(refusal)
        print("  ", *pasted(self.on(name), refusal).steps, sep="; ")

    def try_move_back(self, name: str) -> None:
        """It may end the application with its guard, so it is taken on a copy."""
        copy = pickle.loads(pickle.dumps(self))
        with suppress(Invalid):
            print(name, "--undo", copy.on(name).take(copy.on(name).plan_undo().steps))
            copy.judge()


@pytest.mark.parametrize("seed", range(sized(400, quick=25)))
def test_without_the_users_word_no_copy_replaces_data_and_no_second_database_starts(seed):
    servers = Servers(random := Random(seed))
    names = sorted(servers.files)
    for _ in range(30):
        name, other = random.sample(names, 2)
        match random.choice(["move"] * 7 + ["copy", "copy", "edit", "stop", "undo"]):
            case "move":
                servers.move(name)
            case "copy":
                print(name, "copies the folder of", other)
                in_use = [folder for folder in servers.last if servers.on(name) in servers.users(folder)]
                for folder in servers.last.keys() - in_use:
                    if name not in servers.last[folder] and folder in servers.on(other).disk:
                        servers.on(name).disk[folder] = servers.on(other).disk[folder]
            case "edit":
                servers.files |= dict.fromkeys(
                    random.sample(names, random.randint(1, 3)), random.choice(VERSIONS)
                )
            case "stop":
                print(name, "stops its containers")
                for instance in servers.on(name).instances:
                    instance.status = "exited"
            case "undo":
                servers.try_move_back(name)
        servers.judge()
        servers.write()
