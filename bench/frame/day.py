"""A day of hosts that gossip, in which nobody dies: in pieces of ten minutes, each with a seed of its own.

A living host is taken for dead within seconds or not at all, so pieces count as one day does. Each is kept in
a file as soon as it is over, and the file with the source: the next run begins where the last one ended.
"""

import gc
import json
import time
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.support.gossip.cluster import Cluster
from tests.support.gossip.network import Weather

from plait.reach.gossip.log import LIVES

PLAYED = [
    *(f"plait/lab/gossip/{name}.py" for name in ("cluster", "network")),
    *(f"plait/reach/gossip/{name}.py" for name in ("authors", "detector", "exchange", "knowledge", "log")),
    *(f"plait/reach/gossip/{name}.py" for name in ("lost", "members", "node", "outbox", "rumours", "topic")),
]
"""Modules that are worth compiling."""
PIECE_S = 600
PIECES = 144
PLAYED_PIECES = Path(__file__).parents[1] / "gossip-day.jsonl"


def play_day(size: int, loss: float, cores: int) -> list[dict[str, float]]:
    """All pieces, those that earlier runs have played too."""
    path = PLAYED_PIECES
    pieces = [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []
    pieces = [piece for piece in pieces if (piece["hosts"], piece["loss"]) == (size, loss)]
    played = {piece["seed"] for piece in pieces}
    with ProcessPoolExecutor(cores) as pool:
        missing = [pool.submit(play_piece, seed, size, loss) for seed in range(PIECES) if seed not in played]
        try:
            for piece in as_completed(missing):
                pieces.append(piece.result())
                with path.open("a") as file:
                    file.write(json.dumps(pieces[-1]) + "\n")
                dead = sum(piece["taken_for_dead"] for piece in pieces)
                print(f"{len(pieces)} of {PIECES} pieces played, {dead:g} taken for dead", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)  # Ctrl-C does not wait for the rest of the day.
    return pieces


def play_piece(seed: int, size: int, loss: float, seconds: float = PIECE_S) -> dict[str, float]:
    """`accused`: how often a host had to say that it lives; `taken_for_dead`: by how many others in all."""
    began = time.process_time()
    gc.collect()  # The hosts of the piece before.
    gc.disable()  # Nothing that is played needs it, and it looks at everything that a thousand hosts know.
    cluster = Cluster(seed, Weather(loss=loss))
    cluster.start_acquainted(size, "n")
    before = _words(cluster)
    cluster.run(seconds)
    return {
        "seed": seed,
        "hosts": size,
        "loss": loss,
        "seconds": seconds,
        "accused": _words(cluster) - before,
        "taken_for_dead": len(cluster.downs),
        "cpu_s": round(time.process_time() - began, 1),
    }


def _words(cluster: Cluster) -> int:
    """Return how often living hosts have changed their own record."""
    return sum(host.node.know.cards.get(host.name).version // LIVES for host in cluster.living())
