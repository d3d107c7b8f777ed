# shellcheck shell=bash
# The guide to podman, from the package. Its quadlet has no order and no restart, so only the plugin's wait starts it.

all_trials() {
    the_host_has_plait
    the_guide_is_followed
    the_quadlet_returns_after_a_reboot
    the_quadlet_restarts_while_the_agent_is_stopped
}

the_host_has_plait() {
    on h1 <<'END' >/dev/null
apt-get install ./plait_*.deb
plait cluster init
podman import --quiet --change 'CMD ["/bin/httpd", "-f"]' --change 'STOPSIGNAL 9' image.tar docker.io/library/nginx
END
}

the_site_answers() {
    within 120 "the quadlet's port answers" fetches "http://$(address_of h1):8080/large"
    on h1 <<<'systemctl is-active site; plait status --wait 90 -q; plait port list --network web'
    eventually h1 '[ "$(plait port list --network web | grep -c site)" = 1 ]'
}

the_guide_is_followed() {
    follow docs/how-to/podman.md '## Connect|## Start' ' '
    the_site_answers
}

the_quadlet_returns_after_a_reboot() {
    say "h1 reboots"
    reboot_host h1
    the_site_answers
}

the_quadlet_restarts_while_the_agent_is_stopped() {
    say "the quadlet restarts before the agent"
    on h1 <<<'systemctl stop plait-agent; systemctl stop site; systemctl start --no-block site'
    eventually h1 'pgrep -x plait -a | grep setup'
    on h1 <<<'systemctl start plait-agent; systemctl start site'
    the_site_answers
}
