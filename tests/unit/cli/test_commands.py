import re
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from docgen.commands import document

from plait.cli.main import run
from plait.cli.output import table
from plait.model.codec import encode
from plait.model.entities import Contact, FixedAddress, Health, Host, LiveHost, PortState, PortStatus
from plait.model.routing.external import HostSnatAddresses
from plait.operations.diagnose import status
from plait.store import keys
from plait.store.api import Delete, Put


def test_things_are_made_shown_changed_and_deleted_by_name(plait) -> None:
    made = plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24", "--mtu", "1400", "-o", "json").json
    assert (made["name"], made["vni"], made["mtu"], made["subnets"]) == ("web", 4096, 1400, ["10.0.0.0/24"])
    assert (
        plait.ok("network", "set", "web", "--name", "front", "--auto-mtu", "-o", "json").json["mtu"] is None
    )
    targets = ("--import-target", "65000:1", "--import-target", "192.0.2.1:7", "--export-target", "65000:1")
    changed = plait.ok("network", "set", "front", *targets, "-o", "json").json
    assert changed["import_targets"] == ["65000:1", "192.0.2.1:7"]
    assert (
        plait.ok("network", "set", "front", "--import-target", "", "-o", "json").json["import_targets"] == []
    )
    subnet = plait.ok(
        "subnet", "create", "fd00::/64", "--network", "front", "--name", "six", "-o", "json"
    ).json
    assert (subnet["gateway"], subnet["network"]) == ("fd00::1", "front")
    assert plait.ok("subnet", "set", "six", "--no-gateway", "-o", "json").json["gateway"] is None
    plait.ok("host", "create", "h1", "--label", "rack=a", "--label", "row=1")
    assert plait.ok("host", "set", "h1", "--no-label", "row", "-o", "json").json["labels"] == {"rack": "a"}
    port = plait.ok("port", "create", "a", "--network", "front", "--host", "h1", "-o", "json").json
    assert (port["addresses"], port["host"], port["state"]) == (["10.0.0.2", "fd00::1"], "h1", "silent")
    assert plait.ok("port", "set", "a", "--no-host", "-o", "json").json["sequence"] == 1
    plait.ok("port", "create", "b", "--network", "front")
    assert plait.ok("port", "delete", "a", "b", "a").out == "port a deleted\nport b deleted\n"
    assert plait.ok("subnet", "delete", "six").out == "subnet six deleted\n"
    assert plait.ok("host", "delete", "h1").out == "host h1 deleted\n"
    assert plait.ok("network", "delete", "front", "--force").out == "network front deleted\n"
    assert plait.ok("audit").out == "nothing is leaked, missing or duplicated\n"


def test_commands_that_create_or_change_print_the_name_that_other_commands_take(plait) -> None:
    for command, name in (
        ("network create web --subnet 10.0.0.0/24", "web"),
        ("network create out --external public --subnet 203.0.113.0/24", "out"),
        ("host create h1", "h1"),
        ("port create a --network web --host h1", "a"),
        ("port set a --name b", "b"),
        ("port address add b 10.0.0.77", "10.0.0.77"),
        ("group create db", "db"),
        ("rule add db --name sql --protocol tcp --port 5432", "sql"),
        ("addresses create offices 192.0.2.0/24", "offices"),
        ("router create edge", "edge"),
        ("router interface add edge --network web", "10.0.0.0/24"),
        ("router route add edge 10.9.0.0/16 --next-hop 10.0.0.9", "10.9.0.0/16"),
        ("router set-gateway edge out", "edge"),
        ("floating create --network out --address 203.0.113.9", "203.0.113.9"),
        ("floating assign 203.0.113.9 b", "203.0.113.9"),
        ("publish b 8080:80 --network out", "8080/tcp"),
        ("service create shop --network web --port 80", "shop"),
        ("service set shop --name store", "store"),
    ):
        assert plait.ok(*command.split()).out == f"{name}\n", command
    for command in (
        "subnet create fd00::/64 --network web",
        "rule add db --egress",
        "floating release 203.0.113.9",
    ):
        kind = command.split()[0]
        name = plait.ok(*command.split()).out.strip()
        shown = ("list", "db") if kind == "rule" else ("show", name)
        assert name in plait.ok(kind, *shown, "-o", "json").out


