"""Every format that Plait writes: its writer, its reader, and the same file as a later version may write it.

The readers also run with the source of the last release, which has to read all that this version writes.
So this file imports a module that the release lacks only inside a function.
"""

import gzip
import json
import re
import sys
from collections.abc import Callable
from contextlib import closing, redirect_stdout
from dataclasses import dataclass
from importlib import import_module
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

import msgspec
from tests.releases import readings
from tests.releases.inputs import write_files
from tests.releases.replay import LAST_RELEASE

import plait
from plait.agent import state_cache
from plait.agent import state_cache_journal as journal
from plait.agent.api import without_store
from plait.agent.replica.records import ReplicaRecords
from plait.cluster import options
from plait.cluster.admission import tokens
from plait.cluster.files import Files
from plait.cluster.machine import firewall
from plait.cluster.recovery import recovering, recovery_plan, standby
from plait.diagnose.bundle import archive
from plait.docker.adoption.records import Adoption
from plait.features.encryption import membership
from plait.features.https import settings as proxy
from plait.features.suggest import recording
from plait.frontends.engines.containers import Container
from plait.manifest.text import reading as manifest
from plait.model import codec
from plait.model.entities import Host, Port
from plait.net.firewall.openings import Opening
from plait.net.host_uplink import docker_dns
from plait.store import keys
from plait.store.api import Item, Snapshot
from plait.store.kinds import type_at
from plait.store.moving import dump_file

if plait.__version__ == "0.5.0":
    from plait.model.docker import DockerNetwork, MovedProject
    from plait.model.membership import Recovery
    from plait.net.vswitch import saved_flows
else:
    from plait.model.cluster.membership import Recovery
    from plait.model.engines.docker import DockerNetwork, MovedProject
    from plait.net.ovs.vswitch import saved_flows

_MAPS = {"allowed_lookups", "custom", "files", "groups", "hosts", "membership", "missed", "missing"}
_MAPS |= {"exits", "networks", "options", "own_addresses", "records", "silent_s"}
_MAPS |= {"counts", "digests", "former", "replicas", "runs"}
"""The fields whose values have any keys, so that a further key is no unknown field."""


def released(name: str) -> bytes:
    data = (LAST_RELEASE / name).read_bytes()
    return gzip.decompress(data) if name.endswith(".gz") else data


def _extended(value: Any, field: str = "") -> Any:
    if isinstance(value, list):
        return [_extended(each) for each in value]
    if not isinstance(value, dict) or field in ("files", "inspection", "labels"):
        return value
    if field in _MAPS:
        return {name: _extended(each) for name, each in value.items()}
    return {name: _extended(each, name) for name, each in value.items()} | {"later": [1]}


def with_unknown_fields(data: bytes) -> bytes:
    """Return lines of JSON with a further field in each object, at any depth."""
    return b"\n".join(json.dumps(_extended(json.loads(line))).encode() for line in data.splitlines())


def _replacing(old: bytes, new: bytes) -> Callable[[bytes], bytes]:
    def replaced(data: bytes) -> bytes:
        assert old in data, "the file has no number"
        return data.replace(old, new, 1)

    return replaced


_JSON_NUMBER = _replacing(b'"format":1', b'"format":2')


@dataclass(frozen=True)
class Format:
    """`write` gets an empty folder. `read` gets a file that has the `name` in one.

    `renumbered` gives the file a higher number, and `extended` unknown fields. `module` checks the number.
    """

    name: str
    module: str
    write: Callable[[Path], bytes]
    read: Callable[[Path], Any]
    renumbered: Callable[[bytes], bytes] = _JSON_NUMBER
    extended: Callable[[bytes], bytes] = with_unknown_fields
    is_released: bool = True

    def written(self) -> bytes:
        with TemporaryDirectory() as folder:
            return self.write(Path(folder))

    def reading(self, data: bytes) -> Any:
        with TemporaryDirectory() as folder:
            (file := Path(folder, self.name)).parent.mkdir(exist_ok=True)
            file.write_bytes(data)
            return json.loads(msgspec.json.encode(self.read(file), order="deterministic"))


def _numbered(value: msgspec.Struct) -> bytes:
    return import_module("plait.model.formats").encode(value)


def _as_object(data: bytes) -> bytes:
    return b'{"format":2,"entries":%b}' % data


# -- the store and its copies


def _store_records() -> dict[str, bytes]:
    return {key: text.encode() for key, text in json.loads(released("host/store.json.gz")).items()}


def _write_records(folder: Path) -> bytes:
    kinds = ((key, type_at(key), value) for key, value in _store_records().items())
    entities = ((key, codec.decode(kind, value)) for key, kind, value in kinds if kind)
    return b"\n".join(b'["%b",%b]' % (key.encode(), codec.encode(each)) for key, each in entities)


