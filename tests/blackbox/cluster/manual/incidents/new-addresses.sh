# The power fails while member 1 lacks the last write, and the machines return as 127.0.2.N.
cluster 3 "ETCD_INITIAL_CLUSTER_STATE=$state"
lease=$(eventually ringctl lease grant 600 | cut -d' ' -f2)
put leased here --lease "$lease"
members() {
    eventually ringctl member list | cut -d, -f1-3
}
members_before=$(members)
on 1
crash
put last write
revision_before=$(revision)
for n in 2 3; do on $n; crash; done

MEMBERS=${MEMBERS//127.0.1./127.0.2.}
ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS//127.0.1./127.0.2.}
move() {
    on "$1"
    OLD=127.0.1.$1 NEW=127.0.2.$1
    check "ETCD_LISTEN_PEER_URLS=http://$OLD:2380" snap/db
    step 1
    step 2
    eventually logged "${2:-this member and a peer have moved}"
}
# An old member that was left running keeps its copy from serving at the new URL.
on 2
cp -a "$machine" original
machine=$PWD/original configure "ETCD_DATA_DIR=$PWD/original/data"
machine=$PWD/original systemctl start --no-block ringd
eventually curl -sf "$PEER_URL/members"
move 2 'still runs at its old peer URL'
readyz_names_the_original() {
    curl -s http://127.0.2.2:2379/readyz | grep 'still runs at its old peer URL'
}
eventually readyz_names_the_original
crash
machine=$PWD/original crash
# The third machine arrives only after its URL has been stored.
move 1
on 2
systemctl start --no-block ringd
ETCDCTL_ENDPOINTS=http://127.0.2.1:2379 eventually has last write
step 3
move 3

eventually doctor_is_content
fails grep -F 127.0.1. shown
[[ $(members) = "$members_before" && $(revision) = "$revision_before" ]]
for n in 1 2 3; do
    ETCDCTL_ENDPOINTS=http://127.0.2.$n:2379 eventually has leased here
    ETCDCTL_ENDPOINTS=http://127.0.2.$n:2379 eventually ringctl lease keep-alive --once "$lease"
done

# The stored URLs are enough from now on.
for n in 1 2 3; do on $n; systemctl stop ringd; done
for n in 1 2 3; do on $n; systemctl start --no-block ringd; done
eventually ringctl endpoint health
fails grep 'have moved' m*/ringd.log
