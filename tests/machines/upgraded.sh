# shellcheck shell=bash
# The manual's two servers, which begin with the last release.

. tests/machines/moved.sh
