# shellcheck shell=bash
# The machines of the guide to the direct transport: h1 and h2 have agents, and h4 has only Open vSwitch.

. tests/machines/controllers.sh
hosts="h1 h2 h4"
