# shellcheck shell=bash
# A new user's two servers, as containers: h1 with Debian 12, and h2 with Debian 13.

. tests/machines/containers.sh
hosts="h1 h2"
newer_host=h2
needs+=" dev docker shop pebble:pebble openssl:openssl faketime:faketime"
