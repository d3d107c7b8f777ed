"""Devices in files, commands and the API's rights, without a host that serves them."""

import random
import shutil
import subprocess
from base64 import b64encode
from contextlib import suppress

import pytest
from msgspec.structs import replace

from plait.api.access.audit import Edit
from plait.features.devices.fields import expiry
from plait.features.devices.model import Device, split_endpoint, with_port
from plait.features.devices.operations import API, _text
from plait.model.checks import Invalid
from plait.model.cluster.pool import Controller
from plait.model.codec import encode
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.networks.addresses import HOST_MACS
from plait.operations.results import Remark
from plait.store import keys
from plait.store.api import Put

ONE, TWO = (b64encode(bytes([each]) * 32).decode() for each in (1, 2))
FILE = """
networks:
  web: {subnets: [10.0.0.0/24]}
groups:
  admins: {}
devices:
  ana: {network: web, groups: [admins], hosts: [h1], public-key: "%s", expires: 2100-01-31}
"""


@pytest.fixture
def ana(plait, tmp_path):
    plait.ok("host", "create", "h1")
    (file := tmp_path / "ana.yaml").write_text(FILE % ONE)
    assert plait("apply", "-f", str(file)).code == 0
    return file


WITHOUT_GROUP = FILE.replace("groups: [admins], ", "") + "ports:\n  vm: {network: web}\n"


def accepts(plait, device: str = "ana") -> bool:
    return f"into {device}: allowed" in plait("why", "vm", device, "--port", "9003").out


def is_reported(plait) -> bool:
    return "every endpoint of its networks can connect" in plait("problem", "list", "-o", "json").out


def test_a_new_device_accepts_no_connection_until_a_rule_allows_it(plait, tmp_path):
    plait.ok("host", "create", "h1")
    applies_at_once(plait, file := tmp_path / "ana.yaml", WITHOUT_GROUP % ONE)
    assert (accepts(plait), is_reported(plait)) == (False, False)
    assert "out of ana: allowed" in plait("why", "ana", "vm", "--port", "22").out
    applies_at_once(plait, file, WITHOUT_GROUP % ONE, "--prune", "--yes")
    applies_at_once(plait, file, plait.ok("export").out, "--prune", "--yes")
    assert not accepts(plait)
    plait.ok("rule", "add", "plait-devices", "--port", "9003/tcp")
    assert accepts(plait)


def test_a_device_stays_closed_without_its_groups_and_in_a_further_network(plait, ana):
    plait.ok("network", "create", "far", "--subnet", "10.1.0.0/24")
    plait.ok("port", "create", "vm", "--network", "far")
    assert plait("device", "set", "ana", "--no-groups", "--other-network", "far").code == 0
    assert "plait-devices" in plait("why", "vm", "ana-far", "--port", "9003").out
    assert not accepts(plait, "ana-far")


@pytest.mark.parametrize("change", ["--no-groups", "--expires=30d"])
def test_a_device_of_an_earlier_version_stays_open_and_is_reported_until_it_changes(plait, ana, change):
    applies_at_once(plait, ana, WITHOUT_GROUP % ONE)
    plait("port", "set", "ana", "--no-groups")
    applies_at_once(plait, ana, WITHOUT_GROUP % ONE)
    for abilities in ((), (SAFE_DEFAULTS,)):
        plait.put(Put(keys.host("h1"), encode(LiveHost(name="h1", vtep="192.0.2.1", abilities=abilities))))
        assert (accepts(plait), is_reported(plait)) == (True, bool(abilities))
    plait.ok("device", "set", "ana", change)
    assert (accepts(plait), is_reported(plait)) == (False, False)


def test_an_export_has_the_device_and_not_its_port(plait, ana):
    ana.write_text(exported := plait("export").out)
    assert ONE in exported
    assert "ports:" not in exported
    assert plait("diff", "-f", str(ana)).code == 0
    row = plait.ok("device", "show", "ana", "-o", "json").json
    assert (row["groups"], row["expires"]) == (["admins"], "2100-01-31T00:00:00Z")


