# Member 3 is down while the others are restored with the cluster's own token, and then returns.
cluster 3
ringctl snapshot save snapshot.db --endpoints "$URL" --command-timeout=60s
put undone write
for n in 1 2 3; do on $n; crash; done
for n in 1 2; do
    on $n
    ringctl set-aside --data-dir "$machine/data"
    ringctl snapshot restore snapshot.db --data-dir "$machine/data" --name "$NAME" --keep-revisions \
        --initial-advertise-peer-urls "$PEER_URL" --initial-cluster "$MEMBERS"
    systemctl start --no-block ringd
done
on 3
systemctl start --no-block ringd
check 'was restored without this member'
step 1
# The restored cluster has never seen this member run, so it may simply join.
configure ETCD_INITIAL_CLUSTER_STATE=existing
systemctl start ringd
verify '3 of 3 voters healthy'
ETCDCTL_ENDPOINTS=$URL eventually has undone ''