def _read_records(file: Path) -> Any:
    lines = map(json.loads, file.read_bytes().splitlines())
    entities = (codec.decode(type_at(key), json.dumps(fields).encode()) for key, fields in lines)
    return _by_field([msgspec.structs.replace(each, extra=()) for each in entities])


def _by_field(value: Any) -> Any:
    """Name the fields of structs, also of those stored as arrays, to tell a new one from a change."""
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    if isinstance(value, dict):
        return {name: _by_field(field) for name, field in value.items()}
    return list(map(_by_field, value)) if isinstance(value, list | tuple) else value


def _released_copy(folder: Path) -> standby.Copy:
    return standby.read(readings.unpacked(LAST_RELEASE / "cluster/standby.gz", folder))


def _write_copy(folder: Path) -> bytes:
    from plait.cluster.recovery.standby_keeper import dated_copy

    copy = _released_copy(folder)
    items = {key: Item(value, 1) for key, value in {**copy.records, **copy.membership}.items()}
    return standby.encode(dated_copy(Snapshot(copy.origin.revision, items), copy.origin, None)[0])


def _read_bundle(file: Path) -> Any:
    archive.write(bundle := file.with_suffix(".zip"), {archive.HEADER: file.read_bytes()})
    return archive.read_header(bundle)


def _write_export(folder: Path) -> bytes:
    store = readings.unpacked(LAST_RELEASE / "store.db.gz", folder)
    with redirect_stdout(StringIO()) as printed:
        assert import_module("plait.cli.main").run(["export", f"--store=sqlite://{store}"]) == 0
    return printed.getvalue().encode()


def _read_export(file: Path) -> Any:
    entries = manifest.read([(file.name, file.read_text())], "default")
    return [each.object.key for each in entries if isinstance(each, manifest.Statement)]


def _write_order(folder: Path) -> bytes:
    return _numbered(import_module("tests.unit.controller.test_host_uplink").order(80))


def _read_order(file: Path) -> Any:
    order = import_module("plait.controller.docker.host_uplink").read_order(file)
    return msgspec.to_builtins(order, str_keys=True)


# -- journals


def _journal(entries: Any) -> bytes:
    return journal.HEADER + journal.encode(list(entries))


def _write_view(folder: Path) -> bytes:
    records, _ = journal.replay(released("host/view.gz"))
    known = state_cache.known_to_disk(state_cache.known_from_disk(records))
    return _journal((*state_cache.to_disk(state_cache.from_disk(records)), *known))


def _read_view(file: Path) -> Any:
    with closing(journal.DiskView(file)) as disk:
        records = disk.load()
    changes = {f"{each.type.__name__} {each.id}": each.value for each in state_cache.from_disk(records)}
    plain = {
        key: msgspec.structs.replace(each, extra=()) if hasattr(each, "extra") else each
        for key, each in changes.items()
    }
    return plain, state_cache.known_from_disk(records)


def _write_replica(folder: Path) -> bytes:
    """Write the notes and the ports of the release's replica again."""
    with closing(journal.DiskView(readings.unpacked(LAST_RELEASE / "host/replica.gz", folder))) as disk:
        records = ReplicaRecords("h1", disk)
        kinds = {"container": Container, "moved project": MovedProject, "adopted network": Adoption}
        for topic, kind in kinds.items():
            for name, note in records.notes(topic, kind).items():
                records.note(topic, name, note)
        for docker in records.find_all(DockerNetwork, keys.docker.prefix("h1")):
            records.note("removed network", docker.id, docker)
        ports = records.find_all(Port, keys.bound.prefix("h1"))
        titled = (msgspec.structs.replace(each, title="changed") for each in ports)
        records.change({keys.bound("h1", each.id): each for each in titled})
    return disk.path.read_bytes()


def _extended_journal(data: bytes) -> bytes:
    def extended(key: str, value: bytes) -> bytes:
        if key.startswith("pending "):
            fields = json.loads(value)
            value = json.dumps(
                fields | ({"fields": [*fields["fields"], "later"]} if "fields" in fields else {})
            )
            return with_unknown_fields(value.encode())
        return with_unknown_fields(value) if value.startswith(b"{") else value

    records, _ = journal.replay(data)
    return _journal((*((key, extended(key, value)) for key, value in records.items()), ("later/1", b"{}")))


# -- a host's other files


def _write_mesh(folder: Path) -> bytes:
    membership.remember(file := folder / "a", membership.remembered(_unpacked("mesh", folder)))
    return file.read_bytes()


