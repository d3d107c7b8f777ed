# shellcheck shell=bash
# The two servers of the manual: h1 becomes the manager, and h2 is confined.

. tests/machines/manual.sh
ubuntu_host=none
newer_host=h2 # It has Debian 13.
