# A member restarts without the volume of its WAL.
cluster 3
systemctl stop ringd
mv m3/data/member/wal unmounted
fails systemctl start ringd
put missed this
check '2 of 3 voters healthy' 'the WAL is missing'
mv -T unmounted m3/data/member/wal
step 1
verify 127.0.1.{1,2,3}':2379 is healthy'
ETCDCTL_ENDPOINTS=$URL eventually has missed this
