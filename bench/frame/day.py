"""A simulated day of gossip in which no host dies, in pieces of ten minutes, each with its own seed.

A live host is falsely declared dead within seconds or not at all, so the pieces are equivalent to one day.
Each piece is saved as soon as it is over, in a file that is kept with the source: the next run begins where
the last one ended.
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
    """Return all pieces, including those that earlier runs have simulated."""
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
    """Simulate one piece.

    `accused`: how often a host had to refute an accusation. `taken_for_dead`: how many other hosts in all
    declared it dead.
    """
    began = time.process_time()
    gc.collect()  # The hosts of the piece before.
    gc.disable()  # The simulation needs no collector, which would scan the state of a thousand hosts.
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
    """Return how often live hosts have changed their own record."""
    return sum(host.node.know.cards.get(host.name).version // LIVES for host in cluster.living())
