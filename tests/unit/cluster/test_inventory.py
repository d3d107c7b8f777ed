"""Each certificate whose renewal is prevented is reported in time, and none that is renewed."""

import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.support.certificates import ending_authority, write_former_api_certificate

from plait.api.tls import OwnCertificate
from plait.cli import main
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, Paths
from plait.cluster.pki import certificates, inventory
from plait.cluster.pki.certificates import DAY_S
from plait.cluster.pki.inventory import Row
from plait.cluster.pki.reporting import KIND, Reporter
from plait.controller.certificates import PoolCA
from plait.diagnose.problems import reported_problems
from plait.doctor.member import EarlyRenewals
from plait.intent.cluster.host_states import read_pool
from plait.intent.cluster.hosts import add_host
from plait.model.cluster.pool import AgentlessHost
from plait.model.health import fault_kinds
from plait.store import keys
from plait.store.memory import MemoryStore

NOW = time.time()
Rows = Callable[[float], list[Row]]


def member(folder: Path, *, is_manager: bool) -> Rows:
    """A host whose timer does not run."""
    files, authority = Files(folder), ending_authority(NOW)
    files.authority.write(authority)
    files.etcd.mkdir()
    etcd.give_keys(files)
    for pair, name in inventory.signed_by_manager(files, "h1").items():
        pair.write(certificates.issue(authority, name, now=NOW))
    if not is_manager:
        files.authority.key.unlink()
    return lambda now: inventory.of_member(files, "h1")


def unwritable_api(folder: Path) -> Rows:
    own = OwnCertificate(folder, "127.0.0.1", NOW)
    (folder / ".api-server.1").touch()  # The next pair's folder can't be created.
    return own.rows


def former_api(folder: Path) -> Rows:
    write_former_api_certificate(folder, NOW)
    return OwnCertificate(folder, "127.0.0.1", NOW).rows


def supplied(folder: Path, *, days: int = 365) -> Rows:
    pair = Paths(folder / "site.crt", folder / "site.key")
    pair.write(certificates.issue(certificates.new_authority(NOW), "site", now=NOW, days=days))
    return lambda now: [inventory.supplied(pair.certificate, pair.key)]


def supplied_ca(folder: Path) -> Rows:
    (file := folder / "store-ca.pem").write_bytes(ending_authority(NOW).certificate)
    return lambda now: inventory.of_store_url(f"etcds://db?ca={file}", now)


def pool_host(folder: Path) -> Rows:
    authority = certificates.without_end(ending_authority(NOW))
    return lambda now: [inventory.of_pool_host("h2", authority.certificate)]


ENDING = {
    "HOST": (lambda folder: member(folder, is_manager=False), ["host.crt"], 90, "plait cluster renew"),
    "OF_MANAGER": (
        lambda folder: member(folder, is_manager=True),
        ["host.crt", "server.crt", "root.crt"],
        90,
        "plait cluster renew",
    ),
    "CA": (lambda folder: member(folder, is_manager=True), ["ca.crt"], 3650, "plait cluster renew"),
    "COPY_OF_CA": (lambda folder: member(folder, is_manager=False), ["ca.crt"], 3650, "on a manager"),
    "API": (unwritable_api, ["api-server.crt"], 820, "let the API write"),
    "FORMER_API": (former_api, ["api.crt"], 820, "give this file to all clients"),
    "POOL_HOST": (pool_host, ["ca.crt"], 3650, "'plait host add h2' with its options and --replace"),
    "SUPPLIED": (supplied, ["site.crt"], 365, "have a new certificate issued"),
    "SUPPLIED_CA": (supplied_ca, ["store-ca.pem"], 3650, "the successor of the CA 'CN=plait cluster'"),
}
WITHOUT_END = {"API_CA", "POOL_CA"}


def test_each_kind_of_the_list_has_a_test() -> None:
    kinds = {name for name, value in vars(inventory).items() if isinstance(value, inventory.Kind)}
    assert kinds == ENDING.keys() | WITHOUT_END
    assert all(f"\n    {name} " in str(inventory.__doc__) for name in kinds)


@pytest.mark.parametrize("name", ENDING)
def test_a_certificate_that_is_not_renewed_is_reported_weeks_before_its_end(
    name: str, tmp_path: Path
) -> None:
    make, files, days, remedy = ENDING[name]
    rows = make(tmp_path)

    def faults_on(day: float) -> list:
        now = NOW + day * DAY_S
        return list(inventory.faults((row for row in rows(now) if row.kind is getattr(inventory, name)), now))

    assert faults_on(0) == faults_on(days * 0.7) == []
    for fault, file in zip(faults_on(days - 20), files, strict=True):
        assert (fault.kind, f"/{file} expires" in fault.text) == (fault_kinds.TLS_EXPIRING, True)
        assert remedy in fault.remedy
    after = [] if name == "FORMER_API" else [fault_kinds.TLS_EXPIRED] * len(files)
    assert [fault.kind for fault in faults_on(days + 1)] == after