def test_tables_are_aligned_and_plain(plait) -> None:
    plait.ok("network", "create", "a-long-name", "--subnet", "10.0.0.0/24", "--subnet", "fd00::/64")
    plait.ok("network", "create", "b", "--vni", "7", "--transport", "gre")
    head, first, second = plait.ok("network", "list").out.splitlines()
    columns = [head.index(name) for name in ("NAME", "ID", "VNI", "TRANSPORT", "MTU", "SUBNETS")]
    assert [first[column:].split(" ")[0] for column in columns][2:] == [
        "4096",
        "vxlan",
        "-",
        "10.0.0.0/24,fd00::/64",
    ]
    assert [second[column:].split(" ")[0] for column in columns][2:] == ["7", "gre", "-", "-"]
    assert "\033" not in head + first + second


def test_lists_can_be_narrowed(plait) -> None:
    for network in ("web", "db"):
        plait.ok("network", "create", network, "--subnet", "10.0.0.0/24")
    plait.ok("host", "create", "h1")
    plait.ok("port", "create", "x", "--network", "db", "--host", "h1", "--count", "3", "--device", "tap{n}")
    plait.ok("port", "create", "y", "--network", "web")
    on_host = plait.ok("port", "list", "--host", "h1", "-o", "json").json
    assert [(port["name"], port["device"]) for port in on_host] == [
        ("x-1", "tap1"),
        ("x-2", "tap2"),
        ("x-3", "tap3"),
    ]
    assert [port["name"] for port in plait.ok("port", "list", "--network", "web", "-o", "json").json] == ["y"]
    assert len(plait.ok("subnet", "list", "--network", "db", "-o", "json").json) == 1
    assert len(plait.ok("subnet", "list", "-o", "json").json) == 2


def test_projects_do_not_see_each_other(plait) -> None:
    plait.ok("network", "create", "web")
    plait.ok("-p", "other", "network", "create", "web")
    assert len(plait.ok("network", "list", "-o", "json").json) == 1
    assert plait.ok("network", "list", "-p", "other", "-o", "json").json[0]["project"] == "other"


def live(plait, host: str, *, health: str = "ok") -> None:
    plait.put(
        Put(keys.inventory(host), b'{"name":"%s"}' % host.encode()),
        Put(keys.host(host), encode(LiveHost(name=host, vtep="172.16.0.1", version="0.5.0"))),
        Put(keys.health(host), encode(Health(host=host, components=(("switch", health),)))),
    )


def say(plait, port: dict[str, str], state: PortState, reason: str = "") -> None:
    status = PortStatus(
        port=port["id"], host=port["host"], state=state, reason=reason, mtu_bytes=1450, took_ms=4.2
    )
    plait.put(Put(keys.status(port["host"], port["id"]), encode(status)))


def test_status_says_what_is_not_well_and_exits_accordingly(plait) -> None:
    nothing = plait("status")
    assert (nothing.code, "no host is known" in nothing.out) == (3, True)
    live(plait, "h1")
    assert "all is well: 1 of 1 hosts alive, 0 of 0 ports up" in plait.ok("status").out
    plait.ok("network", "create", "web")
    port = plait.ok("port", "create", "a", "--network", "web", "--host", "h1", "-o", "json").json
    silent = plait("status")
    assert (silent.code, "h1: 1 port not yet seen" in silent.out) == (3, True)
    say(plait, port, PortState.UP)
    row = plait.ok("status").out.splitlines()[3].split()
    assert row == ["h1", "ok", "netdev", "1", "ok", *"1000-"]
    say(plait, port, PortState.ERROR, "no device")
    assert "h1: 1 port in error ('plait port list --host h1' shows why)" in plait("status").out
    assert plait.ok("port", "list").out.splitlines()[1].endswith("  no device")
    say(plait, port, PortState.UP)
    live(plait, "h2", health="no connection")
    answer = plait("status", "-o", "json")
    assert (answer.code, answer.json["well"], answer.json["hosts"][1]["problems"]) == (
        3,
        False,
        ["switch: no connection"],
    )
    plait.ok("host", "create", "h3")
    assert "h3: not alive" in plait("status").out


