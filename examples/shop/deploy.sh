#!/bin/sh
# Deploys this folder on this host without losing a request. Run it on all hosts, also at the same time.
exec plait docker deploy "$@"
