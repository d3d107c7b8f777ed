"""The API server's side: a current copy of its objects, Events, and the conditions of pods.

Rule 1: a watch that fails for any reason is followed by a new list, which replaces all objects of its kind.
So an expired watch loses no deletion. lightkube's own retry would start anew without a list.
Rule 2: a watch is renewed every minute, because a dead connection is silent.
"""

import asyncio
import os
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

import httpx2
import msgspec
import structlog
import yaml
from lightkube import ALL_NS, AsyncClient, ConfigError, KubeConfig
from lightkube.generic_resource import create_global_resource, create_namespaced_resource
from lightkube.models.core_v1 import EventSource, ObjectReference
from lightkube.models.meta_v1 import ObjectMeta
from lightkube.resources import core_v1
from msgspec.structs import replace

from plait.model.checks import Invalid
from plait.model.messages import abridged
from plait.runtime.retry import Retry
from plait_kubernetes.objects import KINDS, MAX_TEXT, Cluster, Node, Object, Pod, Refusal

log = structlog.get_logger("plait.kubernetes")

NAME = "plait-kubernetes"
SERVERS = "PLAIT_KUBERNETES_SERVERS"
"""The variable of a controller's pod that has the URLs of all API servers."""
_PAGE = 500
_RENEW_S = 60
Kind = TypeVar("Kind", bound=Object)


class ApiFailed(Exception):
    """The API server is unreachable or has refused a request. The message has the reason."""


class NotServed(ApiFailed):
    """The API server lacks a resource, or forbids it to this client."""


class Api:
    """A client of the API server. Every method may raise ApiFailed."""

    def __init__(self, kubeconfig: Path | None) -> None:
        """None: the pod's service account, $KUBECONFIG or ~/.kube/config. Raises Invalid."""
        try:
            config = KubeConfig.from_env() if kubeconfig is None else KubeConfig.from_file(kubeconfig)
            # A proxy in the environment is meant for the internet.
            self._client = AsyncClient(config, trust_env=False)
            first = self._client.config
            self._spares = deque(
                AsyncClient(first._replace(cluster=replace(first.cluster, server=each)), trust_env=False)
                for each in os.environ.get(SERVERS, "").split()
                if each != self.server
            )
        except (
            ConfigError,
            OSError,
            ValueError,
            LookupError,
            TypeError,
            AttributeError,
            AssertionError,
            yaml.YAMLError,
        ) as error:
            raise Invalid(
                f"the kubeconfig can't be used ({error}): name a valid one with --kubeconfig"
            ) from None

    @property
    def server(self) -> str:
        return str(self._client.config.cluster.server)

    async def close(self) -> None:
        for each in (self._client, *self._spares):
            await each.close()

    async def probe(self) -> None:
        """Return if this client may list every kind. After a failure, it uses the next of `SERVERS`."""
        try:
            await self._list_each_kind()
        except ApiFailed:
            self._spares.append(self._client)
            self._client = self._spares.popleft()
            raise

    async def _list_each_kind(self) -> None:
        with self._asking():
            for kind in (kind for kind in KINDS if not kind.is_optional):
                async for _ in self._client.list(_resource(kind), namespace=_everywhere(kind), chunk_size=1):
                    break

    async def get(self, kind: type[Kind], namespace: str, name: str) -> Kind:
        with self._asking():
            return _slim(kind, await self._client.get(_resource(kind), name, namespace=namespace))

    async def list(self, kind: type[Kind], namespace: str | None = None) -> tuple[dict[str, Kind], str]:
        """Return the newest objects by their UIDs, and the version to watch from."""
        with self._asking():
            pages = self._client.list(
                _resource(kind), namespace=namespace or _everywhere(kind), chunk_size=_PAGE
            )
            found = [_slim(kind, each) async for each in pages]
            return {each.metadata.uid: each for each in found}, pages.resourceVersion

    async def watch(self, kind: type[Kind], version: str, take: Callable[[str, Kind | None], None]) -> None:
        """Pass each change after `version` to `take`, with the UID; None is a deletion. Never returns."""
        while True:
            events = self._client.watch(
                _resource(kind), namespace=_everywhere(kind), resource_version=version
            )
            with self._asking(), suppress(TimeoutError):
                async with asyncio.timeout(_RENEW_S):
                    async for change, found in events:
                        version = found["metadata"]["resourceVersion"]
                        take(found["metadata"]["uid"], None if change == "DELETED" else _slim(kind, found))

    async def images(self) -> set[str]:
        """Return the names of the images that any node has."""
        with self._asking():
            nodes = [each async for each in self._client.list(_resource(Node))]
        images = (image for node in nodes for image in node.get("status", {}).get("images", ()))
        return {name for image in images for name in image.get("names") or ()}

    async def label_node(self, name: str, labels: Mapping[str, str | None]) -> None:
        """Set labels of a node; None removes one."""
        with self._asking():
            await self._client.patch(core_v1.Node, name, {"metadata": {"labels": labels}})

    async def set_condition(self, pod: Pod, type: str, message: str) -> None:
        """Write a condition, which the author of a pod can't. The UID spares a successor of the pod."""
        own, condition = pod.metadata, {"type": type, "status": "True", "message": message}
        change = {"metadata": {"uid": own.uid}, "status": {"conditions": [condition]}}
        with self._asking():
            await self._client.patch(core_v1.Pod.Status, own.name, change, namespace=own.namespace)

    async def report(self, refusal: Refusal) -> None:
        """Create an Event on the object of a refusal."""
        about, now = refusal.subject, datetime.now(UTC).replace(microsecond=0)
        event = core_v1.Event(
            metadata=ObjectMeta(generateName="plait-", namespace=about.namespace or "default"),
            involvedObject=ObjectReference(
                apiVersion=about.api_version,
                kind=about.kind,
                namespace=about.namespace,
                name=about.name,
                uid=about.uid,
            ),
            type="Warning",
            reason="PartlyInForce" if refusal.is_warning else "Refused",
            message=abridged(refusal.text, MAX_TEXT),
            source=EventSource(component=NAME),
            firstTimestamp=now,
            lastTimestamp=now,
            count=1,
        )
        with self._asking():
            await self._client.create(event)

    @contextmanager
    def _asking(self) -> Iterator[None]:
        try:
            yield
        except (httpx2.HTTPError, ConfigError, msgspec.DecodeError) as error:
            # An error that arrives inside a watch has no response.
            response = error.response if isinstance(error, httpx2.HTTPStatusError) else None
            failure = NotServed if response is not None and response.status_code in (403, 404) else ApiFailed
            raise failure(f"API server {self.server}: {str(error) or type(error).__name__}") from None


