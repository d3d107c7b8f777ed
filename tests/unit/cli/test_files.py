"""`plait apply`, `diff`, `export` and `schema`."""

import io
import json
import re
import shlex
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import jsonschema
import pytest
import yaml
from tests.unit.cli.conftest import Cli

from plait.fields.table import fields_of
from plait.manifest.kinds.project import KINDS
from plait.model.services import Backend, Service
from plait.store.api import Put
from plait.store.kinds import object_at

ROOT = Path(__file__).parents[3]
WEB = "networks:\n  web:\n    title: Süd\n    mtu: 1400\n"
BESIDE = """
host create h1
router create theirs -p blue --vni 99
host-uplink enable
"""
EVERYTHING = """
network create web --transport geneve --mtu 1400 --title "no: #1"
network set web --import-target 65000:10 --export-target 65000:20
network create vault --internal --reach ask
network set vault --disabled
network create seen
subnet create 10.88.0.0/24 --network seen --name seen
router create up
router interface add up seen
router set-gateway up host
host-uplink set seen --routed --metadata
network create out --physical office --vlan 7 --subnet 192.0.2.0/24
network create racks --segment a/1 --segment b/2 --vrf campus
subnet create 10.7.0.0/24 --network racks --physical a --no-gateway --no-dhcp
subnet create fd00::/64 --network web --ipv6-mode slaac --option 59=text:boot
subnet create 10.0.0.0/24 --network web --name v4 --title Süd --pool 10.0.0.10-10.0.0.99 --lease 600
subnet set v4 --dns 10.0.0.4 --ntp 10.0.0.5 --resolver 10.0.0.6 --domain a.example --search b.example
subnet set v4 --route 10.9.0.0/16=10.0.0.7
router create edge --title Edge
router create core
router set core --import-target 1:1 --export-target 1:2 --disabled --multicast
router interface add edge v4
router interface add core v4 --address 10.0.0.2
router create far
router peer add edge far
router peer add far edge
router peer add edge blue/theirs
router route add edge 172.16.0.0/16 --via far
router route add edge 172.17.0.0/16 --next-hop 10.0.0.8 --next-hop 10.0.0.9
router set-gateway edge out --via-host h1
router set-gateway far out --no-snat --v6 nat66
addresses create office 198.51.100.0/24 ::/0 --title Office
group create web --title Web --log all
group create plain --isolated --stateless --ingress allow
rule add web --protocol icmp --icmp-type ping --addresses office
rule add web --protocol icmp --icmp-type 3 --icmp-code 4 --cidr 10.0.0.0/8 --egress --deny --priority 7 --log
rule add web --protocol vrrp --group plain
rule add web --protocol vrrp --group plain
rule add web --name ssh --protocol tcp --port 22-23
port create a --network web --host h1 --device eth1 --group web --address-pair 10.0.0.200 --title A
port set a --multicast 239.1.1.1 --hostname box --alias www --option 66=text:boot
port create b --network web --parent a --vlan 5 --no-port-security --disabled
port create bare --network web --no-address
port create metal --network out --bare-metal
port create switch --network web --no-port-security --unknown-addresses
subnet create 10.8.0.0/24 --network vault --gateway-port
metadata set a --user-data {folder}/data --ssh-key {folder}/key --instance i-1 --tenant t-1
group create named --container shop/web --restrict-dns --lookup _db._tcp.example.com --egress deny
group create resolving --egress deny --no-restrict-dns
rule add named --egress --domain *.example.com --protocol tcp --port 443
connect a plain
disconnect web bare
group set plain --egress deny
service create shop --network web --subnet v4 --port 80:8080=http --affinity client --alias store
service set shop --health http:/up --health-port 81 --interval 5 --timeout 2 --rise 2 --fall 3
backend add shop a --weight 2
service create nearest --network web --subnet v4 --port 80 --prefer-local
service create near --network web --subnet v4 --port 80 --port 53/udp --local
backend add near 192.0.2.7,2001:db8::7 192.0.2.8 192.0.2.8@second --serve 80:9000
backend drain shop a
http create shop.example.com --service shop --port 80 --redirect www.example.com --sticky
http create shop.example.com/api --service shop --strip --backend grpc --allow 192.0.2.0/24
http set shop.example.com/api --user ana:$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW
port create fw-in --network web
port create fw-out --network web
function create fw --member fw-in:fw-out --mode router --on-failure bypass --probe 500ms
function create app --controller tcp:192.0.2.7
chain create inspect --from web --to plain --port 443 --port 53-54/udp --through fw --through app --position 7
floating create --network out --name door --port a --inside 10.0.0.200
floating create --network out --name shared
publish a 2222:22 --network out --host h1 --name ssh
publish --service shop 80 --address shared
network create rented --subnet 10.77.0.0/24
router create exit
router interface add exit --network rented
router set-gateway exit host
port create served --network rented
publish served 5432 --listen 127.0.0.1
network create untunnelled --transport direct
qos set port a --ingress 10mbit/1mbit --dscp ef
qos set network web --egress 1gbit
qos set floating door --egress 5mbit
qos set router edge --ingress 20mbit
mirror create tap --port a --direction egress --to bare
mirror create far --network web --collector erspan://[2001:db8::9]/7 --disabled
"""

