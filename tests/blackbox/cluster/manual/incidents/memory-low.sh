# Long keys fill the index of a member with a small budget.
cluster 1 ETCD_MEMORY_BUDGET=64MiB
# A key of 1.5 MB, in base64. It is too long for an argument.
put_long_key() {
    printf '{"key":"%02000000d"}' "$1" | curl -sS --fail-with-body -H Expect: -d @- "$URL/v3/kv/put"
}
until prints 'database space exceeded' put_long_key $((++n)); do :; done
check 'the key index takes' 'memory-budget=[0-9]*MiB' NOSPACE
BUDGET=256MiB
step 1
step 2
verify 'is healthy'
eventually put_long_key 0
