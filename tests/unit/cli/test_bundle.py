"""`plait bundle`: no secret gets in, commands answer from it, and a damaged one gets one line."""

import base64
import json
import random
import stat
import zipfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from plait.cli.diagnose import bundle
from plait.cluster.admission.tokens import Token
from plait.diagnose.bundle import archive
from plait.diagnose.bundle.redaction import Redactor
from plait.features.alerts.records import JOURNAL
from plait.features.metadata.records import METADATA
from plait.model.cluster.membership import Admission, StoredJoinToken
from plait.model.codec import encode
from plait.model.entities import Health
from plait.reach.gossip.key_ring import KeyRing
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import BUNDLED, kinds_with

from .conftest import Cli
from .test_trace import world

__all__ = ("world",)

QUESTIONS = (
    ("status",),
    ("trace", "a", "c", "--tcp", "80"),
    ("flows", "--from-store", "--host", "h2"),
    ("why", "a", "e"),
    ("port", "list"),
)


@pytest.fixture(autouse=True)
def _apart_from_this_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PLAIT_SOCKET", str(tmp_path / "agent.sock"))
    monkeypatch.setattr(bundle, "PROGRAMS", {})


def members(file: Path) -> dict[str, bytes]:
    with zipfile.ZipFile(file) as opened:
        return {name: opened.read(name) for name in opened.namelist()}


def zipped(file: Path, content: Mapping[str, bytes], method: int = zipfile.ZIP_DEFLATED) -> str:
    with zipfile.ZipFile(file, "w", method) as opened:
        for name, data in content.items():
            opened.writestr(name, data)
    return f"bundle:{file}"


@pytest.fixture
def made(world: Cli, tmp_path: Path) -> Path:
    world.ok("bundle", str(tmp_path / "case.zip"))
    return tmp_path / "case.zip"


@pytest.mark.ci
def test_commands_answer_from_a_bundle_as_from_its_store(world: Cli, made: Path) -> None:
    before = [world(*question, "-o", "json") for question in QUESTIONS]
    world.file.unlink()
    for question, expected in zip(QUESTIONS, before, strict=True):
        answer = world("--store", f"bundle:{made}", *question, "-o", "json")
        assert (answer.code, answer.out.replace(f"bundle:{made}", world.url)) == (expected.code, expected.out)
        assert answer.json
    assert world("--store", f"bundle:{made}", "status").out.startswith("bundle of 20")
    assert stat.S_IMODE(made.stat().st_mode) == 0o600