OF_OCTAVIA = {"backend": {"health"}, "service": {"sticky_ports"}, "floating address": {"kept_for"}}
"""The fields that only Octavia's driver sets."""


def write(path: Path, text: str, encoding: str = "utf-8") -> str:
    path.write_text(text, encoding)
    return str(path)


def records(plait: Cli) -> dict[type, list[dict]]:
    """Return the entities in the store, with names in place of ids."""
    texts = [(kind, item.value.decode()) for key, item in plait.stored().items() if (kind := object_at(key))]
    things = [json.loads(text) for _, text in texts]
    names = {
        each["id"]: each["name"]
        for each in things
        if each.get("id", "") != each.get("name", "") and "id" in each
    }
    found = defaultdict(list)
    for kind, text in texts:
        named = re.sub(r"\b([0-9a-f]{8}){1,2}\b", lambda id: names.get(id[0], ""), text)
        thing = json.loads(re.sub("file-[0-9a-f]{12}", "", named))
        thing.get("groups", []).sort()
        thing.pop("sources", None)  # The rules of the copy are from a file.
        if thing.get("lease_s") == 86400:  # msgspec writes a default that was computed
            del thing["lease_s"]
        found[kind].append(thing | ({"mac": "chosen"} if kind.kind == "service" else {}))
    return {kind: sorted(each, key=str) for kind, each in found.items()}


