"""The shop's worker: it calls the payment provider for each queued order, and stores the result.

It exits if it loses PostgreSQL or Redis, and Docker restarts it.
"""

import os
import signal
import threading
from urllib.request import urlopen

from backends import QUEUE, cache, query


def pay(order):
    """Return the order's new state. Any web page can stand in for the provider."""
    try:
        with urlopen(f"{os.environ['PAYMENT_URL']}?order={order}", timeout=10):
            return "paid"
    except OSError as error:
        return f"failed: {error}"


is_stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: is_stopping.set())  # It finishes the order that it has taken.
while not is_stopping.is_set():
    if queued := cache.blpop(QUEUE, timeout=2):
        order = int(queued[1])
        query("UPDATE orders SET state = %s WHERE id = %s RETURNING id", pay(order), order)
