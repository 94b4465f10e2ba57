# A continuous backup of a kubeadm cluster's ringd or etcd to a bucket; see docs/operating/backup.md. Set the image and
# the URL, and create the secret first:
#
#   kubectl -n kube-system create secret generic ringd-backup \
#       --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=... --from-literal=AWS_REGION=... \
#       --from-literal=AGE_RECIPIENT=age1...
#
# Instead of AWS_*, an az:// URL needs AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_SAS_TOKEN, and a gs:// URL needs
# --from-file=GOOGLE_SERVICE_ACCOUNT_KEY=key.json. For a private CA, add --from-file=ca.crt and
# --from-literal=SSL_CERT_FILE=/bucket/ca.crt.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringd-backup
  namespace: kube-system
spec:
  # A target has one writer.
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: ringd-backup
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringd-backup
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-cluster-critical
      nodeSelector:
        node-role.kubernetes.io/control-plane: ""
      tolerations:
        - key: node-role.kubernetes.io/control-plane
          effect: NoSchedule
      containers:
        - name: backup
          # Load the image on the nodes, or name your own registry and remove the pull policy.
          image: ringd.invalid/ringd:0.6.0
          imagePullPolicy: Never
          command:
            - ringctl
            - backup
            - run
            - s3://BUCKET/PREFIX
            # List all members here to keep the backup going while this node's member is down.
            # ringctl takes brackets around an IPv4 address too.
            - --endpoints=https://[$(NODE_IP)]:2379
            - --cacert=/pki/ca.crt
            - --cert=/pki/client.crt
            - --key=/pki/client.key
            - --recipient=$(AGE_RECIPIENT)
            - --spool-dir=/spool
            - --listen-metrics=[::]:2382
          env:
            - name: NODE_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
          envFrom:
            - secretRef:
                name: ringd-backup
          ports:
            - name: metrics
              containerPort: 2382
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            # Only root can read kubeadm's client key.
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - {name: ca, mountPath: /pki/ca.crt, readOnly: true}
            - {name: cert, mountPath: /pki/client.crt, readOnly: true}
            - {name: key, mountPath: /pki/client.key, readOnly: true}
            - {name: bucket-ca, mountPath: /bucket, readOnly: true}
            - {name: spool, mountPath: /spool}
      # Single files, because their directory also has the key of the CA.
      volumes:
        - name: ca
          hostPath: {path: /etc/kubernetes/pki/etcd/ca.crt, type: File}
        - name: cert
          hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.crt, type: File}
        - name: key
          hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.key, type: File}
        - name: bucket-ca
          secret: {secretName: ringd-backup, optional: true, items: [{key: ca.crt, path: ca.crt}]}
        - name: spool
          emptyDir: {}
