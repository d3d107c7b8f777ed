# shellcheck shell=bash
# The machines of the guide to EVPN, as containers: a cluster of h1 and h2, the rack h4, and a second cluster on h5.

. tests/machines/containers.sh
hosts="h1 h2 h4 h5"
newer_host=none
released= # No trial upgrades.
