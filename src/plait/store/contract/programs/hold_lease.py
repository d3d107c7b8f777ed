"""Writes a key under a lease, reports that, and keeps running: argv is a store's URL and the key."""

import asyncio
import sys

from plait.store.api import Put
from plait.store.open import open_store


async def main(url: str, key: str) -> None:
    store = open_store(url)
    lease = await store.grant(1)
    await store.commit([], [Put(key, b"", lease)])
    print("held", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2]))
