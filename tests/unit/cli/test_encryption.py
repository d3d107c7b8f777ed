"""The commands for encryption and its keys, without agents."""

from collections.abc import Callable

from msgspec.structs import replace
from tests.unit.cli.conftest import Cli
from tests.unit.features.encryption.test_peers import host, key

from plait.model.cluster.membership import ClusterSettings
from plait.model.codec import decode, encode
from plait.model.entities import Contact, Health, LiveHost
from plait.model.underlay.mesh import KEY_COMPONENT, MIGRATION_COMPONENT
from plait.store import keys
from plait.store.api import Put


def join(plait: Cli, number: int, **fields: object) -> None:
    record = replace(host(number), **{"key_made_at": 86400, **fields})
    plait.put(Put(keys.mesh_host(record.name), encode(record)))


def live(plait: Cli, name: str, *, vtep: str = "100.64.0.9", **fields: object) -> None:
    plait.put(Put(keys.host(name), encode(replace(LiveHost(name=name, vtep=vtep), **fields))))


def states(plait: Cli) -> list[str]:
    return [row["state"] for row in plait.ok("host", "keys", "-o", "json").json]


def test_a_request_lasts_until_the_host_has_another_key(plait: Cli) -> None:
    join(plait, 1)
    join(plait, 2)
    answer = plait.ok("host", "rotate-key", "h1", "h1", "-o", "json").json
    assert answer == [{"name": "h1", "state": "requested", "made": "1970-01-02", "public_key": key(1)}]
    join(plait, 1, detour_key=key(8))
    assert states(plait) == ["changing", "in use"]
    join(plait, 1, public_key=key(9))
    assert states(plait) == ["in use", "in use"]


def test_a_request_is_removed_with_its_host(plait: Cli) -> None:
    plait.ok("host", "create", "h1")
    join(plait, 1)
    plait.ok("host", "rotate-key", "--all")
    plait.ok("host", "delete", "h1")
    assert keys.rekey("h1") not in plait.stored()


def test_wrong_requests_write_nothing(plait: Cli, refused: Callable[..., None]) -> None:
    refused("host", "rotate-key", "--all", says="no host encrypts")
    join(plait, 1)
    refused("host", "rotate-key", code=2, says="either name hosts, or choose --all")
    refused("host", "rotate-key", "h1", "--all", code=2, says="either name hosts")
    refused("host", "rotate-key", "h1", "h7", says="host 'h7' has no WireGuard key")


def test_the_agent_s_reason_is_shown_when_the_time_is_over(plait: Cli) -> None:
    join(plait, 1)
    live(plait, "h1")
    plait.put(Put(keys.health("h1"), encode(Health(host="h1", components=((KEY_COMPONENT, "no room"),)))))
    answer = plait("host", "rotate-key", "h1", "--timeout", "0.001")
    assert answer.code == 1
    assert answer.err == "plait: no new key on 1 host (h1) after 0.001 s, still trying; no room\n"


def test_status_names_what_is_slow_also_among_many_pairs(plait: Cli) -> None:
    names = [f"h{number}" for number in range(1, 7)]
    for name in names:
        live(plait, name, encryption="wireguard (wireguard-go)" if name == "h6" else "wireguard (kernel)")
        contacts = tuple(Contact(host=other, since=1) for other in names if other != name)
        plait.put(Put(keys.health(name), encode(Health(host=name, contacts=contacts))))
    assert "directly; 5 of them slow, such as: wireguard-go on h6" in plait("status").out


def test_encryption_is_switched_on_in_order_and_never_back(plait: Cli, refused: Callable[..., None]) -> None:
    def encrypt(*flags: str) -> tuple[bool, str]:
        (row,) = plait.ok("cluster", "encrypt", *flags, "-o", "json").json
        return row["sealed"], decode(ClusterSettings, plait.stored()[keys.SETTINGS].value).encryption

    refused("cluster", "encrypt", says='set encryption = "migrate" on each host')
    plait.put(Put(keys.SETTINGS, encode(ClusterSettings(encryption="off", authorities=()))))
    live(plait, "h1", vtep="fd00::1")
    refused("cluster", "encrypt", says="have IPv6")
    live(plait, "h1")
    assert encrypt() == (False, "migrate")
    live(plait, "h1", encryption="wireguard")
    plait.put(Put(keys.health("h1"), encode(Health(host="h1", components=((MIGRATION_COMPONENT, "waits"),)))))
    refused("cluster", "encrypt", "--lower-mtu", says="1 host (h1) may still need unencrypted tunnels")
    plait.put(Put(keys.health("h1"), encode(Health(host="h1"))))
    assert encrypt("--lower-mtu") == encrypt() == (True, "wireguard")
