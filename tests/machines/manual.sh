# shellcheck shell=bash
# A new user's two servers, as containers: h1 with Debian 12, and h2 like a current Ubuntu.

. tests/machines/containers.sh
. tests/machines/ubuntu.sh
hosts="h1 h2"
ubuntu_host=h2
released= # No trial upgrades from a release.
needs+=" dev docker shop pebble:pebble openssl:openssl faketime:faketime"
