# The backup process dies, and misses a write.
cluster 1
systemctl start ringd-backup
await_backup
stale=$(revision)
signal KILL ringd-backup
put missed this
check " to $stale "
step 1
verify "$stale to $(revision) "
