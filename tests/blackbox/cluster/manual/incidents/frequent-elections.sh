# Each member in turn freezes for longer than the election timeout.
cluster 3 ETCD_ELECTION_TIMEOUT=1000
until curl -s "$URL/metrics" | grep -E '^ringd_recent_leader_changes ([4-9]|1[0-9])'; do
    for n in 1 2 3; do
        on $n
        signal STOP
        ETCDCTL_ENDPOINTS=127.0.1.$((n % 3 + 1)):2379 put frozen $n
        signal CONT
        eventually ringctl endpoint health
    done
done
check 'Elections are frequent' '"cause":"timeout"'
TIMEOUT_MS=5000
for n in 1 2 3; do on $n; step 1; done
eventually doctor_is_content
