# shellcheck shell=bash
# The two nodes of the guide to swarms, as containers with Debian 12. They get the Docker of Debian's unstable release.

. tests/machines/containers.sh
hosts="h1 h2"
newer_host=none
released= # No trial upgrades.
