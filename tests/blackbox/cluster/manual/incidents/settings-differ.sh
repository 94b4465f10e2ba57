# One member has kept a limit that the others have given up.
cluster 3
configure ETCD_MAX_TXN_OPS=256
systemctl restart ringd
check "The members' settings differ" 'max-txn-ops is 256 on m3; 128 on m1, m2'
SETTING=ETCD_MAX_TXN_OPS=128
step 1
eventually doctor_is_content
