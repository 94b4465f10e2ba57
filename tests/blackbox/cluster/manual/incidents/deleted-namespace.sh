# The writes with which Kubernetes deletes a namespace. tests/k8s/recovery has the runs with real controllers.
cluster 1
NAMESPACE=shop
systemctl start ringd-backup
await_backup
settings='{"apiVersion":"v1","kind":"ConfigMap","metadata":{"uid":"2"}}'
namespace='"apiVersion":"v1","kind":"Namespace","metadata":'
put /registry/namespaces/shop "{$namespace"'{"uid":"1"}}'
put /registry/configmaps/shop/settings "$settings"
put /registry/namespaces/shop "{$namespace"'{"uid":"1","deletionTimestamp":"2026-01-31T09:30:00Z"}}'
eventually ringctl del /registry/configmaps/shop/settings
eventually ringctl del /registry/namespaces/shop
await_backup
ringctl compaction latest --command-timeout=60s
check terminating delete
step 1
verify 'kind: Namespace'
fails grep deletionTimestamp shown
eventually has /registry/configmaps/shop/settings "$settings"
