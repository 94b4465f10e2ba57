# Events fill a volume that is smaller than the quota.
mkdir -p m1/data
mount -t tmpfs -o size=64m tmpfs m1/data
cluster 1
PREFIX=/registry/events/
fill() {
    until prints 'database space exceeded' put_large "$PREFIX$((++n))"; do :; done
    sleep 2 # The first refusals can be transient.
    fails put_large "$PREFIX$((++n))" && shows check-1 'A disk is full' "    $PREFIX "
}
until fill; do :; done
logged 'the file system of .* is full'
step 1
eventually doctor_is_content
eventually put_large again
logged 'disk space is available again'
