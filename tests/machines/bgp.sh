# shellcheck shell=bash
# The machines of the guide to hosts that share only BGP, as containers: h1, h2 and h5, and the route reflector h6.

. tests/machines/containers.sh
hosts="h1 h2 h5 h6"
newer_host=none
released= # No trial upgrades.
needs+=" docker"
