# shellcheck shell=bash
# The manual's two servers, which begin with the last release.

. tests/machines/containers.sh
hosts="h1 h2"
newer_host=h2
needs+=" dev docker"