@pytest.mark.ci
def test_no_planted_secret_is_in_the_archive(world: Cli, tmp_path: Path, monkeypatch) -> None:
    def secret(kind: str) -> str:
        planted.append(f"{kind}-s3cr3t-{len(planted):08}")
        return planted[-1]

    planted: list[str] = []
    (tmp_path / "user-data").write_text(secret("user-data"))
    ssh_key = f"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5 {secret('ssh')}"
    world.ok("metadata", "set", "a", "--user-data", str(tmp_path / "user-data"), "--ssh-key", ssh_key)
    world.ok("port", "set", "a", "--option", f"67=text:{secret('dhcp')}")
    api_token = world.ok("api", "token", "create", "ops", "--role", "admin").out.split()[0]
    digest = json.loads(world.stored()[keys.api_token("ops")].value)["digest"]
    gossip_key, permit, join = "5e" * 32, "7a" * 32, Token("a" * 52, "b2" * 13, "192.0.2.1", 7950)
    admission = Admission(
        host="h1", public_key="ab", permit=permit, address="192.0.2.1", expires_at=1, signed_by="ab"
    )
    health = Health(
        host="h1", components=(("store", f"etcd://root:{secret('other-host')}@192.0.2.7 refuses"),)
    )
    world.put(
        Put(keys.GOSSIP_KEYS, encode(KeyRing(keys=(gossip_key,)))),
        Put(keys.permit(permit), encode(StoredJoinToken(expires_at=1))),
        Put(keys.admitted("h1"), encode(admission)),
        Put(keys.health("h1"), encode(health)),
        Put(keys.observed("h1", "x"), secret("packet").encode()),
        Put(METADATA.key("damaged"), secret("damaged").encode()),
        Put(keys.ROOT + "of-a-later-version/x", secret("later").encode()),
    )
    (tmp_path / "password").write_text(secret("password-file") + "\n")
    (tmp_path / "token").write_text(secret("token-file"))
    (tmp_path / "plait.toml").write_text(
        f'store = "etcd://root:{secret("url")}@192.0.2.7?password-file={tmp_path}/password"\n'
        f'metrics_token = "{secret("metrics")}"\n'
    )
    monkeypatch.setenv("PLAIT_TOKEN_FILE", str(tmp_path / "token"))
    for variable in ("PLAIT_STORE_PASSWORD", "PLAIT_TOKEN", "PLAIT_METADATA_PROXY_SECRET"):
        monkeypatch.setenv(variable, secret(variable))
    (tmp_path / "log").write_text(
        f"harmless {' '.join(planted[-7:])} {api_token} {gossip_key} {join} password={secret('logged')}\n"
        f"Authorization: Bearer {secret('bearer')}\n"
        f"-----BEGIN EC PRIVATE KEY-----\n{secret('pem')}\n-----END EC PRIVATE KEY-----\nharmless too\n"
    )
    programs = {"host/log.txt": ("cat", str(tmp_path / "log")), "host/settings.json": bundle.SETTINGS}
    monkeypatch.setattr(bundle, "PROGRAMS", programs)

    world.ok("bundle", str(tmp_path / "case.zip"))
    found = members(tmp_path / "case.zip")
    everything = b"".join(found.values())
    spellings = [
        spelling
        for each in (*planted, api_token, digest, gossip_key, permit, join.secret)
        for spelling in (each.encode(), each.encode().hex().encode(), base64.b64encode(each.encode()))
    ]
    assert [each for each in spellings if each in everything] == []
    assert found["host/log.txt"].count(b"harmless") == 2
    assert b"metrics_token" in found["host/settings.json"]
    assert json.loads(found["store.json"])["left_out"]["of-a-later-version"] == 1
    assert world("--store", f"bundle:{tmp_path}/case.zip", "trace", "a", "c").code == 0


def test_a_bundle_is_made_without_store_and_agent_and_says_so(
    plait: Cli, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(bundle, "PROGRAMS", {"host/log.txt": (str(tmp_path / "absent"),)})
    file = tmp_path / "case.zip"
    missing = plait.ok("--store", f"sqlite://{tmp_path}/no.db", "bundle", str(file), "-o", "json").json[
        "missing"
    ]
    assert {"store.json", "agent/flows.json", "host/log.txt"} <= missing.keys()
    assert "(when it was created: there is no store at" in plait("--store", f"bundle:{file}", "status").err


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("network create new", "a bundle can't be changed"),
        ("observe", "a bundle can't be changed"),
        ("flows", "the bundle has no agent/flows.json (when it was created: no agent listens"),
    ],
)
def test_a_bundle_refuses_what_needs_its_cluster(made: Path, refused, line: str, says: str) -> None:
    refused("--store", f"bundle:{made}", *line.split(), says=says)


def test_a_bundle_replaces_no_file(made: Path, refused) -> None:
    refused("bundle", str(made), says="exists: name another file")
    refused("bundle", str(made.with_name("no") / "case.zip"), says="can't be written")


