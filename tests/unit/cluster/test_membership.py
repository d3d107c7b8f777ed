"""A member's state is read from the files that each release wrote, and from damaged ones."""

import json
import tomllib
from pathlib import Path
from random import Random

import pytest

from plait.cluster import membership
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, write
from plait.cluster.machine.addresses import Addresses
from plait.cluster.machine.local_faults import faults_of
from plait.cluster.membership import EtcdSettings
from plait.model.checks import Invalid

RELEASES = Path(__file__).parents[2] / "releases"
ETCD = {
    "0c95a5a4": (2379, True),
    "d4fc2bff": (2379, True),
    "b61fbb31": (7954, False),
    "d9f6a7ed": (7954, False),
    "edbaf66a": (7954, False),
    "65159631": (7954, False),
    "1aa4a6bc": (7954, False),
}
"""The port of each release's etcd, and whether Debian's unit runs it."""


def written(folder: Path, release: str, role: str) -> Files:
    for name, text in json.loads((RELEASES / release / "members.json").read_text())[role].items():
        write(folder / name, text.encode())
    return Files(folder)


@pytest.mark.parametrize("release", ETCD)
def test_the_manager_of_each_release_is_read(tmp_path: Path, release: str) -> None:
    member = written(tmp_path, release, "manager").read()
    assert (member.host, member.is_manager, member.is_voter, member.recovery.term) == ("h1", True, True, 0)
    assert (member.etcd_port, member.has_debians_etcd) == ETCD[release]
    assert member.etcd.advertised == member.etcd.bound == ("192.0.2.1",)
    assert not member.has_taken_over_etcd
    assert list(faults_of(member, "192.0.2.1".__eq__)) == []
    assert "listens at 192.0.2.1" in next(faults_of(member, "192.0.2.7".__eq__)).problem


@pytest.mark.parametrize("release", ETCD)
def test_the_member_of_each_release_is_read(tmp_path: Path, release: str) -> None:
    member = written(tmp_path, release, "member").read()
    assert (member.host, member.is_manager, member.etcd, member.unfinished) == ("h2", False, None, "")
    assert (member.managers, member.etcd_port) == (["192.0.2.1"], ETCD[release][0])
    assert (member.underlay_address, member.encryption) == ("192.0.2.2", "off")


def test_a_recovered_manager_has_its_term_and_the_token_of_its_etcd(tmp_path: Path) -> None:
    member = written(tmp_path, "b61fbb31", "recovered").read()
    assert (member.recovery.term, member.recovery.lost, len(member.etcd.token)) == (1, ("h1",), 36)


@pytest.mark.parametrize("own", [Addresses.only("2001:db8::1"), Addresses(("192.0.2.1", "2001:db8::1"), ())])
@pytest.mark.parametrize("keeps_data", [False, True])
def test_written_settings_are_read_back(tmp_path: Path, own: Addresses, keeps_data: bool) -> None:
    text = etcd.settings(Files(tmp_path), "h1", own, members={}, is_first=True, keeps_data=keeps_data)
    data = None if keeps_data else membership.OWN_DATA
    assert EtcdSettings.parse(text) == (own.advertised, own.bound, data, False, "")


def test_the_layout_of_the_files_changes_no_decision(tmp_path: Path) -> None:
    files = written(tmp_path, "b61fbb31", "recovered")
    before = files.read()
    files.options.write_text(files.options.read_text().replace('"', "'").replace(" = ", "="))
    quoted = (line.replace("=", '="', 1) + '"\r\n' for line in files.etcd_settings.read_text().splitlines())
    files.etcd_settings.write_text("".join(quoted) + "# ETCD_DATA_DIR=/srv/etcd")
    assert files.read() == before


@pytest.mark.ci
def test_damaged_files_raise_one_line_for_the_options_and_nothing_else(tmp_path: Path) -> None:
    files, chance, refusals = written(tmp_path, "b61fbb31", "recovered"), Random(1), 0
    for _ in range(300):
        file = chance.choice([files.options, files.etcd_settings, files.pki / "recovery"])
        at = chance.randrange(len(whole := file.read_bytes()))
        file.write_bytes(whole[:at] + chance.randbytes(2) + whole[at + chance.choice([1, 9, 999]) :])
        member = membership.read(tmp_path)
        assert member.recovery.term in (0, 1)
        assert len(list(faults_of(member, bool))) <= 1
        if member.damage:
            refusals += 1
            with pytest.raises(Invalid, match=r"cluster\.toml can't be read .*: correct it"):
                files.read()
        else:
            assert member.options == tomllib.loads(files.options.read_text())
        file.write_bytes(whole)
    assert refusals
