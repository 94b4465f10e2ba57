# Events fill the quota twice. The second alarm outlives a restart, and must be disarmed.
cluster 1 ETCD_QUOTA_BACKEND_BYTES=8000000
PREFIX=/registry/events/
fill() {
    until prints 'database space exceeded' put_large "$PREFIX$((++n))"; do :; done
    prints NOSPACE ringctl alarm list
}
eventually fill
check "    $PREFIX " NOSPACE
prints 'compacted revision' step 1
eventually put_large again

eventually fill
systemctl restart ringd
eventually ringctl del --prefix $PREFIX
step 2
block commands-3 # It has its own timeout.
verify 'is healthy'
eventually put_large again
# The cure stays short.
test "$(declare -f $page/commands-{1,2} | grep -c ringctl)" -le 2
