# shellcheck shell=bash
# The upgrade of a released package, on hosts of both kinds. h1 and h2 have Docker, and no Plait.

the_released_package_is_upgraded() {
    say "a cluster of commit $released, with containers"
    local host
    on_each 'h1 h2' 'apt-get install ./released/plait_*.deb'
    on h1 <<<'plait cluster init'
    on h2 <<<"plait cluster join $(token)"
    for host in h1 h2; do
        on $host <<<"docker network create -d plait --ipam-driver plait -o plait.network=web web
            docker run -d --restart always --name old-$host --network web -l plait.service=shop:80 nginx"
    done
    eventually h2 'docker exec old-h2 ping -c 1 -W 1 old-h1'
    pings_begin h2 'docker exec old-h2 ping -i 0.1 old-h1'
    follow docs/how-to/upgrade.md '^# Upgrade Plait'
    pings_end h2
    on_each 'h1 h2' '[ "$(dpkg-query -Wf \${Version} plait)" = "$(dpkg-deb --field plait_*.deb Version)" ]'
    say "the upgraded cluster publishes its service, also after a reboot"
    on h1 <<<'plait host-uplink enable web; plait publish --service shop 80:80'
    reboot_host h2
    within 120 "the service answers at h2" fetches "http://192.0.2.12/cgi-bin/fetch?old-h2/cgi-bin/fetch?old-h1/large"
    on h1 <<<'plait status --wait 90'
    for host in h2 h1; do
        on $host <<<"docker rm -f old-$host; docker network rm web; plait cluster leave --force; apt-get purge plait"
    done
}
