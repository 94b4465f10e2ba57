# A tenant reaches the quota that all tenants have.
cluster 1
PREFIX=/tenants/ann/ BYTES=1MiB KEYS=10
eventually ringctl quota set '/tenants/*/' --keys 1
put ${PREFIX}1 one
eventually prints 'would exceed its quota' ringctl put ${PREFIX}2 two
check "$PREFIX.*100.0%"
step 1
verify "$PREFIX.* 10.0%"
put ${PREFIX}2 two
