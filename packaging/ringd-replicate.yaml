# Replicates a ringd or etcd cluster to a standby cluster; see docs/operating/standby-cluster.md. Delete it after a switchover.
# Set the image and the endpoints, and create the secrets first:
#
#   kubectl create secret generic ringd-source --from-file=ca.crt --from-file=client.crt --from-file=client.key
#   kubectl create secret generic ringd-destination --from-file=ca.crt --from-file=client.crt --from-file=client.key
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringd-replicate
spec:
  # A second replica waits as a spare.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: ringd-replicate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: ringd-replicate
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
      containers:
        - name: replicate
          # Load the image on the nodes, or name your own registry and remove the pull policy.
          image: ringd.invalid/ringd:0.6.0
          imagePullPolicy: Never
          command:
            - ringctl
            - replicate
            - --endpoints=https://SOURCE-1:2379,https://SOURCE-2:2379,https://SOURCE-3:2379
            - --cacert=/source/ca.crt
            - --cert=/source/client.crt
            - --key=/source/client.key
            - --to=https://DESTINATION-1:2379,https://DESTINATION-2:2379,https://DESTINATION-3:2379
            - --dest-cacert=/destination/ca.crt
            - --dest-cert=/destination/client.crt
            - --dest-key=/destination/client.key
            - --spool-dir=/spool
            - --listen-metrics=[::]:2383
          ports:
            - name: metrics
              containerPort: 2383
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - {name: source, mountPath: /source, readOnly: true}
            - {name: destination, mountPath: /destination, readOnly: true}
            - {name: spool, mountPath: /spool}
      volumes:
        - name: source
          secret: {secretName: ringd-source, defaultMode: 0440}
        - name: destination
          secret: {secretName: ringd-destination, defaultMode: 0440}
        - name: spool
          emptyDir: {}
