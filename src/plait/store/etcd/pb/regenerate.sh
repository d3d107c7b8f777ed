#!/bin/sh
# Makes etcd_pb2.py and etcd_pb2.pyi from etcd.proto, in an environment of its own. The compiler's version decides
# which protobuf runtimes can read the result: OpenStack's drivers must work with Debian's 3.21. That compiler needs
# Python 3.11.
set -eu
cd "$(dirname "$0")"
environment=$(mktemp -d)
trap 'rm -rf "$environment"' EXIT
python3.11 -m venv "$environment"
"$environment/bin/pip" -q install grpcio-tools==1.73.1
"$environment/bin/python" -m grpc_tools.protoc -I. --pyi_out=. etcd.proto
"$environment/bin/pip" -q install grpcio-tools==1.49.1 'setuptools<80'
"$environment/bin/python" -m grpc_tools.protoc -I. --python_out=. etcd.proto
