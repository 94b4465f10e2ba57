# A controller of Kubernetes writes without end, and gets a FlowSchema; tests/k8s/recovery applies one to an apiserver.
# Another client gets a rate limit, which then turns out to be too low.
cluster 1
fields='[{"manager": "runaway", "apiVersion": "v1", "fieldsV1": {"f:data": {}}}]'
for ((count = 0; ; count++)); do
    ringctl put /registry/configmaps/shop/a "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"data\": $count,
        \"metadata\": {\"namespace\": \"shop\", \"managedFields\": $fields}}" || true
    sleep 0.2
done &>/dev/null &
controller=$!
check '^/registry/configmaps/shop/a  *runaway '
MANAGER=runaway API_USER=ann eventually step 1
grep -- '- configmaps$' flow-schema.yaml
kill "$controller"
# Ten puts of the key /jobs/1 on one connection.
burst() {
    curl -sS -d '{"key":"L2pvYnMvMQ=="}' "$URL/v3/kv/put?[1-10]"
}
while sleep 0.2; do burst || true; done &>/dev/null &
check '^/jobs/'
LIMITS=/jobs/=1 step 2
eventually prints 'too many requests' burst
check 'A flow is being limited'
put /other/1 served
LIMITS=/jobs/=10000 step 2
verify '^/jobs/ *[0-9.]* *0 '
