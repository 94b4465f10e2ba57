# One member's clock is 25 seconds ahead.
timedatectl() {
    [[ $* = 'set-ntp true' ]] && echo 0 >"$clock_offset"
}
cluster 3
echo 25 >"$clock_offset"
configure "LD_PRELOAD=$clock_library" "CLOCK_OFFSET=$clock_offset"
systemctl restart ringd
check 'clocks differ' 'm3: +2'
step 1
eventually doctor_is_content
