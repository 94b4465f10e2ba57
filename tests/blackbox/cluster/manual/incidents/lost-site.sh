# The source of a standby cluster is gone.
cluster 1
standby
on 1
crash
ETCDCTL_ENDPOINTS=$DESTINATION
eventually prints 'cluster is a standby' ringctl put refused write
check 'standby.*revision'
step 1
verify 'is open'
test "$(revision)" -gt 1000000000
