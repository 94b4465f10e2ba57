# A member without authentication listens on all addresses of the test's network namespace.
cluster 1 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_BCRYPT_COST=4
check 'The client port is open'
echo secret >password
step 1
eventually doctor_is_content
eventually prints 'user name is empty' ringctl get kept
export ETCDCTL_USER=root:secret
