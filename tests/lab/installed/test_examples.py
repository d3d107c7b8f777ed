"""The examples of `--help` and the commands of the docs run, from the installed wheel.

Commands for a lab run in one, line by line. Each other command runs on a store with the objects that the
examples name, on a machine without an agent.
"""

import json
import re
import shlex
import signal
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from tests.lab.installed.conftest import ROOT, Machine, booted
from tests.unit.cli.test_help import ALL, calls

from plait.operations.operation import examples_of

pytestmark = pytest.mark.slow

FILES = {
    "ana.conf": f"[Interface]\nPrivateKey = {'A' * 43}=\n",
    "cloud-init.yaml": "#cloud-config\n",
    "cloud.yaml": "#cloud-config\n",
    "names.txt": "web-2\n",
    "prefixes.txt": "192.0.2.0/28\n",
    "new.toml": "",
    "compose.yaml": "services: {web: {image: nginx}}\n",
    "production.yaml": "services: {web: {dns: 192.0.2.53}}\n",
    ".ssh/id_ed25519.pub": "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIA== me\n",
    "ana.yaml": f"devices: {{ana: {{network: web, hosts: [h1], public-key: '{'E' * 43}='}}}}\n",
    **dict.fromkeys(("rules.yaml", "typo.yaml", "open.yaml"), "groups: {web: {}}\n"),
    "expect.yaml": "expect: []\n",
    **{
        f"{name}.traffic": '{"project": "default", "began": 0, "ended": 1}\n'
        for name in ("shop", "day", "monday", "sunday")
    },
    "net.yaml": "networks: {shop: {}}\n",
    "networks/shop.yaml": "networks: {shop: {}}\n",
}
STAGES = """
host create h1
host create h2

network create web --subnet 10.0.0.0/24
network create data --subnet 10.2.0.0/24
network create voice
network create wan --physical public --subnet 203.0.113.0/24

group create web
group create db
group create monitored
router create main
router create edge --project shared
network create web --project blue
subnet create 10.0.1.0/24 --network web --name front

port create web-1 --network web --group web --host h1
port create web-2 --network web --host h2
port create db-1 --network web --group db --host h2
port create admin --network web
port create vm-1 --network web
port create ids --network web --no-address
port create fw-in --network web
port create fw-out --network web
port create a-in --network web
port create a-out --network web
port create b-in --network web
port create b-out --network web
port create ids-in --network web
port create ids-out --network web
host-uplink enable web

host-uplink disable web
router interface add main --network web
router set-gateway main wan --via-host h1
router peer add main shared/edge
router peer add edge default/main --project shared

service create shop --network web --port 80:8080 --port 443
function create fw --member fw-in:fw-out
function create ids --member ids-in:ids-out
floating create --network wan --address 203.0.113.20
router create edge

host create h4
host create h3
apply -f ana.yaml
service create shop-v2 --network web --port 80
http create shop.example.com --service shop
port address add web-1 10.0.0.50
group member add web web-2
rule add db --name postgres --group web --protocol tcp --port 5432
addresses create office 192.0.2.7
addresses create blocked
router route add main 192.168.0.0/16 --next-hop 10.0.0.9
metadata set vm-1 --user-data cloud-init.yaml
floating assign 203.0.113.20 db-1
publish web-1 8080:80/tcp --network wan
backend add shop web-1 web-2
mirror create watch --port web-1 --to ids
chain create inspect --from web --to db --through fw
application create shop
application place shop mailer h1
api token create ci --role reader --all-projects
problem accept host-dead h2 --force
maintenance start h2
bundle case.zip
store dump plait.dump
"""
"""Paragraphs of commands. An example has to succeed after one of the paragraphs."""

NEEDS_MORE = re.compile(
    r"^(agent|bgp|cluster|controller|doctor|gossip|metrics|host (add|confine|rotate-key)|port (un)?plug)\b"
    r"|^store (accept$|copy|load|reopen)|^flows --port|--counters|^proxy (setup|configure|remove)"
    r"|^api --listen 192|^device (add|config)|^forward|^docker (move|adopt|override|swarm)"
    r"|^notify (set|test)|^problem accept firewall-|^logs "
)
"""Examples that need an agent, a cluster, Docker, Compose, a second store, an address or a receiver.

They run until they are refused.
"""
ENDLESS = re.compile(
    r"^(agent|api|controller|observe|traffic|docker relay)( --|$)|^(events -f|forward|suggest --for)"
    r"|--(watch|follow|wait)"
)
"""Commands that serve, or wait for hosts. They are killed after `START_S`."""
START_S = 0.25
FAILS_ON_PURPOSE = (
    "plait lab exec db-1 -- ping -c 1 -W 1 10.0.0.3",
    "plait why app-1 data-1 --port 22",
)
"""Lines of the pages that show what does not pass."""

PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
_BLOCK = re.compile(r"^```(?:sh\b.*)?\n((?s:.*?))^```$|^```.+\n(?s:.*?)^```$", re.MULTILINE)
_CALL = re.compile(r"(^|[|;(&] ?)(plait .*)")
_LAB = re.compile(r"^plait lab up(?s:.*?)^plait lab down\b.*\n", re.MULTILINE)

Ends = list[tuple[int, str]]


def shell_lines(text: str) -> Iterator[str]:
    """Yield the lines of a page's shell blocks; of a transcript, only those behind the prompt."""
    for block in _BLOCK.findall(text):
        lines = block.replace("\\\n", " ").splitlines()
        yield from [line[2:] for line in lines if line.startswith("$ ")] or lines


def arguments_in(lines: Iterable[str]) -> list[str]:
    """Return the arguments of each call of `plait`, once, except those of `plait lab`."""
    unquoted = (re.sub(r'"(\$\(.*\))"', r"\1", line) for line in lines)
    starts = (_CALL.search(line) for line in unquoted)
    found = (shlex.join(words) for start in starts if start for words in calls(start[2]))
    return sorted({each for each in found if not each.startswith("lab ")})


IN_HELP = arguments_in(line for command in ALL.values() for line in examples_of(command))
IN_PAGES = arguments_in(line for page in PAGES for line in shell_lines(page.read_text()))
MUST_SUCCEED = [each for each in IN_HELP if not NEEDS_MORE.search(each)]


@pytest.fixture(scope="module")
def ends(installed: Path) -> dict[str, Ends]:
    """By command, the exit code and the standard error of each of its runs."""
    commands = sorted({*IN_HELP, *IN_PAGES})
    stages = [[line.split() for line in each.strip().splitlines()] for each in STAGES.split("\n\n")]
    order = {
        "files": FILES,
        "stages": stages,
        "commands": [
            (
                shlex.split(each.replace("/var/backups/", "")),
                START_S if ENDLESS.search(each) else 0,
                len(stages) if each in MUST_SUCCEED else 1,
            )
            for each in commands
        ],
    }
    with booted(installed) as machine:
        done = machine.run(
            "python", "-P", str(Path(__file__).with_name("forked.py")), stdin=json.dumps(order)
        )
    assert done.returncode == 0, done.stderr
    return dict(zip(commands, json.loads(done.stdout), strict=True))


def test_no_command_crashes_or_is_called_wrongly(ends: dict[str, Ends]) -> None:
    assert len(IN_HELP) > 200
    assert len(IN_PAGES) > 100
    wrong = {
        command: errors
        for command, runs in ends.items()
        for code, errors in runs
        if code not in (0, 1, 3, 4, -signal.SIGALRM) or "Traceback" in errors
    }
    assert not wrong, json.dumps(wrong, indent=1)


def test_examples_of_help_succeed_on_a_store_with_the_objects_that_they_name(ends: dict[str, Ends]) -> None:
    refused = {
        command: [errors for _, errors in ends[command]]
        for command in MUST_SUCCEED
        if all(code == 1 and errors for code, errors in ends[command])
    }
    assert not refused, f"correct the example, or add to STAGES: {json.dumps(refused, indent=1)}"


def in_labs(lines: Iterable[str]) -> list[str]:
    """Return the lines from each `plait lab up` to its `plait lab down`."""
    return "".join(_LAB.findall("".join(f"{line}\n" for line in lines))).splitlines()


def follow(machine: Machine, lines: list[str]) -> None:
    """Run lines in one shell; each has to succeed, or to fail if that is its purpose."""
    script = (f"! {line}\n[ $? = 0 ]" if line.startswith(FAILS_ON_PURPOSE) else line for line in lines)
    machine.shell("\n".join(("set -x", *script)))


WITH_LABS = {page.name: lines for page in PAGES if (lines := in_labs(shell_lines(page.read_text())))}


@pytest.mark.parametrize("page", sorted({"lab.md", "two-servers.md", "external-networks.md", *WITH_LABS}))
def test_the_labs_of_a_page_work_line_by_line(machine: Machine, page: str) -> None:
    follow(machine, WITH_LABS[page])


def test_the_examples_of_plait_lab_work_line_by_line(machine: Machine) -> None:
    *first, down = examples_of(ALL["lab"])
    others = ("lab list", "lab endpoint move", "lab endpoint rm")
    follow(machine, [*first, *(line for path in others for line in examples_of(ALL[path])), down])
