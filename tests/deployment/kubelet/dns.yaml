# Only the namespace `cached` has a DNS cache, as all had under older versions of kubeadm. Nothing is forwarded.
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: |
    .:53 {
      health
      ready
      kubernetes cluster.local in-addr.arpa {
        ttl 30
      }
      cache 30 cached.svc.cluster.local
    }
