# shellcheck shell=bash
# The manager h1 and the servers h2 and h4 without an agent, which begin with the last release.

last_release=$released
. tests/machines/controllers.sh
released=$last_release
hosts="h1 h2 h4"
