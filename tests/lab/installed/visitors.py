"""Visitors of this checkout who have fewer rights than a lab of root needs.

Each visit has mounts, devices and processes of its own. It has no network, and can't write to the checkout.
"""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[3]
_NOBODY = "--reuid=65534 --regid=65534 --clear-groups --no-new-privs"
# Source: oci/caps/defaults.go of Moby.
_OF_DOCKER = (
    "--bounding-set=-all,+chown,+dac_override,+fsetid,+fowner,+mknod,+net_raw,+setgid,+setuid,+setfcap,"
    "+setpcap,+net_bind_service,+sys_chroot,+kill,+audit_write"
)
# `cover` hides all that a folder has, apart from the paths that the visitor needs.
_ARRIVE = """
cover() {
    exec 9<"$1"
    mount -t tmpfs -o "mode=$2" tmpfs "$1"
    for path in "${needed[@]}"; do
        [[ $path == "$1"/* ]] || continue
        mkdir -p "$path"
        mount --no-canonicalize --rbind "/proc/self/fd/9/${path#"$1"/}" "$path"
    done
    exec 9<&-
}
umask 022
needed=("$PWD" "$PYTHON_HOME")
cover /tmp 1777
cover /run 755
for folder in "${needed[@]}"; do
    while folder=$(dirname "$folder") && [ "$folder" != / ]; do
        [ -n "$(find "$folder" -maxdepth 0 -perm -o+x)" ] || cover "$folder" 755
    done
done
mount -t tmpfs -o mode=755 tmpfs /dev/net
mount --rbind "$PWD" "$PWD"
mount -o remount,bind,ro "$PWD"
ip link set lo up
"""
_TUN = "mknod -m 666 /dev/net/tun c 10 200"  # The machine's own may be for root only.
# The kernel refuses user namespaces in a chroot with the same error as Docker's seccomp profile.
_CONTAINED = """
mkdir /run/root
mount --rbind / /run/root
mount --bind -o ro /proc/sys /run/root/proc/sys
chroot /run/root"""


@dataclass(frozen=True)
class Visitor:
    """`setup` is a script by which root prepares the machine; the prefix `become` then drops rights."""

    setup: str
    become: str

    def run(self, script: str, *, before: str = "") -> subprocess.CompletedProcess[str]:
        """Run a script in the checkout, with both outputs in one. Root runs `before` first."""
        enter = f'{self.become} bash -ec \'cd "$0"; eval "$1"\' "$PWD" "$0"'
        namespaces = ("--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
        # bash stays process 1, and reaps orphans.
        whole = "\n".join((_ARRIVE, 'cd "$PWD"', self.setup, before, enter, "exit"))
        return subprocess.run(
            ["unshare", *namespaces, "bash", "-ec", whole, script],
            cwd=ROOT,
            env={"PATH": f"{ROOT}/.venv/bin:{os.environ['PATH']}", "PYTHON_HOME": sys.base_prefix},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )


ROOT_USER = Visitor(_TUN, "")
ORDINARY_USER = Visitor(_TUN, f"setpriv {_NOBODY}")
ROOT_IN_DOCKER = Visitor("", f"{_CONTAINED} setpriv {_OF_DOCKER}")
ROOT_WITH_FEW_CAPABILITIES = Visitor(_TUN, f"setpriv {_OF_DOCKER}")
ROOT_WITHOUT_TUN = Visitor("", "")
USER_WITHOUT_NAMESPACES = Visitor(_TUN, f"{_CONTAINED} setpriv {_NOBODY}")
USER_WITH_CLOSED_TUN = Visitor(f"{_TUN}; chmod 600 /dev/net/tun", f"setpriv {_NOBODY}")
