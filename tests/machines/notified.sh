# shellcheck shell=bash
# Two servers whose operator gets notifications, at far.example.

. tests/machines/containers.sh
hosts="h1 h2"
newer_host=h2
released= # No trial upgrades.
