"""The compiled programs of the fast path: made of the source beside them, and taken by this kernel."""

import hashlib
import subprocess
from pathlib import Path

import pytest

from plait.features.fastpath.bpf.entries import SIZES
from plait.features.fastpath.bpf.libbpf import OBJECT
from plait.features.fastpath.bpf.programs import Programs
from plait.features.fastpath.kernel.programs import KERNEL_OBJECT
from plait.features.fastpath.kernel.tunnels import TUNNEL_OBJECT

HEADERS = OBJECT.with_name("shares.bpf.h"), OBJECT.with_name("ways.bpf.h")
COMPILE = Path(__file__).parents[2] / "scripts/fastpath"
NO_COMPILER = 77


@pytest.mark.parametrize(
    "compiled", [OBJECT, KERNEL_OBJECT, TUNNEL_OBJECT], ids=["userspace", "kernel", "tunnel"]
)
def test_the_programs_are_made_of_their_source(compiled: Path) -> None:
    sources = compiled.with_suffix(".c"), *HEADERS
    digest = hashlib.sha256(b"".join(each.read_bytes() for each in sources)).hexdigest()
    assert digest.encode() in compiled.read_bytes(), "run scripts/fastpath"


@pytest.mark.slow
def test_the_source_of_the_programs_compiles(tmp_path: Path) -> None:
    done = subprocess.run([COMPILE, tmp_path], capture_output=True, text=True, check=False)
    if done.returncode == NO_COMPILER:
        pytest.skip(done.stderr.strip())
    assert done.returncode == 0, done.stderr


def test_the_kernel_takes_the_programs_and_their_maps_have_the_sizes_that_are_packed() -> None:
    try:
        loaded = Programs()
    except OSError as error:
        pytest.skip(f"this kernel takes no programs: {error}")
    try:
        assert not any(loaded.counts.values())
        assert not list(loaded.ways())
        for name, size in SIZES.items():
            assert size == loaded._object.map(name)._value_bytes
        with pytest.raises(KeyError):
            loaded._object.map("no such map")
    finally:
        loaded.close()
