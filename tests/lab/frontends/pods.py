"""Pods as a kubelet has containerd start them, without containers: as much of its interface as that takes.

Source: k8s.io/cri-api, pkg/apis/runtime/v1/api.proto (field numbers); Docker image specification v1.2.
"""

import hashlib
import io
import json
import tarfile
from pathlib import Path

import grpc
from tests.lab.frontends.runtimes import PAUSE

from plait.lab.image import write_image
from plait.lab.switch import run


class Pods:
    """Pods of the containerd that listens at `socket`."""

    def __init__(self, socket: Path) -> None:
        archive = _pause(socket.parent)
        run(("ctr", "--address", str(socket), "--namespace", "k8s.io", "images", "import", str(archive)))
        self._channel = grpc.insecure_channel(f"unix:{socket}")

    def start(self, name: str, **annotations: str) -> bytes:
        """The new pod's id. Annotations are those of `kubernetes.io/`, with `_` for `-`."""
        config = _field(1, _field(1, name) + _field(2, name) + _field(3, "default")) + _field(2, name)
        for key, value in annotations.items():
            config += _field(7, _field(1, f"kubernetes.io/{key.replace('_', '-')}") + _field(2, value))
        # The answer has one field, the id, of less than 128 bytes.
        return self._call("RunPodSandbox", _field(1, config + _field(8, "")))[2:]

    def remove(self, id: bytes) -> None:
        for call in ("StopPodSandbox", "RemovePodSandbox"):
            self._call(call, _field(1, id))

    def _call(self, what: str, request: bytes) -> bytes:
        answer: bytes = self._channel.unary_unary(f"/runtime.v1.RuntimeService/{what}")(request, timeout=30)
        return answer


def _field(number: int, value: str | bytes) -> bytes:
    """A field of a protobuf message, of up to 16,383 bytes."""
    content = value.encode() if isinstance(value, str) else value
    size = len(content)
    return bytes([number << 3 | 2, *((size & 127 | 128, size >> 7) if size > 127 else (size,))]) + content


def _pause(folder: Path) -> Path:
    """An archive of an image that does nothing."""
    layer, archive = write_image(folder), folder / "pause.tar"
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer.read_bytes()).hexdigest()}"]}
    # Debian calls it as Go does.
    here = {"os": "linux", "architecture": run(("dpkg", "--print-architecture")).strip()}
    about = {
        "config.json": here | {"config": {"Cmd": ["/bin/sleep", "600"]}, "rootfs": layers},
        "manifest.json": [{"Config": "config.json", "RepoTags": [PAUSE], "Layers": [layer.name]}],
    }
    with tarfile.open(archive, "w") as tar:
        tar.add(layer, layer.name)
        for name, content in about.items():
            file = tarfile.TarInfo(name)
            written = json.dumps(content).encode()
            file.size = len(written)
            tar.addfile(file, io.BytesIO(written))
    return archive