@pytest.mark.ci
def test_an_export_reproduces_every_field_that_commands_can_set(
    plait: Cli, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write(tmp_path / "data", "\x1b[2J")
    write(tmp_path / "key", "ssh-ed25519 AAAA me")
    copy = Cli(tmp_path / "copy.db", capsys)
    for cli, lines in ((plait, BESIDE + EVERYTHING.format(folder=tmp_path)), (copy, BESIDE)):
        for line in filter(None, lines.splitlines()):
            assert cli(*shlex.split(line), "--store", cli.url).code == 0, line
    file = write(tmp_path / "net.yaml", plait.ok("export").out)
    assert plait.ok("diff", "--prune", "-f", file).out == ""
    copy.ok("apply", "-f", file, "--store", copy.url)
    assert records(copy) == records(plait)
    unset = {
        field
        for kind, things in records(plait).items()
        for field in kind.__struct_fields__
        if kind.kind != "host" and not any(field in each for each in things)
        if field not in OF_OCTAVIA.get(kind.kind, ())
    }
    of_plait = {"extra", "project", "sequence", "namespace", "barrier", "awaited", "host_number", "is_shared"}
    of_engines = {"other_names", "is_bound", "declared", "ipam", "workload", "labelled", "is_auxiliary"}
    of_engines |= {"is_declared", "containers", "other_ports"}  # Of HTTP routes; groups' are set above.
    of_engines |= {"pod", "of_device", "tap_owner", "foreign_networks", "has_foreign_egress", "is_secondary"}
    of_engines.add("lacks_host_uplink")
    of_engines |= {"classifiers", "is_one_way"}  # Of Neutron's port chains.
    of_engines |= {"orchestration", "routed_from"}  # Of Kubernetes' Services.
    of_engines |= {"tenant", "former_servers"}  # Of Neutron's ports and subnets.
    of_plait |= {"sources"}
    of_plait.add("is_ingress_interim")
    of_engines |= {"migration"}  # Of a machine that its hypervisor is moving.
    of_engines |= {
        "is_retired",
        "is_kept",
        "is_unfinished",
        "of_engine",
    }  # Of a label's service, or an engine's network.
    of_engines |= {"has_all_ports", "shared_names"}  # Of a swarm's service.
    of_engines |= {"held", "workloads", "former_names"}  # Of stopped and renamed containers.
    of_engines |= {"added", "selector", "disables", "qos"}  # Of containers' restrictions, which no file has.
    assert unset <= of_plait | of_engines, "a new field needs its place in files"


def test_commands_and_files_keep_the_fields_that_only_octavia_sets(plait: Cli, tmp_path: Path) -> None:
    balancer = "0b5c1c0e-0000-4000-8000-000000000001"
    plait.ok("apply", "-f", web := write(tmp_path / "web.yaml", "networks: {web: {subnets: [10.0.0.0/24]}}"))
    plait.ok("service", "create", balancer, "--network", "web", "--port", "80")
    plait.ok("backend", "add", balancer, "10.0.0.9@m1")
    own = {
        Service: {"sticky_ports": [["tcp", 80]]},
        Backend: {"health": {"check": "http", "statuses": [204]}},
    }
    for key, item in plait.stored().items():
        if fields := own.get(object_at(key)):
            plait.put(Put(key, json.dumps(json.loads(item.value) | fields).encode()))
    before = plait.stored()
    file = write(tmp_path / "all.yaml", plait.ok("export").out)
    for each in (web, file):
        plait.ok("apply", "--prune", "-f", each)
    assert plait.stored() == before
    plait.ok("service", "set", balancer, "--alias", "shop")
    plait.ok("backend", "set", balancer, "10.0.0.9@m1", "--weight", "2")
    plait.ok("backend", "drain", balancer, "10.0.0.9@m1")
    plait.ok("apply", "-f", file)
    for kind, fields in own.items():
        (record,) = records(plait)[kind]
        assert fields.items() <= record.items()


@pytest.mark.parametrize("backend", ["10.0.0.9@", "10.0.0.9@a/b", "10.0.0.9@a@b"])
def test_a_backend_with_a_bad_name_is_refused(plait: Cli, refused: Callable[..., None], backend: str) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("service", "create", "shop", "--network", "web", "--port", "80")
    refused("backend", "add", "shop", backend, says="is not a name")


def test_a_service_in_a_subnet_of_slaac_is_exported_without_that_address(plait: Cli, tmp_path: Path) -> None:
    text = "networks: {web: {subnets: [{prefix: fd00::/64, ipv6-mode: slaac}, 10.0.0.0/24]}}\n"
    plait.ok("apply", "-f", write(tmp_path / "net.yaml", text + "services: {shop: {network: web, port: 80}}"))
    file = write(tmp_path / "export.json", plait.ok("export", "-o", "json").out)
    plait.ok("diff", "--prune", "-f", file)
    plait.ok("apply", "-f", file, "--store", f"sqlite://{tmp_path}/copy.db")


def test_diff_and_a_dry_run_show_the_change_that_apply_makes(plait: Cli, tmp_path: Path) -> None:
    plait.ok("network", "create", "web", "--title", "Süd", "--mtu", "1300")
    file, before = write(tmp_path / "net.yaml", WEB), plait.stored()
    shown = plait("diff", "-f", file)
    assert (shown.code, shown.out) == (3, "update: network web\n    mtu: 1300 -> 1400\n")
    assert plait("diff", "-f", file, "-o", "json").json["changes"][0]["after"] == {"mtu": 1400}
    assert plait.ok("apply", "-f", file, "--dry-run").out.startswith("network web updated (dry run)\n")
    assert plait.stored() == before
    assert plait.ok("apply", "-f", file).out == "network web updated\n1 updated, 0 unchanged\n"
    assert plait.ok("apply", "-f", file).out == "1 unchanged\n"


def test_apply_and_diff_name_the_rule_of_a_command_that_stays_in_force(plait: Cli, tmp_path: Path) -> None:
    plait.ok("network", "create", "other")
    plait.ok("group", "create", "web")
    plait.ok("rule", "add", "web", "--port", "80/tcp")
    file = write(tmp_path / "net.yaml", "groups:\n web:\n  rules: [{protocol: tcp, port: 443}]")
    applied = plait.ok("apply", "-f", file)
    old = "rule (ingress allow tcp port=80) of web"
    for shown in (applied, plait.ok("diff", "-f", file)):
        assert f"{old} kept: the files do not list it; --prune deletes it" in shown.out
    assert plait("diff", "-f", file, "--prune-lists").code == 3
    other = "network other kept: the files do not have it; --prune deletes it"
    assert plait.ok("apply", "-f", file, "--prune-lists").out.splitlines() == [
        f"{old} deleted",
        "    closes: no longer allows tcp 80 from everybody",
        other,
        "1 deleted, 1 kept, 2 unchanged",
    ]
    assert plait.ok("diff", "-f", file).out == f"{other}\n"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_standard_input_is_read_in_each_encoding_of_yaml(
    plait: Cli, encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(WEB.replace("\n", "\r\n").encode(encoding))))
    plait.ok("apply", "-f", "-", "-p", "blue")
    assert plait.ok("export", "-p", "blue", "-o", "json").json["networks"]["web"]["title"] == "Süd"
    assert plait.ok("export").out == "{}\n"


