"""Hosts of two versions join and recover each other's cluster, by its tokens and its standby copies."""

import pytest
from tests.earlier import unpack
from tests.lab.installed.test_membership import INIT, one_link
from tests.lab.installed.test_recovery import KEEP_COPY, SERVICES
from tests.lab.upgrade.test_rolling import RELEASED, THIS
from tests.releases.record_cluster import JOIN, installation, shell, token_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("founder", ["released", "this"])
@pytest.mark.parametrize("commit", RELEASED)
def test_a_host_joins_and_recovers_with_the_files_of_the_other_version(tmp_path, commit, founder):
    released = unpack(commit, tmp_path)
    one, other = (released, THIS) if founder == "released" else (THIS, released)
    with one_link(installation(tmp_path / "installed")) as boot:
        h1, h2 = boot(), boot()
        h1.shell("ip address add 198.51.100.1/24 dev eth0")
        shell(h1, one, f"{INIT} --address 192.0.2.1 --address 198.51.100.1")
        shell(h2, other, f"{JOIN} h2 {token_of(h1, one)}; plait network create web")
        shell(h2, one, KEEP_COPY)
        h1.shell(f"systemctl stop {SERVICES}")
        shell(h2, other, "plait cluster recover")
        shell(h2, one, f"systemctl restart {SERVICES}")
        shell(h1, one, f"plait cluster join {token_of(h2, one)} --no-docker")
        assert shell(h1, one, "plait network list -q").split() == ["web"]
