# A tenant reaches the quota that all tenants have.
cluster 1
PREFIX=/tenants/ann/ LIMIT=--keys=10
eventually ringctl quota set '/tenants/*/' --keys 1 --bytes 1MiB
put ${PREFIX}1 one
eventually prints 'would exceed its quota' ringctl put ${PREFIX}2 two
check "$PREFIX.*100.0%"
step 1
verify "$PREFIX.* 1 MiB .* 10.0%"
put ${PREFIX}2 two
