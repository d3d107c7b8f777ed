# shellcheck shell=bash
# The two sites of the guide to EVPN, as containers: a cluster on h1, and another on h3 behind a NAT.

. tests/machines/containers.sh
hosts="h1 h3"
newer_host=none
released= # No trial upgrades.
