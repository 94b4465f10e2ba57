# A switchover fences the source, and then its destination is lost.
cluster 1
standby
step 1
eventually prints 'cluster is fenced' ringctl put refused write
check 'is fenced' 'is open'
crash
step 2
verify 'is open'