def test_a_file_warns_once_of_the_new_objects_that_a_command_refuses(plait, ana):
    mirror = "mirrors: {watch: {collector: 'erspan://192.0.2.9/7'}}"
    ana.write_text((FILE % TWO).replace("ana", "bob").replace("2100", "2020") + mirror)
    first, second = (plait("apply", "-f", str(ana), "--strict") for _ in range(2))
    for warning in ("expiry '2020-01-31T00:00:00Z' has passed", "the mirror has no source"):
        assert (first.code, warning in first.out, warning in second.out) == (0, True, False)


def test_devices_of_projects_with_one_subnet_get_distinct_addresses_and_keys(plait, ana):
    assert "another device has this public key" in plait("apply", "-f", str(ana), "-p", "other").err
    ana.write_text(FILE % TWO)
    assert plait("apply", "-f", str(ana), "-p", "other").code == 0
    one, other = plait.ok("device", "list", "-A", "-o", "json").json
    assert one["addresses"] != other["addresses"]
    assert plait.audit() == []


def test_a_device_moves_with_its_hosts_and_is_deleted_with_its_port(plait, ana):
    plait.ok("host", "create", "h2")
    assert plait("device", "set", "ana", "--host", "h2", "--name", "bob").code == 0
    assert plait.ok("port", "show", "bob", "-o", "json").json["host"] == "h2"
    plait.ok("port", "delete", "bob")
    assert plait.ok("device", "list", "-o", "json").json == []
    assert plait.audit() == []


@pytest.mark.parametrize(
    ("text", "devices"),
    [("networks: {other: {}}", []), ((FILE % ONE).replace("admins", "staff"), ["ana"])],
    ids=["deleted", "regrouped"],
)
def test_one_apply_prunes_what_only_a_device_has_used(plait, ana, text, devices):
    ana.write_text(text)
    done = plait("apply", "-f", str(ana), "--prune", "--yes")
    assert done.code == 0, done.err
    assert "port ana" not in done.out + done.err
    assert "admins" not in plait.ok("group", "list", "-q").out
    assert ("web" in plait.ok("network", "list", "-q").out) == bool(devices)
    assert plait.ok("port", "list", "-q").out.split() == devices
    assert plait("diff", "-f", str(ana), "--prune").code == 0
    assert plait.audit() == []


USERS = """
ports:
  db: {network: web}
connections:
- connect: [ana, db]
services:
  demo: {network: web, ports: [80], backends: [ana]}
mirrors:
  copy: {ports: [ana], to: db}
"""


def applies_at_once(plait, file, text, *options):
    file.write_text(text)
    done = plait("apply", "-f", str(file), *options)
    assert done.code == 0, done.err
    again = plait("diff", "-f", str(file), *options[:1])
    assert again.code == 0, again.out + again.err
    assert plait.audit() == []


def test_one_apply_adds_a_device_and_all_that_refers_to_its_port(plait, tmp_path):
    plait.ok("host", "create", "h1")
    (file := tmp_path / "ana.yaml").write_text(FILE % ONE + USERS)
    assert plait("validate", "-f", str(file)).code == 0
    applies_at_once(plait, file, FILE % ONE + USERS)
    exported = plait.ok("export").out
    applies_at_once(plait, file, "networks: {other: {}}", "--prune", "--yes")
    assert plait.ok("port", "list", "-q").out == ""
    applies_at_once(plait, file, exported)
    file.write_text(FILE % ONE + USERS)
    assert plait("diff", "-f", str(file)).code == 0


def test_the_users_of_a_port_follow_a_device_that_is_replaced(plait, ana):
    both = (FILE % ONE).replace("networks:", "networks:\n  far: {subnets: [10.1.0.0/24]}")
    users = USERS.replace("services:\n  demo: {network: web, ports: [80], backends: [ana]}\n", "")
    applies_at_once(plait, ana, both + users)
    applies_at_once(plait, ana, both.replace("network: web", "network: far") + users, "--prune", "--yes")


def test_pruning_keeps_a_device_whose_port_a_file_refers_to(plait, ana):
    applies_at_once(plait, ana, FILE % ONE + USERS)
    applies_at_once(plait, ana, FILE.partition("devices:")[0] + USERS, "--prune", "--yes")
    assert plait.ok("device", "list", "-q").out.split() == ["ana"]


