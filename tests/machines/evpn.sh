# shellcheck shell=bash
# The machines of the guide to EVPN, as containers: a cluster of h1 and h2, a second one on h5, the spines h6 and h7,
# and the leaves h8 and h9.

. tests/machines/containers.sh
hosts="h1 h2 h5 h6 h7 h8 h9"
newer_host=none
released= # No trial upgrades.
needs+=" docker"
