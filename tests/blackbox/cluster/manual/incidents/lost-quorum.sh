# Two of three members are gone for good.
cluster 3
on 1
ETCDCTL_ENDPOINTS=$URL eventually has kept here
for n in 2 3; do on $n; crash; done
on 1
check '0 of 3 voters healthy' 'APPLIED INDEX'
curl -s "$URL/metrics" | grep "^etcd_server_proposals_applied_total [1-9]"
step 1
step 2
verify '1 of 1 voter' leader
test -f m1/data.*/snap/db.ringd
fails grep FORCE m1/etc/default/ringd
