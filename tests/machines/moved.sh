# shellcheck shell=bash
# The manual's two servers, which begin with the last release that kept a split only in the project's folder.

. tests/machines/containers.sh
hosts="h1 h2"
newer_host=h2
needs+=" dev docker"
released=b61fbb31
