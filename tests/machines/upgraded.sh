# shellcheck shell=bash
# The manual's two servers, which begin with the last release.

. tests/machines/moved.sh
released=1aa4a6bc
