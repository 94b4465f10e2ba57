# The leader's writes to its WAL take 80 ms.
segment=$PWD/m3/data/member/wal/0000000000000000-0000000000000000.wal
calls=pwrite64,pwritev,pwritev2
wrapper=(strace -D -f --seccomp-bpf -o /dev/null -P "$segment" --trace=$calls --inject=$calls:delay_enter=80ms)
cluster 3 ETCD_IO_DRIVER=epoll
eventually ringctl move-leader "$(member_id)"
for n in $(seq 30); do ETCDCTL_ENDPOINTS=$URL put slow "$n"; done
check '^Writes  *In the last minute a write took' 'disk of m3\.$\|^ *\(of \)\?m3\.$'
on 1
ID=$(member_id)
step 1
verify '^m1 .* leader '
