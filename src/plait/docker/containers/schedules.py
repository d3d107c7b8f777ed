"""The removal of a Compose project's jobs from Docker. The agent has no Compose, so it calls Docker by gRPC.

Source: moby 29.10, extpoints/jobs/api/v0.
"""

from pathlib import Path

from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from plait.agent.api.calls import NotNow
from plait.store.etcd.quiet_grpc import grpc

_JOBS = "/org.mobyproject.extension.jobs.api.v0.Jobs"
_TIMEOUT_S = 90


async def remove_jobs(socket: Path | str, project: str) -> None:
    """Remove them, which ends their runs. A Docker without the extension has none. Raises NotNow."""
    async with grpc.aio.insecure_channel(f"unix:{socket}", [("grpc.enable_http_proxy", 0)]) as channel:
        listing, removal = (channel.unary_unary(f"{_JOBS}/{method}") for method in ("List", "Remove"))
        try:
            label = _field(2, f"com.docker.compose.project={project}".encode())
            for job in _first_fields(await listing(label, timeout=_TIMEOUT_S)):
                await removal(_field(1, _first_fields(job)[0]), timeout=_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                raise NotNow(f"Docker does not remove the jobs of {project} ({error.code().name})") from None


def _field(number: int, value: bytes) -> bytes:
    """Return a message with one string of less than 128 bytes."""
    return bytes((number << 3 | 2, len(value))) + value


def _first_fields(message: bytes) -> list[bytes]:
    """Return the values of field 1: the jobs of a list, or the id of a job."""
    return [field.data for field in UnknownFieldSet(Empty.FromString(message)) if field.field_number == 1]
