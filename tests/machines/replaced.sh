# shellcheck shell=bash
# The manager h1, the database's server h2, and its successor h4. The first two begin with the last release.

. tests/machines/containers.sh
hosts="h1 h2 h4"
needs+=" dev docker shop"
