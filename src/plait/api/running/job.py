"""One operation that runs for a caller. The store and the agent are always the server's.

    operation -> Versioned -> Concealing -> Restricted -> Audited -> the server's store
                 (REST)       (tokens of one project)     (changes)

Every result, remark and error leaves through this file, which conceals other projects before it is encoded.
"""

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from plait.api.access.audit import AuditLog, Entry
from plait.api.access.tokens import Caller
from plait.api.problems import Forbidden
from plait.api.protocol import Exit, Output
from plait.api.rights import check_call
from plait.api.running.commits import Audited, Restricted
from plait.api.running.concealment import Concealing
from plait.api.running.etags import versioned
from plait.api.running.orders import Ending, Order, failed
from plait.diagnose.bundle.recording import Recording
from plait.intent.ports.ports import Ports
from plait.model.numbers import Space
from plait.operations.operation import Context
from plait.operations.results import Remark, Result
from plait.store.api import Store


class Job(Context):
    """The context of one order. `server`: the settings of `plait api` itself. `emit` takes the output.

    `ports` returns the part of `Intent` that remembers a project's networks from one request to the next.
    """

    def __init__(
        self,
        order: Order,
        server: Context,
        store: Store,
        audit: AuditLog,
        emit: Callable[[Output], None],
        ports: Callable[[str, Caller], Ports] | None = None,
    ) -> None:
        super().__init__()
        self.page = order.page
        self._order = order
        self._server = server
        self._store = store
        self._audit = audit
        self._emit = emit
        self._ports = ports
        self._concealing: Concealing | None = None

    @property
    def project(self) -> str:
        return self._order.project or self._order.caller.project or self._server.project

    @property
    def form(self) -> str:
        return self._order.encoder.form

    @property
    def store_url(self) -> str:
        return self._server.store_url

    @property
    def agent_socket(self) -> str:
        return self._server.agent_socket

    @property
    def vnis(self) -> Space:
        return self._server.vnis

    @property
    def bundle(self) -> Recording | None:
        return self._server.bundle

    @property
    def doubts_project(self) -> bool:
        return self._order.caller.project is None and self.is_for_people

    def open_store(self) -> Store:
        return self._store

    def refuse_missing_store(self) -> None:
        """The server's watch has created the store, and each read fails if it was removed since."""

    def rehearsal(self, store: Store) -> Store:
        project = self._order.caller.project
        return store if project is None else Restricted(store, project, self.vnis)

    def send(self, output: Result[Any] | Remark) -> None:
        """Raises Forbidden for a result that explains a path through another project."""
        if isinstance(output, Result):
            output = output.for_people() if self.is_for_people else output.for_programs()
        shown = output if self._concealing is None else self._concealing.conceal(output)
        if self._order.resource.explains_way and shown != output:
            raise Forbidden("the path enters another project", "ask an admin, who can see both ends")
        for each in self._order.encoder.encode(shown):
            self._emit(each)

    async def run(self) -> Ending:
        """Run the operation, and return its ending."""
        try:
            return await self._run()
        except Exception as error:
            conceal = str if self._concealing is None else self._concealing.conceal
            return failed(error, self._order.encoder, self._order.caller, conceal)

    async def _run(self) -> Ending:
        order, resource, revisions = self._order, self._order.resource, None
        project = self.project if resource.is_of_project and not order.values.get("all_projects") else None
        with ExitStack() as stack:
            if not resource.is_safe:
                entry = Entry(order.caller, order.address, project, order.words)
                stack.enter_context(self._audit.recording(entry))
                self._store = Audited(self._store, entry)
            check_call(order.caller, resource, project)
            if order.caller.project is not None:
                self._concealing = Concealing(self.rehearsal(self._store), order.caller.project, order.text)
                self._store = self._concealing
            if order.subject is not None:
                self._store = revisions = await self.checked(versioned(self.intent, order.subject))
                del self.intent
            if self._ports is not None:
                self.intent.ports = replace(self._ports(self.project, order.caller), store=self._store)
            result = await self.checked(resource.operation.work(self, **order.values))
            self.send(result)
        return Ending(Exit(result.code), revision=None if revisions is None else revisions.revision)
