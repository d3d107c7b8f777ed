"""The shell scripts by which a server joins the pool, and leaves it. Pure.

Rule 1: the script checks the server before it changes anything, and takes over no other program's switch.
Rule 2: it needs only a POSIX shell, iproute2 and Open vSwitch, and a second run loses no packet.
Rule 3: it runs in a shell of its own and has no tabs, so that it can be pasted into a terminal.
"""

import shlex
from collections.abc import Collection, Mapping
from pathlib import Path

from plait.agent.options.switch import BridgeMapping
from plait.model.cluster.pool import HOST_FOLDER, PROBE_MS, AgentlessHost, Controller

KEY, CERTIFICATE, AUTHORITY = "host.key", "host.crt", "ca.crt"
"""A host's files, in the order of `ovs-vsctl set-ssl`."""
ON_HOST = Path(HOST_FOLDER)
_PROBE = f"--inactivity-probe={PROBE_MS}"

_PRELUDE = """\
set -eu
PATH=$PATH:/usr/sbin:/sbin
folder=${OVS_SYSCONFDIR:-/etc}/openvswitch/plait
refuse() { echo "plait: $*" >&2; exit 1; }
vsctl() { ovs-vsctl --timeout=30 "$@"; }
[ "$(id -u)" = 0 ] || refuse "this needs root: run 'sudo -i' first"
"""

_CHECK_SWITCH = """\
command -v ovs-vsctl >/dev/null ||
    refuse "Open vSwitch is missing: run 'apt-get update; apt-get install openvswitch-switch'"
key=$(vsctl --bare --columns=private_key list ssl 2>/dev/null) ||
    refuse "Open vSwitch does not run: run 'systemctl start openvswitch-switch'"
again="repeat 'plait host add' with --replace and"
if [ "$key" != "$folder/host.key" ]; then
    [ -z "$key$(vsctl get-manager)" ] ||
        refuse "another program manages this switch: if it is gone, run 'ovs-vsctl del-manager -- del-ssl'"
fi
if vsctl br-exists "$bridge"; then
    # A controller restores a deleted bridge, but only this script names the controllers in it.
    [ "$key" = "$folder/host.key" ] &&
        { [ -n "$(vsctl get-controller "$bridge")" ] || [ ! -S /run/plait/agent.sock ]; } ||
        refuse "an agent or another program has $bridge: if it is gone, run 'ovs-vsctl del-br $bridge'"
fi
[ ! -s "$folder/issued" ] || [ "$(cat "$folder/issued")" -le "$issued_ms" ] ||
    refuse "this server has a newer key than this script: use the last script of 'plait host add'"
for mapped in $mapped_bridges; do
    vsctl br-exists "$mapped" || refuse "there is no bridge $mapped: create it, with the NIC as its port"
done
"""

_CHECK_ADDRESS = """\
device=$(ip -o address show to "$address" | awk '{ print $2; exit }')
[ -n "$device" ] ||
    refuse "this server lacks $address: run the script on $host, or $again another --underlay-address"
[ "$datapath" = system ] || vsctl iface-to-br "$device" >/dev/null 2>&1 || vsctl br-exists "$device" ||
    refuse "the userspace datapath needs $address on a bridge: move it there, as docs/how-to/datapath.md says"
"""

_CHECK_KERNEL = """\
genl ctrl get name ovs_datapath >/dev/null 2>&1 ||
    refuse "this kernel lacks the module openvswitch: $again --datapath netdev"
"""

_CHECK_DOCKER = """\
command -v plait >/dev/null && command -v docker >/dev/null ||
    refuse "Docker or Plait's package is missing: run 'sh install.sh', as docs/how-to/install.md says"
"""

# The pool may have changed since the script was printed, so a second run keeps the switch's targets.
_KEEP_TARGETS = """\
if [ "$(cat "$folder/issued" 2>/dev/null)" = "$issued_ms" ]; then
    known=$(vsctl get-manager)
    managers=${known:-$managers}
    known=$(vsctl get-controller "$bridge" 2>/dev/null) || true
    controllers=${known:-$controllers}
fi
set -f # The brackets of an IPv6 address are no pattern.
"""

# Open vSwitch may run as a user of its own, which has its database's socket.
_SAVE = """\
umask 077
mkdir -p -m 755 "${folder%/*}" "$folder"
save() {
    cat >"$folder/new"
    [ "$1" = leave.sh ] || chown --reference="${OVS_RUNDIR:-/var/run/openvswitch}/db.sock" "$folder/new"
    mv "$folder/new" "$folder/$1"
}
echo "$issued_ms" | save issued
"""

# A package that lacks the option would refuse it, but ignores its variable.
_START_RELAY = """\
umask 022
systemctl enable --quiet --now plait-docker-relay
PLAIT_IF_HARMLESS=yes plait docker setup </dev/null
"""

_AWAIT_CONTROLLER = """\
for _ in $(seq "${PLAIT_WAIT_S:-60}"); do
    for row in $(vsctl --bare --columns=controller list bridge "$bridge"); do
        [ "$(vsctl get controller "$row" role)" = master ] || continue
        echo "the controller at $(vsctl --bare --columns=target list controller "$row") has taken $host"
        echo "to undo this, run 'sh $folder/leave.sh'"
        exit
    done
    sleep 1
done
refuse "no controller has taken $host yet: let it reach $targets, and use the last script of 'plait host add'"
"""

