# shellcheck shell=bash
# The two servers of the manual, which already run Docker and applications.

. tests/machines/manual.sh
