#!/usr/bin/env bash
# Counts elections under full load while one link loses packets: `scripts/bench lossy-link RINGD LOADER [SECONDS [LOSS]]`.
#
# Three members of the binary RINGD run in a network namespace of their own. The link between the first leader and one
# follower drops the share LOSS (0.05) of its packets in both directions, for SECONDS (600). LOADER is a ringd-bench, which
# puts 10 KB values at all members as fast as they accept them. Needs root, iptables, setpriv and curl.
set -euo pipefail
[[ $# -ge 2 && "$1" != -* ]] || exec sed -n '2,/^set /s/^# \?//p' "$0"
[[ -n "${RINGD_IN_NAMESPACE:-}" ]] || RINGD_IN_NAMESPACE=1 exec unshare --net "$0" "$@"
ringd="$1" loader="$2" seconds="${3:-600}" loss="${4:-0.05}"
directory="$(mktemp -d)" members=()
trap '{ kill -KILL "${members[@]}"; wait; } 2>/dev/null; rm -r "$directory"' EXIT
ip link set lo up

# Prints a series of member $1, or nothing.
metric() {
    curl -s "http://127.0.0.1:2${1}79/metrics" | sed -n "s/^$2 //p" || true
}

# Each member has a group ID of its own, by which the rules recognize the connections that it opens.
for member in 1 2 3; do
    client="http://127.0.0.1:2${member}79" peer="http://127.0.0.1:2${member}80"
    setpriv --regid "6000$member" --clear-groups "$ringd" --name "$member" --data-dir "$directory/$member" \
        --listen-client-urls "$client" --advertise-client-urls "$client" --memory-budget 1GiB --log-level error \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
        --initial-cluster 1=http://127.0.0.1:2180,2=http://127.0.0.1:2280,3=http://127.0.0.1:2380 &
    members+=("$!")
done
leader=
while [[ -z "$leader" ]]; do
    ((SECONDS < 60)) || { echo "lossy-link: no member became the leader" >&2; exit 1; }
    sleep 1
    for member in 1 2 3; do
        [[ "$(metric "$member" etcd_server_is_leader)" != 1 ]] || leader="$member"
    done
done
follower=$((leader % 3 + 1))
for ends in "$leader $follower" "$follower $leader"; do
    iptables -A OUTPUT -p tcp -m owner --gid-owner "6000${ends% *}" --dport "2${ends#* }80" -j CONNMARK --set-mark 1
done
iptables -A INPUT -m connmark --mark 1 -m statistic --mode random --probability "$loss" -j DROP

loads=()
for member in 1 2 3; do
    flags=(--address "127.0.0.1:2${member}79" --keys 2000 --value-bytes 10000 --connections 2 --streams 16)
    [[ "$member" != "$leader" ]] || flags+=(--compact-interval 3)
    # It warms up for a fifth of its time. Its check of the revision fails beside the other two loads.
    "$loader" put "${flags[@]}" --seconds "$((seconds * 5 / 6))" >/dev/null 2>&1 &
    loads+=("$!")
done
wait "${loads[@]}" || true
echo "$(iptables -L INPUT -vxn | awk '$3 == "DROP" { print $1 }') packets dropped"
for member in 1 2 3; do
    echo "member $member: $(metric "$member" etcd_server_proposals_applied_total) entries applied," \
        "$(metric "$member" etcd_server_proposals_failed_total) proposals failed," \
        "$(metric "$member" etcd_server_leader_changes_seen_total) leaders seen, the first included"
done