def test_foreign_files_are_refused_and_never_unpacked(made: Path, refused, monkeypatch) -> None:
    whole, file = members(made), made.with_name("other.zip")
    for content, says in (
        ({"../planted": b"x"}, "is no bundle"),
        ({**whole, "bundle.json": b'{"plait_bundle": 2}'}, "has format 2"),
        ({**whole, "store.json": b'{"revision": 1, "records": []}'}, "is damaged in store.json"),
        ({**whole, "store.json": b'{"x":' + b"[" * 100_000}, "is damaged in store.json"),
    ):
        refused("--store", zipped(file, content), "status", says=says)
    refused("--store", zipped(file, whole, zipfile.ZIP_BZIP2), "status", says="unknown compression")
    for path, says in ((made.parent, "is no file"), (made.with_name("none"), "can't be read")):
        refused("--store", f"bundle:{path}", "status", says=says)
    monkeypatch.setattr(archive, "MAX_BYTES", 1 << 20)
    refused(
        "--store", zipped(file, {**whole, "store.json": b" " * (2 << 20)}), "status", says="more than 1 MiB"
    )
    assert not (made.parent.parent / "planted").exists()


def test_texts_of_a_bundle_reach_no_terminal_as_they_are(world: Cli, made: Path) -> None:
    whole, clears = members(made), "\x1b[2J"
    stored = json.loads(whole["store.json"])
    stored["records"][keys.health("h1")] = encode(Health(host="h1", components=((clears, clears),))).decode()
    flow = dict.fromkeys(("table_name", "match", "actions", "app", "owner_kind", "owner"), clears)
    content = {
        "bundle.json": {"plait_bundle": 1, "machine": clears},
        "store.json": {**stored, "problems": [clears]},
        "agent/flows.json": {
            "host": "h1",
            "flows": [{**flow, "table": 0, "priority": 0, "packets": 1, "in_step": True}],
        },
    }
    url = zipped(made, {name: json.dumps(each).encode() for name, each in content.items()})
    for command in ("status", "flows"):
        out = world("--store", url, command).out
        assert ("\x1b" in out, "\\x1b[2J" in out) == (False, True)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.ci
def test_damage_gets_an_answer_or_one_line(world: Cli, made: Path, seed: int) -> None:
    chance, data, whole = random.Random(seed), made.read_bytes(), members(made)
    for turn in range(12):
        damaged, stored = bytearray(data), json.loads(whole["store.json"])
        damaged[chance.randrange(len(data))] ^= 1 << chance.randrange(8)
        made.write_bytes(damaged)
        if turn % 3:
            records = stored["records"]
            for key in chance.sample(sorted(records), 4):
                records[key] = chance.choice([*records.values(), "", "[]", "{}"])
            zipped(made, {**whole, "store.json": json.dumps(stored).encode()})
        answer = world("--store", f"bundle:{made}", *chance.choice(QUESTIONS))
        assert answer.err.count("\n") <= 1
        assert answer.out or answer.err.startswith("plait: ")


OF_VERSION_0_4 = (
    "service 'db' has failed on h1 (it can't start: me=ana,Sesame (1): see 'docker logs x): refused): see "
    "'docker logs shop-db-1' there",
    "service 'db' has failed on h1 (it can't start: cut off behind Sesame",
    "container 'db' can't be inspected (Sesame), so its names and labels are not applied: check that",
    "network 'a' is missing (container 'db' can't be connected: Sesame): the agent keeps trying; ",
)


def test_every_record_is_redacted_and_a_short_password_spoils_no_name() -> None:
    texts = [*OF_VERSION_0_4, "mount -o pass=Sesame", "the password is web", "a-long-known-Sesame"]
    value = json.dumps({"name": "web", "incidents": [{"problem": {"text": text}} for text in texts]}).encode()
    stored = {kind.key("1", "2", "3"): value for kind in kinds_with(BUNDLED)}
    kept, _ = Redactor(["web", "a-long-known-Sesame"]).records(stored)
    assert kept.keys() == stored.keys() >= {JOURNAL}
    (redacted,) = {*kept.values()}
    assert ("Sesame" in redacted, redacted.count("web")) == (False, 1)
    assert "(it can't start): see 'docker logs shop-db-1' there" in redacted
    assert "Sesame" not in Redactor(()).text("\n".join(OF_VERSION_0_4))
