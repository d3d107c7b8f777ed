"""Seeded moves with all options, on hosts whose files and copies differ. The judge is what was written.

`./data` is at a `VOLUME` of its services' images. `./uploads` is not, and `web` reads it. `./state.json`
comes with the checkout, and its service begins to write there at some time. `./logs` is declared as no data.
The user gives no word, but copies at the wrong time or only a part, and runs the move with another home.
"""

import pickle
import re
from collections import Counter
from contextlib import suppress
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.unit.docker.compose.world import FILES, TEXT, Host, config_of, hosts, mounting, pasted

from plait.docker.compose.findings import DataRefusal
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid

DATA, UPLOADS, STATE, LOGS = "/shop/data", "/shop/uploads", "/shop/state.json", "/shop/logs"
MAIL, CUT = "/home/admin/mail", replace(FILES, digest="cut")
OTHERS = {
    "app": mounting("./uploads:/uploads", "./logs:/logs") | {"labels": {"plait.no-data": "/logs"}},
    "web": mounting("./uploads:/srv:ro"),
    "worker": mounting("./logs:/logs", "./state.json:/state.json"),
}
VERSIONS = (
    {"db": mounting("./data:/data")},
    {"pg": mounting("./data:/data")},
    {"db": {}, "store": mounting("./data:/rows")},
)