def test_the_files_of_a_folder_refer_to_each_other(plait: Cli, tmp_path: Path) -> None:
    write(tmp_path / "a.json", '{"ports": {"a": {"network": "web"}}}')
    write(tmp_path / "b.YML", WEB)
    for other in (".#b.yml", "compose.yaml", "plait.schema.json", "notes.txt"):
        write(tmp_path / other, "something else")
    assert plait.ok("apply", "-f", str(tmp_path), "-o", "name").out == "network web\nport a\n"


def test_files_that_cannot_be_read_are_refused(refused: Callable[..., None], tmp_path: Path) -> None:
    refused("apply", "-f", str(tmp_path), code=2, says="has no file that ends in .yaml")
    refused("apply", "-f", str(tmp_path / "none.yaml"), code=2, says="No such file")
    refused("apply", "-f", "/dev/zero", code=2, says="more than 16 MiB")
    refused("apply", "-f", write(tmp_path / "a.yaml", WEB, "cp1252"), says="a.yaml:3: the text is not UTF-8")
    refused("apply", "--prune", "-f", write(tmp_path / "a.yaml", ""), says="a.yaml:1: the file is empty")
    refused("export", "-p", "bleu", says="there is nothing in project 'bleu'")


def test_no_output_has_an_escape_sequence(plait: Cli, tmp_path: Path) -> None:
    port = r'ports: {a: {network: web, device: "\e[2J\x9b\u202e", metadata: {user-data: "\e[2J"}}}'
    file = write(tmp_path / "net.yaml", WEB + port)
    for command in (("diff", "-f", file), ("apply", "-f", file), ("export", "-o", "json"), ("export",)):
        text = plait(*command).out
        assert "web" in text
        assert text.replace("\n", "").isprintable()
    plait.ok("diff", "--prune", "-f", write(tmp_path / "export.yaml", text))


@pytest.mark.ci
def test_the_manual_has_every_field_and_its_example_fits_the_schema(plait: Cli, tmp_path: Path) -> None:
    page, schema = (ROOT / "docs/reference/manifests.md").read_text(), plait.ok("schema").json
    for kind in KINDS:
        row = next(line for line in page.splitlines() if re.match(rf"\| (\w+: )?`{kind.section}` ", line))
        assert set(fields_of(kind)) <= set(re.findall(r"`([\w-]+)`", row))
    example = page.split("```yaml\n")[1].partition("```")[0]
    for text in (example, (ROOT / "examples" / "compose" / "net.yaml").read_text()):
        jsonschema.validate(yaml.safe_load(text), schema)
        plait.ok("apply", "--dry-run", "-f", write(tmp_path / "net.yaml", text))
    for slip in (example.replace("protocol", "protocl"), example.replace("deny", "drop")):
        assert not jsonschema.Draft7Validator(schema).is_valid(yaml.safe_load(slip))
