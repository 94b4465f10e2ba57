# A single member finds an entry of its WAL corrupt. Later it loses the whole WAL.
cluster 1
put victim precious
put later write
put last write
crash
corrupt precious m1/data/member/wal/*.wal
fails systemctl start ringd
check 'corrupt'
step 1 || test $? = 7
TOKEN=salvaged
page=restore-cluster step 2
page=restore-cluster step 3
verify 'is healthy' 'Authentication Status: false'
eventually has later write
test "$(revision)" -gt 1000000000

put newer write
systemctl stop ringd
rm -r m1/data/member/wal snapshot.db
fails systemctl start ringd
logged 'the WAL is missing'
step 1 || test $? = 7
grep ^entries losses.txt
prints 'has no WAL' ringctl set-aside --data-dir m1/data
ringctl set-aside --data-dir m1/data --without-wal
page=restore-cluster step 2
page=restore-cluster step 3
eventually has newer write
