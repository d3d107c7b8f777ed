# shellcheck shell=bash
# The tutorial on arm64, with the package's etcd and the kernel's datapath.

all_trials() {
    follow docs/reference/installation.md '^## Install by hand'
    pull_images "$hosts"
    follow docs/tutorial/two-servers.md '^### Publish a web server'
    both_hosts_serve
    follow docs/tutorial/two-servers.md '^### Clean up'
}

both_hosts_serve() {
    local page
    for page in 11/large 12/large '11:8080/cgi-bin/fetch?two/large' '11:8080/cgi-bin/fetch?far.example/large'; do
        within 30 "192.0.2.$page answers" fetches "http://192.0.2.$page"
    done
    on h1 <<<'uname -rm | grep aarch64; pgrep -af ^/usr/lib/plait/etcd; ovs-appctl dpif/show | grep ^system@
        plait status --wait 30'
}
