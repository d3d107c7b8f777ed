"""A client that opens connections without pause while a test changes something."""

import threading

from plait.lab.answering import Client, connect


class Storm:
    """One new connection after the other, until it is stopped; `failed` has the errors."""

    def __init__(self, client: Client, address: str, port: int = 80) -> None:
        self._client, self._address, self._port = client, address, port
        self._stopping = threading.Event()
        self._progress = threading.Condition()
        self._thread = threading.Thread(target=self._go_on, name="storm", daemon=True)
        self.answers: list[str] = []
        self.failed: list[str] = []

    def start(self) -> "Storm":
        self._thread.start()
        return self

    def wait_answered(self, count: int, *, timeout_s: float = 30) -> list[str]:
        """Return the servers of the next `count` connections; fewer when they took too long."""
        with self._progress:
            before = len(self.answers)
            self._progress.wait_for(lambda: len(self.answers) >= before + count, timeout_s)
            return self.answers[before:]

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def _go_on(self) -> None:
        while not self._stopping.is_set():
            try:
                name = connect(self._client, self._address, self._port)
            except OSError as error:
                self.failed.append(str(error))
                continue
            with self._progress:
                self.answers.append(name)
                self._progress.notify_all()