def test_status_says_how_hosts_that_encrypt_speak_to_each_other(plait) -> None:
    """The worse of two reports counts, and hosts that are dead are left out."""
    contacts = {
        "h1": (Contact(host="h2", since=1714561629), Contact(host="gone", since=1, answers=False)),
        "h2": (Contact(host="h1", since=1714561000), Contact(host="h3", since=1714561700, relay="h1")),
        "h3": (),
    }
    for host, of in contacts.items():
        sealed = "wireguard (wireguard-go)" if host == "h1" else "wireguard (kernel)"
        plait.put(
            Put(keys.inventory(host), b'{"name":"%s"}' % host.encode()),
            Put(keys.host(host), encode(LiveHost(name=host, vtep="100.64.0.1", encryption=sealed))),
            Put(keys.health(host), encode(Health(host=host, contacts=of))),
        )
    relayed, direct = plait.ok("status").out.splitlines()[-3:-1]
    assert relayed.startswith("h2 and h3: by a relay on h1 since 2024-05-01")
    assert relayed.endswith("; slow: a relay on h1, because NATs or IP versions keep them apart")
    assert direct.startswith("h1 and h2: directly since 2024-05-01")
    assert direct.endswith("; slow: wireguard-go on h1, because the kernel has no WireGuard")
    silent = Contact(host="h1", since=1714561800, answers=False)
    plait.put(Put(keys.health("h3"), encode(Health(host="h3", contacts=(silent,)))))
    answer = plait("status", "-o", "json")
    assert (answer.code, answer.json["pairs"][0]) == (
        3,
        {"hosts": ["h1", "h3"], "answers": False, "relay": None, "since": "2024-05-01T11:10:00Z"}
        | {"slow": "wireguard-go on h1, because the kernel has no WireGuard", "addresses": []},
    )


def test_tables_of_hosts_fit_a_terminal_of_80_characters(plait) -> None:
    plait.ok("network", "create", "wan", "--external", "office", "--subnet", "198.51.100.0/24")
    wan = plait.ok("network", "show", "wan", "-o", "json").json["id"]
    for host in ("worker-1", "worker-2", "worker-3"):
        live(plait, host, health="no connection")
        plait.ok("host", "set", host, "--label", "rack=a")
        addresses = (FixedAddress("four", "198.51.100.101"), FixedAddress("six", "2001:db8::101"))
        exit = HostSnatAddresses(host=host, network=wan, mac="02:00:00:00:00:01", addresses=addresses)
        plait.put(Put(keys.exit(host, wan), encode(exit)))
    plait.put(Delete(keys.host("worker-3")), Delete(keys.health("worker-3")))
    hosts = plait.ok("host", "list").out.splitlines()
    assert "198.51.100.101,2001:db8::101" in hosts[1]
    for line in (*hosts, *plait("status").out.splitlines()[2:6]):
        assert len(line) <= 80, line


def test_ports_of_a_silent_host_are_unknown_since_its_last_report(plait) -> None:
    for host in ("h1", "h2"):
        live(plait, host)
    plait.ok("network", "create", "web")
    for name, host in (("a", "h1"), ("b", "h2"), ("c", "h2")):
        say(
            plait,
            plait.ok("port", "create", name, "--network", "web", "--host", host, "-o", "json").json,
            PortState.UP,
        )
    assert plait.ok("status").out.endswith("2 of 2 hosts alive, 3 of 3 ports up\n")
    known = encode(Host(name="h2", silent_since=1714561629.4))
    plait.put(Delete(keys.host("h2")), Delete(keys.health("h2")), Put(keys.inventory("h2"), known))
    answer = plait("status")
    assert answer.out.endswith("1 of 2 hosts alive, 1 of 3 ports up, 2 unknown\n")
    assert re.search(r"h2: not alive since 2024-05-01 .+, 2 ports unknown: start its agent", answer.out)
    row = plait("status", "-o", "json").json["hosts"][1]
    assert (row["up"], row["unknown"], row["silent_since"]) == (0, 2, "2024-05-01T11:07:09Z")
    here, there, _ = plait.ok("port", "list", "-o", "json").json
    assert (here["state"], here["last_state"], here["silent_since"]) == ("up", None, None)
    assert (there["state"], there["last_state"], there["silent_since"]) == (
        "unknown",
        "up",
        row["silent_since"],
    )
    assert "the agent of host 'h2' has not reported since 2024-05-01" in plait.ok("port", "show", "b").out
    assert plait.ok("host", "show", "h2", "-o", "json").json["silent_since"] == row["silent_since"]
    says = "port 'b2' is not up after 0 s: host 'h2' is not alive"
    assert says in plait("port", "set", "b", "--name", "b2", "--wait", "--timeout", "0").err


