# A value rots in the page file of a member that may not repair itself.
cluster 3 ETCD_SELF_REPAIR_LIMIT=0 ETCD_SCRUB_INTERVAL=1s
ID=$(member_id)
put victim precious
ETCDCTL_ENDPOINTS=$URL eventually has victim precious
systemctl restart ringd
# A checkpoint may move the value's page from memory, and so leave a corrupt copy unused.
rots() { corrupt precious m3/data/member/snap/db || true; ringctl alarm list | grep CORRUPT; }
eventually rots
check 'The CORRUPT alarm refuses writes' "$ID, started, $NAME"
eventually prints 'corrupt cluster' ringctl put refused write
step 1 >replace.log & replacing=$!
eventually grep ETCD_INITIAL_CLUSTER= replace.log
eventually step 2 # The unit restarts a member whose peers have not heard of it yet.
wait $replacing
step 3
eventually doctor_is_content
ETCDCTL_ENDPOINTS=$URL
eventually has victim precious
