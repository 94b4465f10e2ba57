# The replicator stops twice. The second time, the source compacts what the standby lacks.
cluster 1
standby
systemctl stop ringd-replicate
put missed once
step 1
ETCDCTL_ENDPOINTS=$DESTINATION eventually has missed once

systemctl stop ringd-replicate
for value in twice thrice often; do put missed $value; done
ringctl compaction latest --command-timeout=60s
step 1
check 'cannot follow this source'
step 2
step 3
step 1
verify 'lag_seconds 0'
ETCDCTL_ENDPOINTS=$DESTINATION eventually has missed often
