# shellcheck shell=bash
# The two servers of the manual: h1 becomes the manager, and h2 is confined.

. tests/machines/manual.sh