_LEAVE = """\
if systemctl is-enabled --quiet plait-docker-relay 2>/dev/null; then
    networks=$(docker network ls --filter driver=plait --format '{{.Name}}') ||
        refuse "Docker does not answer: run 'systemctl start docker'"
    networks=$(echo "$networks" | xargs)
    [ -z "$networks" ] ||
        refuse "Docker has networks of Plait's: remove their containers, then 'docker network rm $networks'"
    plait docker setup --undo
    systemctl disable --quiet --now plait-docker-relay
    state=/var/lib/plait-docker-relay
    [ ! -e "$state/host-uplink.json" ] || plait docker relay --remove # The relay was stopped before.
    [ ! -d "$state" ] || rmdir --ignore-fail-on-non-empty "$state"
fi
vsctl del-manager -- del-ssl -- --if-exists del-br "$bridge"
for port in $(vsctl --bare --columns=name find interface type=patch external_ids:plait=owned); do
    vsctl --if-exists del-port "$port"
done
vsctl get open_vswitch . external_ids | grep -oE '"plait/([^"\\\\]|\\\\.)*"=' | while read -r key; do
    vsctl remove open_vswitch . external_ids "${key%=}"
done
rm -f "$folder/host.key" "$folder/host.crt" "$folder/ca.crt" "$folder/issued" "$folder/leave.sh"
rmdir --ignore-fail-on-non-empty "$folder"
echo "$host has left: on a manager, run 'plait host delete $host'"
"""


def commands(host: AgentlessHost, controllers: Collection[Controller], folder: Path = ON_HOST) -> list[str]:
    """Return the commands that connect a host's switch to the pool. Its files are in `folder` there."""
    identity = [str(folder / name) for name in (KEY, CERTIFICATE, AUTHORITY)]
    ovsdb, openflow = _targets(controllers)
    return [
        shlex.join(["ovs-vsctl", "set-ssl", *identity, "--", _PROBE, "set-manager", *ovsdb]),
        shlex.join(["ovs-vsctl", *_set_bridge(host), *openflow]),
    ]


def join_script(
    host: AgentlessHost, controllers: Collection[Controller], files: Mapping[str, bytes], *, now: float
) -> str:
    """Return the script that connects a server, with its `files` by name and its undo inside."""
    names = _variables(host=host.name, bridge=host.bridge)
    ovsdb, openflow = _targets(controllers)
    settings = _variables(
        address=host.underlay_address,
        issued_ms=str(int(now * 1000)),
        datapath=host.datapath,
        mapped_bridges=" ".join(BridgeMapping(mapping).bridge for mapping in host.bridge_mappings),
        targets=", ".join(sorted(target.removeprefix("ssl:") for target in (*ovsdb, *openflow))),
        managers=" ".join(ovsdb),
        controllers=" ".join(openflow),
    )
    parts = [f"# Connects {host.name} to Plait's controllers. It has the host's key: keep it secret.\n"]
    parts += names, settings, _PRELUDE, _CHECK_SWITCH
    if not host.direct_nat:  # Behind a NAT, the underlay address may be the public one.
        parts.append(_CHECK_ADDRESS)
    if host.datapath == "system":
        parts.append(_CHECK_KERNEL)
    if host.docker:
        parts.append(_CHECK_DOCKER)

    parts += _KEEP_TARGETS, _SAVE
    # The key comes last: Open vSwitch 3.1 misses a certificate that changes after its key.
    for name in (AUTHORITY, CERTIFICATE, KEY):
        parts.append(_with_input(f"save {name}", files[name].decode(), "FILE"))
    parts.append(_with_input("save leave.sh", names + _PRELUDE + _LEAVE, "FILE"))
    identity = " ".join(f'"$folder/{name}"' for name in (KEY, CERTIFICATE, AUTHORITY))
    parts.append(f"vsctl set-ssl {identity} -- {_PROBE} set-manager $managers\n")
    parts.append(f"vsctl {shlex.join(_set_bridge(host))} $controllers\n")
    if host.docker:
        parts.append(_START_RELAY)
    parts.append(_AWAIT_CONTROLLER)
    # The braces keep a script that arrives in part from running.
    return _with_input("sh", "{\n" + "".join(parts) + "}\n", "PLAIT")


def _targets(controllers: Collection[Controller]) -> tuple[list[str], list[str]]:
    ordered = sorted(controllers, key=lambda controller: controller.name)
    return [each.ovsdb_target for each in ordered], [each.openflow_target for each in ordered]


def _set_bridge(host: AgentlessHost) -> list[str]:
    """Return the arguments of ovs-vsctl, up to the controllers' targets."""
    # Without `secure` a switch floods while no controller answers.
    settings = f"datapath_type={host.datapath}", "fail_mode=secure", "other_config:disable-in-band=true"
    return [
        *("--may-exist", "add-br", host.bridge, "--", "set", "bridge", host.bridge, *settings),
        *("--", _PROBE, "set-controller", host.bridge),
    ]


def _variables(**values: str) -> str:
    return "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())


def _with_input(command: str, text: str, name: str) -> str:
    return f"{command} <<'END_OF_{name}'\n{text}END_OF_{name}\n"
