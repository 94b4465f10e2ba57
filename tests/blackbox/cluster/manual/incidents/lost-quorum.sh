# Two of three members are gone for good.
cluster 3
on 1
ETCDCTL_ENDPOINTS=$URL eventually has kept here
for n in 2 3; do on $n; crash; done
on 1
check '0 of 3 voters healthy' '^Survivor  m1 '
step 1
ETCDCTL_ENDPOINTS=$URL eventually prints 'force-new-cluster is still set' ringctl doctor --duration=200ms
step 2
ETCDCTL_ENDPOINTS=$URL
eventually doctor_is_content
test -f m1/data.*/snap/db.ringd
fails grep FORCE m1/etc/default/ringd
