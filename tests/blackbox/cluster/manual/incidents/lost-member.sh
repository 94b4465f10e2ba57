# A member crashes and loses its data.
cluster 3
ID=$(member_id)
crash
rm -r m3/data/member
fails systemctl start ringd
logged 'has already been bootstrapped'
check '2 of 3 voters healthy' "$ID, started, $NAME, $PEER_URL"
step 1
step 2 >replace.log & replacing=$!
eventually grep ETCD_INITIAL_CLUSTER= replace.log
MEMBERS=$(sed -n 's/^ETCD_INITIAL_CLUSTER="\(.*\)"/\1/p' replace.log)
eventually step 3 # The unit restarts a member whose peers have not heard of it yet.
wait $replacing
grep "has replaced $ID" replace.log
verify '3 of 3 voters healthy'
ETCDCTL_ENDPOINTS=$URL