@pytest.mark.parametrize(
    ("content", "says"),
    [(b"\xff", "line 1 is not UTF-8"), (f"PrivateKey = {TWO}".encode(), "not that of device 'ana'")],
)
def test_a_key_from_another_file_is_refused_and_not_quoted(plait, ana, content, says):
    ana.write_bytes(content)
    done = plait("device", "config", "ana", "--key-from", str(ana))
    assert done.code
    assert says in done.err
    assert TWO not in done.err


@pytest.mark.parametrize("hosts", ["hosts: [h1], ", ""])
def test_a_file_with_a_device_is_valid_without_a_cluster(plait, tmp_path, hosts):
    (file := tmp_path / "ana.yaml").write_text((FILE % ONE).replace("hosts: [h1], ", hosts))
    done = plait("validate", "-f", str(file))
    assert done.code == 0, done.err


def test_a_host_under_a_controller_is_refused(plait, ana, refused, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    authority = plait.ok("controller", "init", "--authority", "pool", "-o", "json").json["fingerprint"]
    plait.put(
        Put(keys.controller("c1"), encode(Controller(name="c1", address="192.0.2.1", authority=authority)))
    )
    assert plait("host", "add", "h4", "--underlay-address", "192.0.2.4", "--authority", "pool").code == 0
    refused("device", "set", "ana", "--host", "h4", says="driven by a controller")
    refused("device", "add", "bob", "--network", "web", "--host", "h4", says="driven by a controller")


def test_why_does_not_blame_restricted_dns_for_a_device(plait, ana):
    plait.ok("group", "set", "admins", "--restrict-dns")
    plait.ok("port", "create", "vm", "--network", "web", "--group", "admins")
    assert "restricts DNS" in plait("why", "vm", "www.example.org:443").out
    answer = plait("why", "ana", "www.example.org:443").out
    assert "nothing outside of Plait" in answer
    assert "--domain" not in answer


def test_why_names_the_expiry(plait, ana):
    plait.ok("port", "create", "db", "--network", "web")
    plait.ok("device", "set", "ana", "--expires", "0s")
    assert "device 'ana' has expired" in plait("why", "ana", "db").out


@pytest.mark.parametrize(
    ("option", "value"), [("--expires", "2030"), ("--endpoint", "a\nPostUp = b"), ("--public-key", "abc")]
)
def test_a_bad_value_is_refused(ana, refused, option, value):
    refused("device", "set", "ana", option, value, says=option[2:7].replace("expir", "expiry"))


def test_a_member_may_only_restrict_a_device():
    old = Device(
        id="0a", name="a", network="n", port="p", public_key=ONE, addresses=(), hosts=("h1",), expires_at=9
    )
    wider = [{"expires_at": None}, {"expires_at": 10}, {"public_key": TWO}, {"hosts": ("h2",)}]
    refused = [Edit(None, old), *(Edit(old, replace(old, **each)) for each in wider)]
    assert all(list(API.privileges(each)) for each in refused)
    assert not [*API.privileges(Edit(old, None)), *API.privileges(Edit(old, replace(old, expires_at=8)))]


def test_parsers_raise_only_invalid_and_endpoints_stay_one_word():
    chance = random.Random(1)
    for _ in range(5000):
        text = "".join(
            chance.choices([*"[]:.-1dh \n%²", "::1", "2030-01-31", "9" * 30], k=chance.randint(0, 5))
        )
        with suppress(Invalid):
            expiry(text, 0)
        with suppress(Invalid):
            split_endpoint(text)
            assert len(with_port(text, 1).split()) == 1


@pytest.mark.skipif(not shutil.which("zbarimg"), reason="zbarimg is not installed")
def test_a_scanner_reads_the_file_from_the_qr_code(tmp_path):
    config = f"[Interface]\nPrivateKey = {ONE}\n\n[Peer]\nPublicKey = {TWO}\n"
    lines = [
        each.line
        for each in _text({"config": config, "standby_configs": {}, "warnings": []}, has_qr=True)
        if isinstance(each, Remark)
    ]
    rows = [
        bytes(255 * (each in lit) for each in line for _ in range(4)) * 4
        for line in lines
        for lit in ("█▀", "█▄")
    ]
    image = tmp_path / "code.pgm"
    image.write_bytes(b"P5 %d %d 255\n" % (4 * len(lines[0]), 4 * len(rows)) + b"".join(rows))
    assert subprocess.check_output(["zbarimg", "-q", "--raw", "--nodbus", image], text=True) == config + "\n"


@pytest.mark.parametrize(("target", "number"), [("host-h1-web", "22"), ("ssh", "2222")])
def test_why_and_expectations_keep_a_device_from_a_host_that_has_no_rules(plait, ana, target, number):
    plait.ok("port", "create", "host-h1-web", "--network", "web", "--mac", f"{HOST_MACS}:00:01")
    plait.ok("service", "create", "ssh", "--network", "web", "--port", "2222:22")
    plait.ok("backend", "add", "ssh", "host-h1-web")
    assert "'host-h1-web' is a host's own port" in plait("why", "ana", target, "--port", number).out
    ana.write_text(f"expect:\n- {{from: [ana], never: ['{target}:{number}']}}\n")
    done = plait("diff", "-f", str(ana))
    assert done.code == 0, done.out + done.err


def test_why_keeps_a_device_out_of_an_external_network_that_a_router_joins(plait, ana):
    for line in (
        "network create lan --subnet 192.168.0.0/24 --physical lan",
        "port create rack --network lan",
        "router create r",
        "router interface add r --network web",
        "router interface add r --network lan",
    ):
        plait.ok(*line.split())
    assert "nothing outside of Plait" in plait("why", "ana", "rack").out


SEVERAL = FILE.replace("{network: web,", "{network: web, other-networks: [shop, blog],").replace(
    "groups:\n",
    "  blog: {subnets: [10.1.0.0/24], internal: true}\n  shop: {subnets: [10.2.0.0/24]}\ngroups:\n",
)


def test_the_ports_of_a_device_in_several_networks_change_together(plait, ana):
    def ports(*fields):
        return [[row[each] for each in fields] for row in plait.ok("port", "list", "-o", "json").json]

    applies_at_once(plait, ana, SEVERAL % ONE)
    assert ports("name", "groups") == [[name, ["admins"]] for name in ("ana", "ana-blog", "ana-shop")]
    exported = plait("export").out
    assert "ports:" not in exported
    applies_at_once(plait, ana, exported, "--prune", "--yes")
    plait.ok("host", "create", "h2")
    assert plait("device", "set", "ana", "--host=h2", "--name=bob", "--no-groups").code == 0
    assert ports("name", "host", "groups") == [
        [name, "h2", ["plait-devices"]] for name in ("bob", "bob-blog", "bob-shop")
    ]
    assert plait("group", "member", "add", "admins", "bob").code == 0
    assert [sorted(groups) for (groups,) in ports("groups")] == [["admins", "plait-devices"]] * 3
    plait.ok("port", "delete", "bob-shop")
    assert plait.ok("device", "show", "bob", "-o", "json").json["other_networks"] == ["blog"]
    plait.ok("device", "delete", "bob")
    assert (ports(), plait.audit()) == ([], [])


def test_one_apply_takes_a_device_out_of_networks_and_prunes_them(plait, ana):
    applies_at_once(plait, ana, SEVERAL % ONE)
    applies_at_once(plait, ana, FILE % ONE, "--prune", "--yes")
    assert plait.ok("network", "list", "-q").out.split() == ["web"]


@pytest.mark.parametrize(
    ("subnet", "says"),
    [("10.0.0.128/25", "overlap in 10.0.0.128/25"), ("fd00::/64", "no IP version in common")],
)
def test_a_network_that_the_client_could_not_address_is_refused(plait, ana, subnet, says):
    assert plait("network", "create", "other", "--subnet", subnet).code == 0
    assert says in plait("device", "set", "ana", "--other-network", "other").err
    assert plait.ok("port", "list", "-q").out.split() == ["ana"]
