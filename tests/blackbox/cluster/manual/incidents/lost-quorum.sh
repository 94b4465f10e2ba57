# Two of three members are gone for good.
cluster 3
on 1
ETCDCTL_ENDPOINTS=$URL eventually has kept here
for n in 2 3; do on $n; crash; done
on 1
check '0 of 3 voters healthy' '^Survivor  m1 '
seen=$(ringctl --endpoints "$URL" get kept --consistency=s -w json | grep -oP '"revision":\K[0-9]+')
prints 'has restarted as the only voter' step 1
ETCDCTL_ENDPOINTS=$URL
eventually doctor_is_content
eventually prints compacted ringctl get kept --rev "$seen"
