"""The qdiscs that a purge removes, with a stand-in for tc(8). tests/lab/fast_path has the real one."""

import os

from plait.features.fastpath.release import release_devices

_TC = """#!/bin/sh
case "$*" in
"qdisc show") cat <<END
qdisc mqprio 8001: dev no-such-free root tc 2 map 0 0 1 1
qdisc clsact ffff: dev no-such-free parent ffff:fff1
qdisc clsact ffff: dev no-such-used parent ffff:fff1
qdisc clsact ffff: dev no-such-unread parent ffff:fff1
qdisc clsact ffff: dev no-such-block parent ffff:fff1 ingress_block 22
qdisc clsact ffff: dev no-such-other parent ffff:fff1
qdisc ingress ffff: dev no-such-limit parent ffff:fff1 ----------------
END
;;
"filter show dev no-such-used egress") echo filter protocol all pref 1 u32 ;;
"filter show dev no-such-unread "*) exit 1 ;;
"filter show "*) ;;
*) echo "$*" >>"$0.log" ;;
esac
"""


def test_a_qdisc_stays_if_another_program_may_use_it(tmp_path, monkeypatch):
    (tmp_path / "tc").write_text(_TC)
    (tmp_path / "tc").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    release_devices({f"no-such-{each}" for each in ("free", "used", "unread", "block", "limit")})
    assert (tmp_path / "tc.log").read_text() == "qdisc del dev no-such-free clsact\n"
