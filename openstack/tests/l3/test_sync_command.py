"""The output of `plait-neutron sync`."""

from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from unittest.mock import patch

from plait.cluster.member_store import MemberStore
from plait.store.memory import MemoryStore
from plait_neutron import cli
from tests.l3.followed import Followed
from tests.unit.test_histories import Inline


class TestSyncCommand(Followed):
    def output(self, *, check: bool) -> list[str]:
        """Return the lines that the command prints for an empty store."""
        with (
            patch.object(MemberStore, "open", return_value=MemoryStore()),
            patch.object(cli, "ThreadPoolExecutor", return_value=Inline()),
            redirect_stdout(StringIO()) as output,
            redirect_stderr(output),
        ):
            self.do(cli._sync(check=check, strict=False))
        return output.getvalue().splitlines()

    def test_a_sync_announces_that_it_settles_the_differences_that_a_check_lists(self) -> None:
        differences = self.output(check=True)
        first, *listed, last = self.output(check=False)
        assert (first, sorted(listed)) == ("synchronizing these differences:", sorted(differences))
        assert last == f"{len(listed)} of {len(listed)} settled"
