# A cluster that was compacted before its backup began loses all keys, and one member its data.
cluster 3
for colour in red green blue; do put colour $colour; done
ringctl compaction latest --command-timeout=60s
systemctl start ringd-backup
await_backup
put colour yellow
await_backup
good=$(revision) TIME=$(date -u +%FT%T.%6NZ) TOKEN=restored
eventually ringctl del --all
await_backup
check " to $(revision) "
crash
rm -r m3/data/member
prints "Restored revision $good " step 1
for n in 1 2 3; do on $n; step 2; done
for n in 1 2 3; do on $n; step 3; done
verify '3 of 3 voters healthy' 'revision [0-9]\{13,14\}\b'
eventually has colour yellow
eventually prints compacted ringctl get colour --rev "$good"