class Servers:
    def __init__(self, random: Random) -> None:
        self.random, self.writes, self.outcomes = random, count(), Counter()
        volumes = {"db": ["/data"], "pg": ["/data"], "store": ["/rows"]}
        mail = mounting(f"{MAIL}:/mail")
        first = hosts({}, image_volumes=volumes, checkout={STATE: TEXT}, mail=mail, **OTHERS, **VERSIONS[0])[
            0
        ]
        self.world = first.world
        self.world.hosts["h3"].check_out({STATE: TEXT})
        self.files = dict.fromkeys(self.world.hosts, VERSIONS[0])
        self.newest: dict[str, object] = {}
        """By folder, the contents that a service has written last."""
        self.write()

    def on(self, name: str, home: str = "/home/admin") -> Host:
        self.world.config = config_of(mail=mounting(f"{home}/mail:/mail"), **OTHERS, **self.files[name])
        return self.world.hosts[name]

    def users(self, folder: str) -> list[tuple[Host, str]]:
        """Return the hosts whose running containers have a folder, each with its path there."""
        running = ((h, c) for h in self.world.hosts.values() for c in h.instances if c.status == "running")
        sources = ((host, mount.source) for host, container in running for mount in container.mounts)
        return [(host, path) for host, path in sources if path.endswith(folder.rpartition("/")[2])]

    def write(self) -> None:
        for folder in (DATA, UPLOADS, MAIL, LOGS, STATE):
            users = self.users(folder)
            # Replicas of the checkout's file that begin to write are a problem of the status.
            is_quiet = folder == STATE and (len(users) > 1 or self.random.random() < 0.9)
            writers = {(h.name, p) for h, p in users if folder != UPLOADS or "app" in h.running()}
            if not is_quiet and not (folder == STATE and self.has_further_host("worker")):
                for name, path in sorted(writers):
                    self.newest[folder] = replace(FILES, digest=str(next(self.writes)))
                    self.world.hosts[name].disk[path] = self.newest[folder]
        for host in self.world.hosts.values():
            host.watch()

    def has_further_host(self, service: str) -> bool:
        copies = self.world.stored.data_copies
        return sum(copy.service == service and not copy.is_outdated for copy in copies) > 1

    def judge(self) -> None:
        for folder in self.newest.keys() - {LOGS}:
            users = self.users(folder)
            assert len({host.name for host, _ in users}) <= 1, f"two hosts serve {folder}"
            assert all(host.disk[path] == self.newest[folder] for host, path in users), folder

    def move(self, name: str, home: str = "/home/admin") -> None:
        random, host = self.random, self.on(name, home)
        choice = random.choice([*Choice, Choice.ADD, Choice.ADD, Choice.REMOVE, Choice.REMOVE])
        named = set(random.sample(sorted(self.world.config.services), random.randint(1, 2)))
        if named & {"app", "web"} and random.random() < 0.7:
            named |= {"app", "web"}
        named = () if choice in (Choice.ALL, Choice.AS_BEFORE) else sorted(named)
        options = {key: random.random() < 0.4 for key in ("is_only", "removes_orphans")}
        print(name, home, *self.files[name], choice, named, options)
        try:
            planned = host.plan(*named, choice=choice, starts=random.random() < 0.9, **options).steps
        except DataRefusal as refusal:
            with suppress(Invalid):  # A further step may be needed.
                self.follow(refusal, name)
        except Invalid as error:
            print(error)
        else:
            self.take(host, planned if random.random() < 0.85 else planned[: random.randrange(7)])

    def take(self, host: Host, planned) -> None:
        print("  ", *host.take(planned), sep="; ")

    def follow(self, refusal: DataRefusal, name: str) -> None:
        """Copy what a refusal asks for, well or badly, and paste its command."""
        print(*refusal.lines, refusal, sep="\n")
        text = "\n".join(refusal.lines)
        assert "/logs'" not in text.replace("/logs,", "")
        assert ("'plait " in text, str(refusal).count("'plait ")) == (False, 1)
        assert not re.search("--accept-data|--copied", str(refusal))
        assert all(
            re.search("'plait.no-data: /|still runs|now give it|goes on with", line) for line in refusal.lines
        )
        if self.random.random() < 0.2:
            return
        if other := re.search(r"(?:to let|' on) (h\d)", str(refusal)):
            if str(refusal).endswith("with these files"):
                self.files[other[1]] = self.files[name]
            print("  ", *pasted(self.on(other[1]), refusal).steps, sep="; ")
            return
        is_cut = self.random.random() < 0.3
        for holder, source in re.findall(r"is on (h\d).*?, and '([^:]*):", text):
            folder = source.replace("./", "/shop/")
            self.on(name).disk[folder] = CUT if is_cut else self.on(holder).disk.get(folder)
        print("  ", *(plan := pasted(self.on(name), refusal)).steps, sep="; ")
        self.outcomes["taken over"] += "take over" in str([*map(str, plan.steps)])

    def copy(self, name: str, other: str) -> None:
        """Copy a project's folder at any time, but not over the only newest files."""
        print(name, "copies the folder of", other)
        here, there = self.on(name), self.on(other)
        for folder in (DATA, UPLOADS, STATE, MAIL):
            is_used = any(host is here for host, _ in self.users(folder))
            if (
                folder in there.disk
                and not is_used
                and here.disk.get(folder) != self.newest.get(folder, TEXT)
            ):
                here.check_out({folder: self.random.choice([there.disk[folder], CUT])})

    def try_namesake(self, name: str) -> None:
        """A host that has never moved the project runs one of that name."""
        copy = pickle.loads(pickle.dumps(self))
        host = copy.on(name)
        if not (host.driver or host.instances) and any(
            other.running() for other in copy.world.hosts.values()
        ):
            host.up(*copy.world.config.services)
            with pytest.raises(Invalid):
                host.plan()

    def try_move_back(self, name: str) -> None:
        """It may end the application with its guard, so it is taken on a copy."""
        copy = pickle.loads(pickle.dumps(self))
        with suppress(Invalid):
            print(name, "--undo", copy.on(name).take(copy.on(name).plan_undo().steps))
            copy.judge()


def history(seed: int) -> Servers:
    servers = Servers(random := Random(seed))
    names = sorted(servers.files)
    for _ in range(30):
        name, other = random.sample(names, 2)
        match random.choice(["move"] * 9 + ["sudo", "copy", "copy", "edit", "stop", "undo", "namesake"]):
            case "move":
                servers.move(name)
            case "sudo":
                servers.move(name, home="/root")
            case "copy":
                servers.copy(name, other)
            case "edit":
                edited = random.sample(names, random.randint(1, 3))
                servers.files |= dict.fromkeys(edited, random.choice(VERSIONS))
            case "stop":
                print(name, "stops its containers")
                for instance in servers.on(name).instances:
                    instance.status = "exited"
            case "undo":
                servers.try_move_back(name)
            case "namesake":
                servers.try_namesake(name)
        servers.judge()
        servers.write()
    return servers


@pytest.mark.parametrize("seed", range(sized(400, quick=25)))
def test_without_the_users_word_no_copy_replaces_data_and_no_second_one_starts(seed):
    history(seed)


def test_the_printed_commands_of_such_histories_hand_data_over():
    assert any(history(seed).outcomes["taken over"] for seed in range(25))
