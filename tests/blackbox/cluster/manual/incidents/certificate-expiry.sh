# The certificate of the client port has one day left.
issue() { # NAME DAYS [OPTION...]
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -days "$2" \
        -keyout "$1.key" -out "$1.crt" "${@:3}"
}
leaf=(-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.1.1 -addext basicConstraints=CA:FALSE)
issue ca 365
issue server 1 "${leaf[@]}"
issue new 365 "${leaf[@]}"
cluster 1
CERT=$PWD/server.crt KEY=$PWD/server.key
export ETCDCTL_ENDPOINTS=https://127.0.1.1:2379 ETCDCTL_CACERT=ca.crt
configure ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS=$ETCDCTL_ENDPOINTS "ETCD_CERT_FILE=$CERT" "ETCD_KEY_FILE=$KEY"
systemctl restart ringd
check 'A certificate expires soon'
step 1
eventually doctor_is_content
