# A prefix is deleted, and the cluster's history is compacted.
cluster 1
PREFIX=/app/
put /app/config precious
systemctl start ringd-backup
await_backup
TIME=$(date -u +%FT%T.%6NZ)
eventually ringctl del --prefix $PREFIX
put unrelated write
await_backup
ringctl compaction latest --command-timeout=60s
check 'delete .*"/app/config"'
step 1 >reverted
grep 'Reverted 1 of 1 keys' reverted
verify precious
eventually has unrelated write
# The cure stays short.
test "$(declare -f $page/{check,commands}-1 | grep -c ringctl)" -le 3
