# What the incidents share: machines, stand-ins for their system commands, and ways to run the blocks of `$page`.
#
# Machine N is the directory mN and the address 127.0.1.N. Each cluster has the key `kept`, which must survive.

set -E
trap '(($? == 0)) || tail -n 8 m*/*.log' EXIT
BACKUP_URL=$PWD/backups

# Machines

# Makes machine $1 the current one, and sets the runbooks' variables for its member.
on() {
    NAME=m$1 machine=$PWD/m$1 URL=http://127.0.1.$1:2379 PEER_URL=http://127.0.1.$1:2380
}

configure() {
    printf '%s\n' "$@" >>"$machine/etc/default/ringd"
}

# Configures the current machine as one of $MEMBERS, with further settings.
provision() {
    mkdir -p "$machine/etc/default"
    configure "ETCD_NAME=$NAME" "ETCD_DATA_DIR=$machine/data" "ETCD_INITIAL_CLUSTER=$MEMBERS" \
        ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS="$URL" ETCD_{LISTEN,INITIAL_ADVERTISE}_PEER_URLS="$PEER_URL" \
        ETCD_CORES=1 ETCD_MEMORY_BUDGET=256MiB ETCD_ELECTION_TIMEOUT=3000 "$@"
}

# Starts a cluster of $1 members, with further settings. The last machine stays the current one.
cluster() {
    MEMBERS=$(seq "$1" | sed 's|.*|m&=http://127.0.1.&:2380|' | paste -sd,)
    export ETCDCTL_ENDPOINTS=$(seq -s, -f http://127.0.1.%g:2379 "$1")
    for n in $(seq "$1"); do
        on "$n"
        provision "${@:2}"
        systemctl start --no-block ringd
    done
    eventually ringctl endpoint health
    put kept here
}

# Starts machine 2 as the standby cluster of a single member.
standby() {
    on 2
    DESTINATION=$URL
    MEMBERS=$NAME=$PEER_URL provision
    systemctl start ringd
    systemctl start ringd-replicate
    ETCDCTL_ENDPOINTS=$DESTINATION eventually has kept here
}

# Sends a signal to a unit, by default to the member.
signal() {
    kill "-$1" "$(cat "$machine/${2:-ringd}.pid")" 2>/dev/null
}

crash() {
    signal KILL
    systemctl stop ringd
}

# Overwrites the start of each occurrence of the text $1 in the file $2.
corrupt() {
    local offsets offset
    offsets=$(grep -abo "$1" "$2")
    for offset in $offsets; do
        printf '####' | dd of="$2" bs=1 seek="${offset%:*}" conv=notrunc status=none
    done
}

# Stand-ins

# The command that members run under.
wrapper=()

exec_unit() {
    case $1 in
        ringd) exec "${wrapper[@]}" env $(cat "$machine/etc/default/ringd") ringd ;;
        ringd-backup) exec ringctl backup run "$BACKUP_URL" --flush-interval=1s --spool-dir=. ;;
        ringd-replicate) exec ringctl replicate --to="$DESTINATION" --listen-metrics=127.0.0.1:2383 --spool-dir=. ;;
    esac
}

systemctl() {
    local unit=${*: -1}
    case $1 in
        daemon-reload) ;;
        restart) systemctl stop "$unit" && systemctl start "$unit" ;;
        stop)
            signal TERM "$unit" || return 0
            while signal 0 "$unit"; do sleep 0.1; done
            ;;
        start)
            : >"$machine/$unit.log"
            exec_unit "$unit" &>>"$machine/$unit.log" &
            echo $! >"$machine/$unit.pid"
            # As with Type=notify, wait for the member unless --no-block precedes its name.
            while [[ $2 = ringd ]] && ! logged 'ready to serve client requests'; do
                signal 0 || return 1
                sleep 0.1
            done
            ;;
        *) return 1 ;;
    esac
}

journalctl() {
    tail -n "${4:-+1}" "$machine/$2.log"
}

# The tests have no user `ringd`.
chown() {
    test -d "${*: -1}"
}

# Conditions

eventually() {
    local deadline=$((SECONDS + 120))
    until "$@"; do
        ((SECONDS < deadline)) || { echo "timed out: $*" >&2; return 1; }
        sleep 0.5
    done
}

fails() {
    ! "$@"
}

# Whether a command prints the pattern $1, whatever its exit code.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    echo "$output"
    grep -q -- "$1" <<<"$output"
}

logged() {
    grep -q "$1" "$machine/${2:-ringd}.log"
}

put() {
    eventually ringctl put "$@"
}

put_large() {
    head -c 500000 /dev/urandom | ringctl put "$1"
}

has() {
    local value
    value=$(ringctl get "$1" --print-value-only) && [[ $value = "$2" ]]
}

revision() {
    eventually ringctl get kept -w fields | sed -n 's/^"Revision" : //p'
}

member_id() {
    eventually ringctl member list | sed -n "s/, started, $NAME,.*//p"
}

await_backup() {
    eventually prints " to $(revision) " ringctl backup list "$BACKUP_URL"
}

# Blocks

# Runs a block, of which every command must succeed, and confirms its prompt.
block() {
    echo "$page/$1" >>executed
    "$page/$1" <<<y
}

# Runs block $1 of "Commands".
step() {
    ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s block "commands-$1"
}

# Whether the block $1 prints all the further patterns. Its commands may fail, but not because they are malformed.
shows() {
    local pattern
    block "$1" &>shown || true
    cat shown
    fails grep -E 'unknown (flag|command)|unexpected argument|command not found|conflicting' shown || exit 1
    for pattern in "${@:2}"; do grep -q -- "$pattern" shown || return 1; done
}

check() {
    eventually shows check-1 "$@"
}

verify() {
    eventually shows verification-1 "$@"
}

# Whether the doctor runs all its checks without a finding. A busy test machine may cause those about latency, so they
# count only if $1 names one.
doctor_is_content() {
    shows verification-1 'checks passed\.' || return 1
    ! grep -o '\[[a-z-]*\]$' shown | grep -qv latency && ! grep -qF "[${1:-none}]" shown
}

finish() {
    local name
    for name in $(compgen -A function "$page/"); do
        grep -qx "$name" executed || { echo "$name was not executed" >&2; return 1; }
    done
    eventually has kept here
    put written afterwards
    echo "the incident is over"
}