class Watches:
    """The objects of all `KINDS`. `wake` is set when a field changes that Plait reads."""

    def __init__(self, api: Api, wake: asyncio.Event) -> None:
        self._api = api
        self._wake = wake
        self._objects: dict[type[Object], dict[str, Any]] = {}

    def cluster(self) -> Cluster | None:
        """Return the objects; None until each kind is listed, because a missing one counts as deleted."""
        if len(self._objects) < len(KINDS):
            return None
        return Cluster(**{kind.plural: tuple(found.values()) for kind, found in self._objects.items()})

    async def follow(self, kind: type[Object]) -> None:
        """Keep one kind current. Raises ApiFailed when it can't be listed."""

        def take(uid: str, found: Object | None) -> None:
            retry.succeeded()
            known = self._objects[kind]
            if known.get(uid) != found:
                self._wake.set()
                known.pop(uid) if found is None else known.update({uid: found})

        async for retry in Retry(last_s=5):  # noqa: B007 (`take` uses it)
            try:
                self._objects[kind], version = await self._api.list(kind)
            except NotServed:
                if not kind.is_optional:
                    raise
                if self._objects.get(kind) != {}:
                    self._objects[kind] = {}
                    self._wake.set()
                await asyncio.sleep(_RENEW_S)
                continue
            self._wake.set()
            try:
                await self._api.watch(kind, version, take)
            except ApiFailed as error:
                log.info("watch has ended, listing again", kind=kind.plural, reason=str(error))


@cache
def _resource(kind: type[Object]) -> Any:
    """Return lightkube's class for a kind. It is a generic one, which does not check the unused fields."""
    group, _, version = kind.api_version.rpartition("/")
    create = create_namespaced_resource if kind.is_namespaced else create_global_resource
    return create(group, version, kind.__name__, kind.plural)


def _everywhere(kind: type[Object]) -> str | None:
    return ALL_NS if kind.is_namespaced else None


def _slim(kind: type[Kind], found: Any) -> Kind:
    return msgspec.convert(found, kind)
