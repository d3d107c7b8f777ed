# shellcheck shell=bash
# The guide to podman, from the package. Its quadlet has no order and no restart, so only the plugin's wait starts it.

all_trials() {
    the_host_has_plait
    the_guide_is_followed
    the_quadlet_returns_after_a_reboot
    the_quadlet_restarts_while_the_agent_is_stopped
    a_network_is_edited
    a_pod_has_its_own_dns_server
    a_built_image_is_refused_and_then_noticed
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

a_network_is_edited() {
    say "a network is created again without --internal, and with another subnet"
    on h1 <<'END'
podman network create --driver plait --internal --subnet 10.5.0.0/24 edited
podman network rm edited
podman network create --driver plait --subnet 10.6.0.0/24 edited
systemd-run --quiet podman run --name edited --network edited --publish 8081:80 docker.io/library/nginx
END
    within 60 "the edited network publishes a port" fetches "http://$(address_of h1):8081/large"
    on h1 <<<'plait port list --network edited | grep -F 10.6.0.; podman rm --force edited'
}

a_pod_has_its_own_dns_server() {
    say "a pod's dnsConfig names an address without a server, so only Plait's names have answers"
    on h1 <<END
cat >pod.yaml <<YAML
apiVersion: v1
kind: Pod
metadata: {name: own}
spec:
  dnsConfig: {nameservers: [$(address_of h1)]}
  containers: [{name: main, image: docker.io/library/nginx, imagePullPolicy: Never}]
YAML
podman kube play --network web pod.yaml
podman exec own-main nslookup -type=a site.plait.internal
podman exec site nslookup -type=a example.com
{ podman exec own-main nslookup -type=a example.com || true; } | grep SERVFAIL
podman kube down pod.yaml
END
}

a_built_image_is_refused_and_then_noticed() {
    say "an image has a label of Plait's"
    on h1 <<'END'
mkdir image
printf '%s\n' 'FROM docker.io/library/nginx' 'RUN wget -qO /dev/null http://site/large' 'LABEL plait.routes=0.0.0.0/0' >image/Containerfile
podman build --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 --network web --tag vpn image
{ podman run --rm --network web vpn echo 2>&1 || true; } | grep 'the option image_labels refuses'
sed -i '1i image_labels = "notice"' /etc/plait/plait.toml
systemctl restart plait-agent
systemd-run --quiet podman run --name vpn --network web vpn
END
    eventually h1 "plait status | grep \"image 'localhost/vpn:latest' gives its containers the label 'plait.routes'\""
    on h1 <<'END'
plait status
podman rm --force vpn
sed -i '/^image_labels/d' /etc/plait/plait.toml
systemctl restart plait-agent
END
    the_site_answers
}