def test_status_says_what_an_agent_waits_for_that_could_not_begin(plait) -> None:
    live(plait, "h1", health="underlay address 172.16.0.1 can't be used")
    plait.put(Delete(keys.host("h1")))
    text = plait("status").out
    assert "h1: switch: underlay address 172.16.0.1 can't be used" in text
    assert text.splitlines()[3].split()[:2] == ["h1", "degraded"]
    assert "0 of 1 hosts alive" in text


def test_status_waits_until_all_is_well_or_time_is_over(plait) -> None:
    assert plait("status", "--wait", "0.5").code == 3
    live(plait, "h1")
    assert plait.ok("status", "--wait", "20").code == 0


def test_status_does_not_count_its_wait_as_the_latency_of_the_store(plait, monkeypatch) -> None:
    now_s, until_well = [0], status._until_well

    async def slowly(*arguments):
        now_s[0] += 7
        return await until_well(*arguments)

    monkeypatch.setattr(status, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    monkeypatch.setattr(status, "_until_well", slowly)
    live(plait, "h1")
    assert "answers (0 ms)" in plait.ok("status", "--wait", "20").out


def test_a_port_is_waited_for_and_its_status_shown(plait) -> None:
    live(plait, "h1")
    plait.ok("network", "create", "web")
    port = plait.ok("port", "create", "a", "--network", "web", "--host", "h1", "-o", "json").json
    answer = plait("port", "set", "a", "--device", "veth0", "--wait", "--timeout", "0.05")
    assert answer.code == 1
    assert (
        "port 'a' is not up after 0.05 s: the agent of 'h1' has not reported it; is there a device 'veth0'?"
        in answer.err
    )
    say(plait, port, PortState.UP)
    shown = plait.ok("port", "set", "a", "--device", "veth1", "--wait", "-o", "json").json
    assert (shown["state"], shown["mtu"], shown["took_ms"]) == ("up", 1450, 4.2)
    say(plait, port, PortState.ERROR, "there is no device veth1")
    refused = plait("port", "set", "a", "--device", "veth1", "--wait")
    assert (refused.code, "is in error: there is no device veth1" in refused.err) == (1, True)


def test_the_audit_tells_of_what_is_leaked(plait) -> None:
    plait.ok("network", "create", "web")
    plait.put(Put(keys.address("gone", "10.0.0.9"), b"nobody"))
    answer = plait("audit")
    assert (answer.code, answer.out) == (
        3,
        "plait/v1/alloc/ip/gone/10.0.0.9 belongs to nothing that exists\n",
    )


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_every_shell_has_its_completion(plait, shell: str) -> None:
    assert "_PLAIT_COMPLETE" in plait.ok("completion", shell).out


def test_the_shell_completes_names_out_of_the_store(
    plait, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    plait.ok("network", "create", "web")
    plait.ok("network", "create", "wide")
    plait.ok("network", "create", "db")
    monkeypatch.setenv("_PLAIT_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", "plait network show w")
    monkeypatch.setenv("COMP_CWORD", "3")
    with pytest.raises(SystemExit):
        plait("network", "show", "w")
    assert capsys.readouterr().out.split() == ["plain,web", "plain,wide"]
    monkeypatch.setattr("plait.cli.completion.MOST", 1)
    with pytest.raises(SystemExit):
        plait("network", "show", "w")
    assert capsys.readouterr().out.strip() == ""


def test_without_a_command_help_is_shown(plait) -> None:
    assert plait().out == plait("--help").out != ""
    assert run(["network"]) == 0


def test_the_page_of_commands_is_up_to_date() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/cli.md").read_text()
    assert page == document(page), "run: make docs"


def test_a_search_for_an_option_finds_its_commands_on_the_page() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/cli.md").read_text()
    sections = document(page).split("### plait ")
    found = [section.partition("\n")[0] for section in sections if "--no-dhcp`: " in section]
    assert found == ["subnet create", "subnet set"]


def test_the_page_links_to_the_agent_s_configuration_and_lists_only_its_other_flags() -> None:
    (section,) = (
        each for each in document("\n## Commands\n").split("### plait ") if each.startswith("agent\n")
    )
    assert "](configuration.md)" in section
    assert [line.split("`")[1] for line in section.splitlines() if line.startswith("- ")] == [
        "--check",
        "--config FILE",
    ]


def test_every_option_is_explained() -> None:
    assert ": \n" not in document("\n## Commands\n")


def plait_process(*args: str, is_in_background: bool = False) -> subprocess.Popen[str]:
    """A command as a shell starts it: with SIGINT ignored in the background, by default else.

    Tests may themselves run in the background, or by nohup(1), and children inherit what is ignored.
    """
    at_start = {
        signal.SIGINT: signal.SIG_IGN if is_in_background else signal.default_int_handler,
        signal.SIGHUP: signal.default_int_handler,
    }
    before = {number: signal.signal(number, handler) for number, handler in at_start.items()}
    try:
        return subprocess.Popen(
            [sys.executable, "-c", "from plait.cli.main import main; main()", *args],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def test_help_comes_without_loading_what_it_does_not_need() -> None:
    script = (
        "import sys\nfrom plait.cli.main import run\nrun(['--help'])\nprint(*sys.modules, file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    loaded = set(done.stderr.split())
    assert "plait.cli.commands" in loaded
    assert not {"asyncio", "msgspec", "grpc", "sqlite3", "structlog", "plait.intent"} & loaded


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.ci
def test_an_interrupted_command_ends_in_one_line(plait, number: signal.Signals) -> None:
    plait.ok("host", "create", "h1")
    waiting = plait_process("status", "--wait", "60", is_in_background=number != signal.SIGINT)
    # It is at work once it has the store open: then the store's shared memory is among its own.
    while "plait.db-shm" not in Path(f"/proc/{waiting.pid}/maps").read_text():
        assert waiting.poll() is None
    waiting.send_signal(number)
    out, err = waiting.communicate(timeout=30)
    assert (waiting.returncode, out, err.strip()) == (130, "", "plait: interrupted")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_bulk_creation_takes_everything_back(plait, number: signal.Signals) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/14")
    making = plait_process("port", "create", "p", "--network", "web", "--count", "60000")
    while not any(key.startswith(keys.PORTS) for key in plait.stored()):
        assert making.poll() is None
    making.send_signal(number)
    out, err = making.communicate(timeout=60)
    assert (making.returncode, out, err.strip()) == (130, "", "plait: interrupted")
    assert not any(key.startswith(keys.PORTS) for key in plait.stored())
    assert plait.audit() == []


def test_colours_do_not_count_as_width() -> None:
    lines = table([{"state": "up", "id": "1"}, {"state": "error", "id": "2"}], ("state", "id"))
    assert "\033" in lines[1]
    assert [click.unstyle(line) for line in lines] == ["STATE  ID", "up     1", "error  2"]


def test_a_table_wider_than_its_terminal_loses_the_ends_of_its_widest_column() -> None:
    rows = [{"name": "a", "flow": "x" * 90}, {"name": "b" * 12, "flow": "y" * 26}]
    assert table(rows, ("name", "flow"), width=40) == [
        "NAME          FLOW",
        f"a             {'x' * 23}...",
        f"{'b' * 12}  {'y' * 26}",
    ]
    assert table(rows, ("name", "flow"))[1].endswith("x" * 90)


@pytest.mark.ci
def test_a_reader_that_leaves_is_no_error(plait) -> None:
    plait.ok("network", "create", "web")
    plait.ok("port", "create", "p", "--network", "web", "--count", "2000")
    listing = plait_process("port", "list", "-o", "json")
    assert listing.stdout is not None
    assert listing.stderr is not None
    listing.stdout.readline()
    listing.stdout.close()
    assert listing.stderr.read() == ""
    listing.wait(timeout=30)