def _unpacked(name: str, folder: Path) -> Path:
    return readings.unpacked(LAST_RELEASE / f"host/{name}.gz", folder)


def _write_outage(folder: Path) -> bytes:
    notes = without_store.read_notes(_unpacked("outage", folder))
    notes.hosts, notes.members = {"h2": Host(name="h2")}, recovery_plan.members(_released_copy(folder))
    return _numbered(notes)


def _write_firewall(folder: Path) -> bytes:
    firewall.Firewall(folder, print)._write_record([(Opening(protocol="udp", port=7952), ("ufw", "delete"))])
    return (folder / "firewall").read_bytes()


def _write_managers(folder: Path) -> bytes:
    options.note_managers(Files(folder), [["192.0.2.1:7954", "[2001:db8::1]:7954"]])
    return (folder / "pki/managers").read_bytes()


def _write_recovery(folder: Path) -> bytes:
    Files(folder).note_recovery(Recovery(term=2, lost=("h1",)))
    return (folder / "pki/recovery").read_bytes()


def _write_recovery_plan(folder: Path) -> bytes:
    names = {"host": "h2", "address": "192.0.2.2", "identity": "new", "authorities": (), "dead": ("h1",)}
    copy = _released_copy(folder)
    return _numbered(recovery_plan.Plan(copy=copy, recovery=Recovery(), key=b"k", has_new_ca=True, **names))


def _load_options(folder: Path, text: str) -> Any:
    (file := folder / "plait.toml").write_text(text)
    load = import_module("plait.agent.options.last_valid").load_or_last_valid
    return load({}, file=file, environment={"STATE_DIRECTORY": str(folder)}).config.host


def _write_options(folder: Path) -> bytes:
    _load_options(folder, 'host = "kept"')
    return (folder / "last-valid-options").read_bytes().replace(bytes(folder), b"FOLDER")


def _read_options(file: Path) -> Any:
    file.write_bytes(file.read_bytes().replace(b"FOLDER", bytes(file.parent)))
    return _load_options(file.parent, "wrong")


def _write_restarts(folder: Path) -> bytes:
    restarts = import_module("plait.agent.restarts").Restarts(SimpleNamespace(socket=folder / "agent.sock"))
    with restarts.recording():
        return (folder / "agent.restarts").read_bytes()


def _read_restarts(file: Path) -> Any:
    config = SimpleNamespace(socket=file.with_suffix(".sock"))
    return import_module("plait.agent.restarts").last_error(config)


def _write_deployment(folder: Path) -> bytes:
    from plait.docker.deploy.notes import Former, Notes, Run

    runs, former = {"a": Run("now", {"/a": "1"})}, {"api": [Former({"Id": "a"}, b"tar")]}
    Notes({"api": 1}, runs, former, {"api": 2}).write(file := folder / "a")
    return file.read_bytes()


def _write_flows(folder: Path) -> bytes:
    entries = saved_flows.Entries(flows={b"key": saved_flows.SavedFlow(b"drop", 1, "port")})
    saved_flows.Journal(
        folder / "flows", saved_flows.Header(saved_flows.FORMAT, "unix:/br-int.mgmt", "/"), entries
    ).close()
    return (folder / "flows").read_bytes()


def _read_flows(file: Path) -> Any:
    return repr(saved_flows.read(file))


def _flows_with_unknown_fields(data: bytes) -> bytes:
    frames, rest = b"", data[8:]
    while rest:
        end = 4 + int.from_bytes(rest[:4])
        frame, rest = msgspec.msgpack.encode(msgspec.msgpack.decode(rest[4:end]) | {"later": 1}), rest[end:]
        frames += len(frame).to_bytes(4) + frame
    return (8 + len(frames)).to_bytes(8) + frames


# -- the user's files


def _write_override(folder: Path) -> bytes:
    write_files({"compose.yaml": "services: {}"}, folder)
    found = readings.folder_at(folder)
    texts = found.state().moved("shop", ["networks: {}"], ["api", "web"])
    return json.dumps({found.override.name: texts.override, ".env": texts.env}).encode()


def _read_override(file: Path) -> Any:
    write_files({"compose.yaml": "services: {}", **json.loads(file.read_bytes())}, file.parent)
    texts = readings.folder_at(file.parent).read()
    return texts.project, texts.services, texts.without_plait()


