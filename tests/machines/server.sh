# shellcheck shell=bash
# The two servers of the manual, which already run Docker and applications.

. tests/machines/manual.sh
ubuntu_host=none
newer_host=h2 # It has Debian 13.
