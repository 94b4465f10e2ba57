# All members crash, and find the same entry of their WALs corrupt.
cluster 3
put victim precious
put later write
put last write
for n in 1 2 3; do on $n; ETCDCTL_ENDPOINTS=$URL eventually has last write; done
for n in 1 2 3; do on $n; crash; corrupt precious m$n/data/member/wal/*.wal; done
for n in 1 2 3; do on $n; systemctl start --no-block ringd; done
for n in 1 2 3; do on $n; eventually logged 'this member has lost WAL entries'; done
for n in 1 2 3; do on $n; check 'has lost WAL entries'; done
logged 'setting the WAL'
step 1 || test $? = 7
TOKEN=salvaged
for n in 1 2 3; do on $n; page=restore-cluster step 2; done
for n in 1 2 3; do on $n; page=restore-cluster step 3; done
verify 127.0.1.{1,2,3}':2379 is healthy'
eventually has later write