_DUMP_NUMBER = _replacing(b'"plait_dump":1', b'"plait_dump":2,"sha256":2')
_JOURNAL_NUMBER = _replacing(b"plait-view 1", b"plait-view 2")
FORMATS = (
    Format(
        "records",
        "model.codec",
        _write_records,
        _read_records,
        lambda data: re.sub(rb'"schema":\d+', b'"schema":%d' % (codec.SCHEMA + 1), data),
    ),
    Format(
        "dump",
        "store.moving.dump_file",
        lambda folder: dump_file.encode(dump_file.decode(released("dump.gz"), "dump")),
        lambda file: dump_file.decode(file.read_bytes(), "dump")._asdict(),
        _DUMP_NUMBER,
    ),
    Format("current.dump", "store.moving.dump_file", _write_copy, standby.read, _DUMP_NUMBER),
    Format(
        "export.yaml",
        "manifest.text.reading",
        _write_export,
        _read_export,
        lambda data: b"x-plait-format: 2\nlater: {}\n" + data,
        lambda data: b"x-plait-format: 1\nx-later: [1]\n" + data,
    ),
    Format(
        "traffic.json",
        "features.suggest.recording",
        lambda folder: msgspec.json.encode(recording.decoded(released("traffic.json"), "traffic")),
        lambda file: recording.decoded(file.read_bytes(), file.name),
    ),
    Format(
        "bundle.json",
        "diagnose.bundle.archive",
        lambda folder: msgspec.json.encode(archive.Header(plait_bundle=archive.FORMAT, machine="h1")),
        _read_bundle,
        _replacing(b'"plait_bundle":1', b'"plait_bundle":2,"version":2'),
    ),
    Format("view", "agent.state_cache_journal", _write_view, _read_view, _JOURNAL_NUMBER, _extended_journal),
    Format(
        "replica",
        "agent.replica.records",
        _write_replica,
        readings.replica_in,
        _JOURNAL_NUMBER,
        _extended_journal,
    ),
    Format("mesh", "features.encryption.membership", _write_mesh, membership.remembered),
    Format(
        "outage",
        "agent.api.without_store",
        _write_outage,
        without_store.read_notes,
    ),
    Format(
        "proxy.json",
        "features.https.settings",
        lambda folder: _numbered(
            proxy.ProxySettings(run_dir="/run", custom={"a": proxy.CustomSite("", [], [])})
        ),
        proxy.read_settings,
    ),
    Format(
        "firewall",
        "cluster.machine.firewall",
        _write_firewall,
        lambda file: firewall.Firewall(file.parent, print)._read_record(),
        _as_object,
    ),
    Format(
        "pki/managers",
        "cluster.options",
        _write_managers,
        lambda file: options._saved_addresses(Files(file.parents[1])),
        _as_object,
    ),
    Format(
        "pki/recovery", "cluster.membership", _write_recovery, lambda file: Files(file.parents[1]).recovery()
    ),
    Format(
        "pki/recovering",
        "cluster.recovery.recovering",
        _write_recovery_plan,
        lambda file: recovering.unfinished_plan(Files(file.parents[1])),
    ),
    Format(
        "daemon.json.before-plait",
        "net.host_uplink.docker_dns",
        lambda folder: _numbered(docker_dns.with_resolver("{}", ["192.0.2.53", "192.0.2.54"])),
        lambda file: docker_dns.read_record(file.with_name("daemon.json")),
    ),
    Format("host-uplink.json", "controller.docker.host_uplink", _write_order, _read_order),
    Format("last-valid-options", "agent.options.last_valid", _write_options, _read_options),
    Format("agent.restarts", "agent.restarts", _write_restarts, _read_restarts),
    Format(
        "deployments/shop.json",
        "docker.deploy.notes",
        _write_deployment,
        lambda file: import_module("plait.docker.deploy.notes").Notes.read(file),
        is_released=False,
    ),
    Format(
        "br-int.flows",
        "net.ovs.vswitch.saved_flows",
        _write_flows,
        _read_flows,
        _replacing(b"format\x01", b"format\x02"),
        _flows_with_unknown_fields,
    ),
    Format(
        "moved folder",
        "docker.compose.folder",
        _write_override,
        _read_override,
        _replacing(b"# Format: 1", b"# Format: 2"),
        _replacing(b"# Project: ", b"# Later: 1\\n# Project: "),
    ),
    Format(
        "token",
        "cluster.admission.tokens",
        lambda folder: str(tokens.parse(json.loads(released("cluster/tokens.json"))[-1])).encode(),
        lambda file: tokens.parse(file.read_text()),
        lambda data: b"plait-2-later",
        lambda data: data + b"-later1",
    ),
)

if __name__ == "__main__":
    written = msgspec.json.decode(sys.stdin.buffer.read(), type=dict[str, bytes])
    print(
        json.dumps({each.name: each.reading(written[each.name]) for each in FORMATS if each.name in written})
    )
