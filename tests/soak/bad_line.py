"""A host's link that delays, loses and doubles frames; a thread does it, because some kernels lack netem.

host --- its port of the fabric <-- this thread --> a veth pair --- the fabric's bridge
"""

import random
import select
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from socket import AF_PACKET, PACKET_OUTGOING, SOCK_RAW, socket

from plait.lab import netns
from plait.lab.fabric import BRIDGE
from plait.lab.host import UNDERLAY_LINK, LabHost
from plait.lab.lab import Lab
from plait.net.devices.offloads import checksum_offload_on

_ETH_P_ALL = 3
_LONGEST_WAIT_S = 0.05


@contextmanager
def bad_line(
    lab: Lab, host: LabHost, *, delay_s: float = 0, lost: float = 0, doubled: float = 0
) -> Iterator[None]:
    """Delay frames in both directions during the block; `lost` and `doubled` are fractions of them."""
    fabric, near, far = lab.settings.fabric, f"{host.name}-near", f"{host.name}-far"
    mtu = f"mtu {lab.settings.underlay_mtu_bytes}"
    netns.ip_batch([f"link add {near} {mtu} arp off up type veth peer name {far} {mtu}"], namespace=fabric)
    # With offloads, as on the kernel's datapath, frames lack their checksums and exceed the MTU.
    netns.configure(fabric, {}, checksums_off=(near, far))
    netns.configure(host.namespace, {}, checksums_off=(UNDERLAY_LINK,))
    netns.ip_batch(
        [
            f"link set {far} master {BRIDGE} up",
            # The fabric's kernel would answer there for the store's address.
            f"link set {host.name} arp off nomaster",
        ],
        namespace=fabric,
    )
    one, two = (netns.inside(fabric, lambda device=device: _open(device)) for device in (host.name, near))
    other_end, is_over, choose = {one: two, two: one}, threading.Event(), random.Random(host.index)

    def carry() -> None:
        under_way: deque[tuple[float, socket, bytes]] = deque()
        while not is_over.is_set():
            wait_s = under_way[0][0] - time.monotonic() if under_way else _LONGEST_WAIT_S
            for end in select.select([one, two], [], [], max(0, wait_s))[0]:
                frame, (_, _, kind, *_) = end.recvfrom(65535)
                if kind != PACKET_OUTGOING and choose.random() >= lost:
                    copies = 2 if choose.random() < doubled else 1
                    under_way += [(time.monotonic() + delay_s, other_end[end], frame)] * copies
            while under_way and under_way[0][0] <= time.monotonic():
                _, end, frame = under_way.popleft()
                end.send(frame)
        for _, end, frame in under_way:
            end.send(frame)

    carrier = threading.Thread(target=carry, name="bad line", daemon=True)
    carrier.start()
    try:
        yield
    finally:
        is_over.set()
        carrier.join()
        one.close()
        two.close()
        netns.ip_batch([f"link set {host.name} master {BRIDGE}", f"link del {near}"], namespace=fabric)
        if not lab.settings.without_offload(UNDERLAY_LINK):
            netns.inside(host.namespace, lambda: checksum_offload_on(UNDERLAY_LINK))


def _open(device: str) -> socket:
    # With a protocol, it would receive the frames of all devices until it is bound.
    raw = socket(AF_PACKET, SOCK_RAW, 0)
    raw.bind((device, _ETH_P_ALL))
    return raw
