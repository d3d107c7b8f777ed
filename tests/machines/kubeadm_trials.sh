# shellcheck shell=bash
# Kubernetes by kubeadm on a cluster of Plait, as its guide says. h1 is Plait's manager and the control plane.
# Each node reboots once. Then NodePorts, DNS, egress and a policy must work, and no port may be left over.

all_trials() {
    the_hosts_form_a_cluster
    kubeadm_runs_beside_the_manager
    the_guide_is_followed
    a_node_reboots h2
    a_node_reboots h1
    kubernetes_is_removed_and_plait_stays
}

the_hosts_form_a_cluster() {
    say "containerd and Plait are installed"
    # shellcheck disable=SC2016
    on_each "$hosts" 'apt-get install --no-install-recommends containerd iptables >/dev/null
        apt-get install ./plait_*.deb >/dev/null
        cp containerd.toml /etc/containerd/config.toml; systemctl restart containerd; systemctl enable kubelet
        echo net.ipv4.ip_forward=1 >/etc/sysctl.d/k8s.conf; sysctl -qp /etc/sysctl.d/k8s.conf
        for each in images/*; do ctr -n k8s.io images import $each >/dev/null; done'
    on h1 <<<'plait cluster init' >/dev/null
    on h2 <<<"plait cluster join $(token)"
}

kubeadm_runs_beside_the_manager() {
    say "kubeadm finds the ports and the folder of its etcd free"
    on h1 <<<"kubeadm init --config kubeadm.yaml --skip-phases=addon/kube-proxy --skip-token-print
        install -D /etc/kubernetes/admin.conf .kube/config"
    on h2 <<<"$(on h1 <<<'kubeadm token create --print-join-command')"
    # CoreDNS 1.8 lacks an option of its cache.
    on h1 <<<"kubectl -n kube-system get configmap coredns -o yaml | sed '/ disable /d' | kubectl replace -f -"
}

the_guide_is_followed() {
    local host
    # The guide's images are busybox, and no registry is asked for a tag that a node has.
    pack_image "$place" web:1 '["httpd", "-f"]' "@$place/image.tar"
    for host in $hosts; do cp "$place/root/images/web.tar" "$place/$host/root"; done
    on_each "$hosts" 'ctr -n k8s.io images import web.tar
        ctr -n k8s.io images tag --force registry.k8s.io/web:1 docker.io/library/nginx:alpine' >/dev/null
    follow docs/how-to/kubernetes.md '## Give the nodes|## Start the controller|## Verify'
    on h1 <<'END'
kubectl patch service web -p '{"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]}}'
kubectl create deployment closed --image nginx:alpine
kubectl expose deployment closed --port 80
kubectl create deployment visitor --image nginx:alpine
kubectl patch deployment visitor -p '{"spec": {"template": {"spec": {"nodeName": "h1"}}}}'
echo '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {
  podSelector: {matchLabels: {app: closed}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}}' |
    sed '1i ---' | kubectl apply -f -
END
    everything_works
}

pod_fetches() { # $1: a Deployment, $2: a host name
    on h1 <<<"kubectl exec deploy/$1 -- busybox timeout 5 wget -qO- http://$2/large" 2>/dev/null |
        cmp -s - "$place/site/large"
}

each_pod_has_one_port() {
    on h1 <<'END'
pods=$(kubectl get pods -A --field-selector spec.hostNetwork=false --no-headers | awk '{print $2 "." $1}' | sort)
ports=$(plait port list --network pods | grep -oE '^\S+\.(default|kube-system)' | sort)
[ -n "$pods" ] && [ "$pods" = "$ports" ]
END
}

everything_works() {
    local host
    for host in $hosts; do
        within 400 "the NodePort of $host answers" fetches "http://$(address_of "$host"):30080/large"
    done
    within 300 "a pod reaches a Service on the other node" pod_fetches visitor web
    within 120 "a pod reaches the internet" pod_fetches visitor far.example
    within 120 "the policy admits its peer" pod_fetches web closed
    ! pod_fetches visitor closed || fail "the policy admits another pod"
    within 120 "each pod has one port" each_pod_has_one_port
    within 120 "all is well" is_well
}

is_well() { on h1 <<<'plait status' >/dev/null; }

a_node_reboots() { # $1: host
    say "$1 reboots, and its pods return without a command"
    reboot_host "$1"
    everything_works
}

kubernetes_is_removed_and_plait_stays() {
    on h1 <<<'kubectl delete deployment closed visitor'
    follow docs/how-to/kubernetes.md '## Remove'
    say "kubeadm reset leaves Plait's store"
    on h1 <<<'plait network create kept --subnet 10.9.0.0/24; kubeadm reset --force >/dev/null
        systemctl restart plait-etcd'
    eventually h1 'plait network show kept'
    within 120 "all is well" is_well
}
