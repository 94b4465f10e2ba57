# The first process in the namespaces that `run` creates: boots the node, and runs its arguments.
set -euo pipefail
[[ $$ == 1 ]]
here="$(dirname "$0")"
work="$RINGD_NODE"

documented() { python3 "$here/manual.py" docs/start/kubernetes.md "$1"; }

isolate_files() {
    mount --make-rprivate /
    mount -t proc proc /proc
    for name in etc usr opt; do
        mkdir -p "$work/$name" "$work/overlay/$name"
        lower="/$name"
        [[ "$name" != usr ]] || lower="$CARGO_TARGET_DIR/kubelet/usr:/usr"
        mount -t overlay overlay -o "lowerdir=$lower,upperdir=$work/$name,workdir=$work/overlay/$name" "/$name"
    done
    mkdir -p "$work"/var/{lib,log,tmp}
    ln -s /run "$work/var/run"
    mount --bind "$work/var" /var
    mount -t tmpfs run /run
    mount -t tmpfs shm /dev/shm
    mkfifo /run/kmsg
    exec 8<>/run/kmsg
    mount --bind /run/kmsg /dev/kmsg
}

isolate_kernel_settings() {
    umount -R /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs cgroups /sys/fs/cgroup
    while IFS=: read -r _ controller _; do
        [[ -n "$controller" ]] || continue
        mkdir "/sys/fs/cgroup/${controller#name=}"
        mount -t cgroup -o "${controller/name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
    done </proc/self/cgroup
    # Only net.* belongs to the namespace. The kubelet finds the other values that it wants in plain files.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file="$(mktemp -p /run)"
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --make-rshared /
}

create_network() {
    hostname node
    ip link add eth0 type veth peer name nowhere
    for link in lo eth0 nowhere; do ip link set "$link" up; done
    ip address add 10.77.0.1/24 dev eth0
    ip route add 10.96.0.0/16 dev eth0
    echo 1 >/proc/sys/net/ipv4/ip_forward
    rm -f /etc/{hosts,resolv.conf,machine-id}
    printf '127.0.0.1 localhost\n10.77.0.1 node\n' >/etc/hosts
    echo 'nameserver 127.0.0.1' >/etc/resolv.conf
    printf '%032d\n' 1 >/etc/machine-id
    mkdir -p /etc/cni/net.d
    cat >/etc/cni/net.d/node.conflist <<END
{"cniVersion": "1.0.0", "name": "node", "plugins": [{"type": "bridge", "isGateway": true, "hairpinMode": true, "ipam":
  {"type": "host-local", "subnet": "10.244.0.0/16", "routes": [{"dst": "10.96.0.0/16"}, {"dst": "10.77.0.0/24"}]}}]}
END
}

start_containerd() {
    cat >/etc/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.zfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "kubernetes.invalid/pause:3.10.1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
END
    containerd --config /etc/containerd.toml &>/var/log/containerd.log &
    until ctr version &>/dev/null; do kill -0 $!; sleep 1; done
    for image in "$work"/images/*; do
        ctr --namespace k8s.io images import "$image"
        rm "$image"
    done
}

# Stands in for the kubelet's unit, which kubeadm restarts.
supervise_kubelet() {
    until [[ -e /run/kubelet.on ]]; do sleep 1; done
    while true; do
        kubelet --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf --node-ip 10.77.0.1 &
        echo $! >/run/kubelet.pid
        wait $! || true
        rm /run/kubelet.pid
        sleep 1
    done
}

start_kubernetes() {
    cat >"$work/bin/systemctl" <<'END'
#!/bin/bash
[[ "$1" == *start ]] || exit 0
touch /run/kubelet.on
[[ ! -e /run/kubelet.pid ]] || kill "$(cat /run/kubelet.pid)"
END
    chmod +x "$work/bin/systemctl"
    supervise_kubelet &>/var/log/kubelet.log &
    (
        cd "$work/packages"
        documented "kind: ClusterConfiguration" >kubeadm.yaml
        sed "s/OPEN_FILES/$(ulimit -Hn)/" "$here/kubeadm.yaml" >>kubeadm.yaml
        documented "images import" | bash -e
        documented "kubeadm init" | bash -e
    )
    kubectl replace --filename "$here/dns.yaml"
    kubectl --namespace kube-system scale deployment coredns --replicas 1
    kubectl --namespace kube-system delete pod --selector k8s-app=kube-dns --wait=false
    # Not as a pod: a privileged one could write the machine's conntrack settings.
    kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 --oom-score-adj 0 \
        &>/var/log/kube-proxy.log &
    kubectl --namespace kube-system rollout status deployment coredns --timeout 10m
    echo 'nameserver 10.96.0.10' >/etc/resolv.conf
}

# Like a provisioner's, these belong to root and have a lost+found. Unlike hostPath, they honour fsGroup.
volumes() {
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
provisioner: kubernetes.io/no-provisioner
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
END
    for name in volume-{1..60}; do
        mkdir -p -m 700 "/var/volumes/$name/lost+found"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  storageClassName: local
  local: {path: /var/volumes/$name}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
END
    done
}

isolate_files
isolate_kernel_settings
create_network
export HOME=/var/tmp TMPDIR=/var/tmp KUBECONFIG=/etc/kubernetes/admin.conf
{
    start_containerd
    start_kubernetes
    volumes | kubectl create --filename -
} >/var/log/boot.log
echo "kubelet: the node has booted in $SECONDS s"
"$@"
