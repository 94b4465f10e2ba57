# node.sh appends this to the ClusterConfiguration of docs/start/kubernetes.md, and fills in OPEN_FILES.
kubernetesVersion: v1.34.3
imageRepository: kubernetes.invalid
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: 10.96.0.0/16}
proxy: {disabled: true}
# On a busy machine they would lose their leases, and exit.
controllerManager: {extraArgs: [{name: leader-elect, value: "false"}]}
scheduler: {extraArgs: [{name: leader-elect, value: "false"}]}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.77.0.1}
nodeRegistration: {imagePullPolicy: Never, taints: [], ignorePreflightErrors: [SystemVerification]}
timeouts: {controlPlaneComponentHealthCheck: 8m, kubernetesAPICall: 3m}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
oomScoreAdj: 0
maxOpenFiles: OPEN_FILES
resolvConf: /etc/resolv.conf
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%", imagefs.available: "0%"}
