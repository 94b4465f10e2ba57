# Writes to the WAL take over a second for as long as it is at its first path.
segment=$PWD/m1/data/member/wal/0000000000000000-0000000000000000.wal
calls=pwrite64,pwritev,pwritev2
wrapper=(strace -D -f --seccomp-bpf -o /dev/null -P "$segment" --trace=$calls --inject=$calls:delay_enter=1100ms)
cluster 1 ETCD_IO_DRIVER=epoll
check 'A disk is slow'
logged 'slow fdatasync'
mkdir fast
mount -t tmpfs tmpfs fast
WAL_DIR=$PWD/fast/wal
step 1
grep -x "ReadWritePaths=$WAL_DIR" m1/etc/systemd/system/ringd.service.d/wal.conf
eventually doctor_is_content disk-latency
