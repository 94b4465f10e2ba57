# A client writes without end. It gets a rate limit, which then turns out to be too low.
cluster 1
# Ten puts of the key /jobs/1 on one connection.
burst() {
    curl -sS -d '{"key":"L2pvYnMvMQ=="}' "$URL/v3/kv/put?[1-10]"
}
while sleep 0.2; do burst || true; done &>/dev/null &
check '^/jobs/'
LIMITS=/jobs/=1 step 1
eventually prints 'too many requests' burst
check 'A flow is being limited'
put /other/1 served
LIMITS=/jobs/=10000 step 1
verify '^/jobs/ *[0-9.]* *0 '