def test_the_api_reports_a_ca_that_can_not_sign_any_more(tmp_path: Path) -> None:
    own, later = OwnCertificate(tmp_path, "127.0.0.1", NOW), NOW + 600 * DAY_S
    trusted = own.for_clients.read_bytes()
    (tmp_path / "api-ca.key").write_bytes(certificates.new_key())
    (fault,) = inventory.faults(own.rows(later), later)
    assert (fault.kind, "restart it" in fault.remedy) == (fault_kinds.TLS_KEY_MISMATCH, True)
    assert own.for_clients.read_bytes() == trusted


def test_a_controller_reports_its_ca_only_if_it_can_not_renew_it(tmp_path: Path) -> None:
    Paths(tmp_path / "ca.crt", tmp_path / "ca.key").write(ending_authority(NOW))
    authority = PoolCA.read(tmp_path)
    assert authority.own_problems("c1", NOW + 4400 * DAY_S) == []
    (tmp_path / "ca.key").unlink()
    (problem,) = authority.own_problems("c1", NOW)
    assert (problem.code, problem.name) == ("tls-unreadable", "controller c1")


async def test_controllers_report_only_the_hosts_of_earlier_versions(tmp_path: Path) -> None:
    Paths(tmp_path / "ca.crt", tmp_path / "ca.key").write(ending_authority(NOW))
    authority, store = PoolCA.read(tmp_path), MemoryStore()
    for name, is_lasting in (("old", False), ("new", True)):
        host = AgentlessHost(name=name, certificate="", underlay_address="192.0.2.1", is_lasting=is_lasting)
        await add_host(store, host)
    assert authority.problems_of_hosts((await read_pool(store)).hosts, NOW + 3500 * DAY_S) == []
    (problem,) = authority.problems_of_hosts((await read_pool(store)).hosts, NOW + 3570 * DAY_S)
    assert (problem.code, problem.name) == ("tls-expiring", "host old")


@pytest.mark.parametrize("days", [1, 6, 45, 90, 365])
def test_a_supplied_certificate_is_not_reported_before_its_owner_renews_it(tmp_path: Path, days: int) -> None:
    rows, renewed_at = supplied(tmp_path, days=days), NOW + max(days * 0.7, days - 28) * DAY_S
    assert list(inventory.faults(rows(renewed_at), renewed_at)) == []


def test_a_failed_command_names_the_certificates_that_are_not_valid_now(tmp_path: Path) -> None:
    rows = member(tmp_path, is_manager=False)(NOW)
    Files(tmp_path).host.key.unlink()
    assert inventory.invalid_now(rows, NOW + 80 * DAY_S) == []
    assert [fault.kind for fault in inventory.invalid_now(rows, NOW + 91 * DAY_S)] == [
        fault_kinds.TLS_EXPIRED
    ]
    assert {fault.kind for fault in inventory.invalid_now(rows, NOW - DAY_S)} == {
        fault_kinds.TLS_NOT_YET_VALID
    }


def test_an_agent_renews_early_only_for_a_certificate_that_is_not_valid_now(tmp_path: Path) -> None:
    member(tmp_path, is_manager=True)
    files, driver = Files(tmp_path), SimpleNamespace(engine=SimpleNamespace(faults=None), store=None)
    renewals = EarlyRenewals(driver, files)
    for days, is_due in ((-80, False), (-91, True), (365, True)):
        files.server.write(certificates.issue(files.signer(), "manager:h1", now=NOW + days * DAY_S))
        assert renewals._has_invalid_certificate() == is_due


async def test_a_server_reports_a_fault_while_it_lasts_and_writes_it_once() -> None:
    store, found = MemoryStore(), []
    problem = fault_kinds.TLS_EXPIRING(file="a.crt", time="noon", renew_it="renew it").of(KIND, "the API")

    async def examine() -> list:
        return list(found)

    first, second = (Reporter(store, "api", examine) for _ in range(2))
    found.append(problem)
    await first.step()
    assert await reported_problems(store) == []
    await first.step()
    written = (await store.snapshot(keys.PROBLEMS)).items
    for reporter in (first, second, second):
        await reporter.step()
    assert (await store.snapshot(keys.PROBLEMS)).items == written
    assert await reported_problems(store) == [problem]
    found.clear()
    await first.step()
    assert await reported_problems(store) == []


@pytest.mark.parametrize("code", [0, 1])
def test_only_a_failed_command_prints_them(tmp_path: Path, code: int, monkeypatch, capsys) -> None:
    member(tmp_path, is_manager=True)
    files = Files(tmp_path)
    files.options.touch()
    files.server.write(certificates.issue(files.signer(), "manager:h1", now=NOW + 365 * DAY_S))
    monkeypatch.setattr(main, "CLUSTER_FILE", str(files.options))
    main._report_certificates(["status"], code)
    said = capsys.readouterr().err
    assert ("server.crt is not valid before" in said, "'plait cluster renew'" in said) == (code == 1,) * 2
