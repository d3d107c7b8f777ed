"""The messages of the etcd v3 API, generated from `etcd.proto` by `regenerate.sh`.

protobuf imports its implementation in Python even where it uses the one in C. That is half of its import
time, which every command pays. So that module is loaded only when it is used.
"""

import sys
from importlib import import_module, util


def _load_at_first_use(package: str, name: str) -> None:
    spec = None if f"{package}.{name}" in sys.modules else util.find_spec(f"{package}.{name}")
    if spec is not None and spec.loader is not None:
        spec.loader = util.LazyLoader(spec.loader)
        module = sys.modules[spec.name] = util.module_from_spec(spec)
        spec.loader.exec_module(module)
        setattr(import_module(package), name, module)


_load_at_first_use("google.protobuf.internal", "python_message")
