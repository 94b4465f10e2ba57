// Package recovery deletes namespaces on a real control plane, and brings them back with ringctl while the controllers
// run. It also moves a control plane's store to a standby cluster, runs a trial beside its etcd, limits a runaway
// client, and fills the quota. It needs kube-apiserver, kube-controller-manager and kubectl in the directory
// KUBERNETES_BINARIES, and is skipped without that variable.
package recovery

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/cluster"
	"ringd.test/launcher"
)

const (
	timeout    = 3 * time.Minute
	pollPeriod = 500 * time.Millisecond
	// logTailBytes is how much of each log a failed test prints.
	logTailBytes = 4000
)

const kubeconfig = `
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority: apiserver.crt}}]
users: [{name: test, user: {token: %s}}]
`

const encryptionConfig = `
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers: [{aescbc: {keys: [{name: key1, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]
`

// controlPlane has no scheduler and no nodes, so its Pods stay pending.
type controlPlane struct {
	t         *testing.T
	binaries  string
	directory string
	// endpoint is the address of the ringd member.
	endpoint string
	// address and token are the apiserver's.
	address, token string
}

func startControlPlane(t *testing.T) *controlPlane {
	p := newControlPlane(t)
	p.startAPIServer("--etcd-servers=http://" + p.endpoint)
	return p
}

// newControlPlane starts only the store.
func newControlPlane(t *testing.T, flags ...string) *controlPlane {
	binaries := os.Getenv("KUBERNETES_BINARIES")
	if binaries == "" {
		t.Skip("KUBERNETES_BINARIES is not set; scripts/soak recovery runs this test")
	}
	endpoint := cluster.Start(t, 1, flags...)[0].Address
	p := &controlPlane{t: t, binaries: binaries, directory: t.TempDir(), endpoint: endpoint}
	p.address, p.token = launcher.Reserve(t), rand.Text()
	p.write("kubeconfig", fmt.Sprintf(kubeconfig, p.address, p.token))
	p.write("tokens", p.token+",admin,admin,system:masters\n")
	p.write("encryption", encryptionConfig)
	p.write("signing.key", newSigningKey(t))
	return p
}

func (p *controlPlane) startAPIServer(storeFlags ...string) *exec.Cmd {
	host, port, err := net.SplitHostPort(p.address)
	require.NoError(p.t, err)
	command := p.command("kube-apiserver", append(storeFlags,
		"--cert-dir=.", "--bind-address="+host, "--secure-port="+port,
		"--advertise-address="+host, "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
		"--token-auth-file=tokens", "--authorization-mode=RBAC", "--encryption-provider-config=encryption",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=signing.key",
		"--service-account-signing-key-file=signing.key")...)
	p.start(command)
	p.waitUntil("the apiserver is ready", func() bool { return p.succeeds("get", "--raw=/readyz") })
	return command
}

func (p *controlPlane) startControllers() {
	p.start(p.command("kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false",
		"--service-account-private-key-file=signing.key", "--root-ca-file=apiserver.crt"))
}

func newSigningKey(t *testing.T) string {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	encoded, err := x509.MarshalECPrivateKey(key)
	require.NoError(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: encoded}))
}

func (p *controlPlane) write(name, content string) {
	require.NoError(p.t, os.WriteFile(filepath.Join(p.directory, name), []byte(content), 0o600))
}

// command has an environment of its own, so that no kubeconfig or proxy of the machine applies.
func (p *controlPlane) command(program string, arguments ...string) *exec.Cmd {
	command := exec.Command(filepath.Join(p.binaries, program), arguments...)
	command.Dir, command.Env = p.directory, []string{"HOME=" + p.directory, "KUBECONFIG=kubeconfig"}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// start runs a command until the end of the test.
func (p *controlPlane) start(command *exec.Cmd) {
	log, err := os.Create(filepath.Join(p.directory, filepath.Base(command.Path)+".log"))
	require.NoError(p.t, err)
	defer log.Close()
	command.Stderr = log
	require.NoError(p.t, command.Start())
	p.t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
		if text, _ := os.ReadFile(log.Name()); p.t.Failed() {
			p.t.Logf("end of %s:\n%s", log.Name(), text[max(0, len(text)-logTailBytes):])
		}
	})
}

func (p *controlPlane) succeeds(arguments ...string) bool {
	return p.command("kubectl", arguments...).Run() == nil
}

// kubectl runs a command that must succeed, with input on its standard input.
func (p *controlPlane) kubectl(input string, arguments ...string) string {
	var stderr strings.Builder
	command := p.command("kubectl", arguments...)
	command.Stdin, command.Stderr = strings.NewReader(input), &stderr
	output, err := command.Output()
	require.NoError(p.t, err, "kubectl %v: %s", arguments, stderr.String())
	return string(output)
}

func (p *controlPlane) waitUntil(what string, condition func() bool) {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(pollPeriod) {
		require.True(p.t, time.Now().Before(deadline), "timed out waiting until %s", what)
	}
}

type object struct {
	Kind     string
	Metadata struct {
		Name, UID, ResourceVersion, DeletionTimestamp string
		OwnerReferences                               []struct{ UID string }
	}
}

// objects returns the Namespace and its objects by kind and name.
func (p *controlPlane) objects(namespace string) map[string]object {
	const resources = "configmaps,controllerrevisions,deployments,endpoints,endpointslices,persistentvolumeclaims," +
		"pods,replicasets,secrets,serviceaccounts,services,statefulsets,widgets"
	objects := map[string]object{}
	for _, selection := range [][]string{
		{"get", resources, "--namespace", namespace},
		{"get", "namespaces", "--field-selector=metadata.name=" + namespace},
	} {
		var list struct{ Items []object }
		require.NoError(p.t, json.Unmarshal([]byte(p.kubectl("", append(selection, "--output=json")...)), &list))
		for _, item := range list.Items {
			objects[item.Kind+"/"+item.Metadata.Name] = item
		}
	}
	return objects
}
