"""A real `plait api` with TLS on a store of its own, and clients of it."""

import asyncio
import itertools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import requests
from tests.support.daemons.api import ApiServer, api_server

from plait.api.access import tokens
from plait.api.access.tokens import Caller, Role
from plait.intent import audit
from plait.store.open import open_store

PATIENCE_S = 120


class Client:
    """Requests with one token. A path without a leading slash is within `project`."""

    def __init__(self, server: ApiServer, name: str, token: str | None, project: str) -> None:
        self.name, self.token, self.project = name, token, project
        self.root = f"{server.url}/api/v1"
        self.http = requests.Session()
        self.http.trust_env = False
        self.http.verify = str(server.folder / "api.crt")
        self.http.headers.update({"Authorization": f"Bearer {token}"} if token else {})

    def __call__(self, method: str, path: str, fields=None, **more) -> requests.Response:
        url = self.root + (path if path.startswith("/") else f"/projects/{self.project}/{path}")
        more["params" if method in ("GET", "DELETE") else "json"] = fields
        return self.http.request(method, url, timeout=PATIENCE_S, **more)

    def ok(self, method: str, path: str, fields=None, **more):
        response = self(method, path, fields, **more)
        assert response.ok, f"{method} {path}: {response.text}"
        return response.json()


class Served:
    def __init__(self, server: ApiServer, store_url: str) -> None:
        self.server, self.store_url = server, store_url
        self._numbers = itertools.count()

    def client(self, role: str, project: str | None = None, *, expires_at: float | None = None) -> Client:
        """Return a client with a new token; without `project` in a new project."""
        name = f"t{next(self._numbers)}"
        project = project or f"of-{name}"
        caller = Caller(name, Role(role), None if role == "admin" or project == "*" else project)
        _, text = self.in_store(lambda store: tokens.create(store, caller, expires_at=expires_at))
        return Client(self.server, name, text, project)

    def stranger(self, token: str | None = None) -> Client:
        return Client(self.server, "", token, "default")

    def in_store(self, work):
        async def call():
            store = open_store(self.store_url)
            try:
                return await work(store)
            finally:
                await store.close()

        return asyncio.run(call())

    def records(self) -> dict[str, bytes]:
        return {
            key: item.value for key, item in self.in_store(lambda store: store.snapshot("")).items.items()
        }

    def audited(self, client: Client) -> list[dict]:
        lines = (self.server.folder / "audit.log").read_text("ascii").splitlines()
        return [entry for entry in map(json.loads, lines) if entry["who"] == client.name]


@contextmanager
def serving(folder: Path, *options: str, store_url: str = "") -> Iterator[Served]:
    """Serve inside the block. Afterwards the store is sound, and the server stops without having failed."""
    store_url = store_url or f"sqlite://{folder}/plait.db?synchronous=normal"
    with api_server(store_url, folder, "--rate=10000", *options) as server:
        served = Served(server, store_url)
        yield served
        assert served.in_store(audit) == []
    log = (folder / "server.log").read_text()
    assert "Traceback" not in log, log
    assert server.process.returncode == 0


def events(response: requests.Response) -> Iterator:
    """Yield the data of server-sent events."""
    assert response.headers["Content-Type"].startswith("text/event-stream"), response.text
    return (json.loads(line[6:]) for line in response.iter_lines(None) if line.startswith(b"data: "))
