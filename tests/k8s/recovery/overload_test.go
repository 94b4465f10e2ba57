package recovery

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/ringctl"
	"ringd.test/launcher"
)

const (
	// The apiserver's own schema for kube-system precedes most others, so this account is the hardest to limit.
	runawayUser    = "system:serviceaccount:kube-system:runaway"
	runawayWorkers = 32
	// storeDelay makes a client's rate depend on its concurrency rather than on the machine's CPUs.
	storeDelay = 40 * time.Millisecond
	// editsPerPhase is the number of a bystander's edits during which the runaway's writes are counted.
	editsPerPhase = 20
)

// The steps of the runbook, in the order of their blocks.
const (
	listRequests = iota
	printLimit
	applyLimit
	stopWrites
	removeLimit
)

// delayed returns the address of a proxy that delays everything that is sent to target, while isSlow is set.
func delayed(t *testing.T, target string, isSlow *atomic.Bool) string {
	listener, err := net.Listen("tcp", launcher.Reserve(t))
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	relay := func(to, from net.Conn, delay time.Duration) {
		defer to.Close()
		buffer := make([]byte, 1<<20)
		for length, err := from.Read(buffer); err == nil; length, err = from.Read(buffer) {
			if isSlow.Load() {
				time.Sleep(delay)
			}
			_, _ = to.Write(buffer[:length])
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			if server, err := net.Dial("tcp", target); err == nil {
				go relay(server, client, storeDelay)
				go relay(client, server, 0)
			}
		}
	}()
	return listener.Addr().String()
}

// apiClient changes an annotation of its own on objects.
type apiClient struct {
	http                    *http.Client
	address, token, manager string
}

func (p *controlPlane) client(token, manager string) apiClient {
	certificate, err := os.ReadFile(filepath.Join(p.directory, "apiserver.crt"))
	require.NoError(p.t, err)
	roots := x509.NewCertPool()
	require.True(p.t, roots.AppendCertsFromPEM(certificate))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	return apiClient{&http.Client{Transport: transport}, p.address, token, manager}
}

// edit returns the HTTP status, or 0 if there is no response.
func (c apiClient) edit(t *testing.T, object string) int {
	url := fmt.Sprintf("https://%s/api/v1/namespaces/default/%s?fieldManager=%s", c.address, object, c.manager)
	patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, c.manager, rand.Text())
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPatch, url, strings.NewReader(patch))
	if err != nil {
		return 0
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	request.Header.Set("Content-Type", "application/merge-patch+json")
	response, err := c.http.Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode
}

// runAway edits ConfigMaps until the test ends, and counts the successes. It ignores Retry-After.
func (p *controlPlane) runAway(client apiClient) *atomic.Int64 {
	// The apiserver never records the managers of an object that was created without any field.
	const configMap = `{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c%d"}, "data": {"a": "b"}}`
	var items []string
	for worker := range runawayWorkers {
		items = append(items, fmt.Sprintf(configMap, worker))
	}
	p.kubectl(strings.Join(items, "\n"), "create", "--filename=-")
	var writes atomic.Int64
	var workers sync.WaitGroup
	for worker := range runawayWorkers {
		workers.Go(func() {
			for p.t.Context().Err() == nil {
				if client.edit(p.t, fmt.Sprintf("configmaps/c%d", worker)) == http.StatusOK {
					writes.Add(1)
				} else {
					time.Sleep(storeDelay)
				}
			}
		})
	}
	p.t.Cleanup(workers.Wait)
	return &writes
}

// runbookStep runs a block of the overload runbook, and returns its output.
func (p *controlPlane) runbookStep(step int) string {
	page, err := os.ReadFile("../../../docs/runbooks/overload.md")
	require.NoError(p.t, err)
	blocks := regexp.MustCompile("(?s)\n   ```(?:ba)?sh\n(.*?)```").FindAllSubmatch(page, -1)
	require.Len(p.t, blocks, removeLimit+1)
	command := p.command("bash", "-euc", string(blocks[step][1]))
	command.Path = "/bin/bash"
	command.Env = append(command.Env, "MANAGER=runaway", "API_USER="+runawayUser, "ETCDCTL_ENDPOINTS="+p.endpoint,
		"PATH="+p.binaries+":"+filepath.Dir(os.Getenv("RINGCTL_BINARY"))+":"+os.Getenv("PATH"))
	output, err := command.CombinedOutput()
	require.NoError(p.t, err, "%s: %s", blocks[step][1], output)
	return string(output)
}

func TestControlPlaneFlowSchemaSlowsOnlyTheRunawayClient(t *testing.T) {
	p := newControlPlane(t)
	runawayToken, bystanderToken := rand.Text(), rand.Text()
	p.write("tokens", fmt.Sprintf("%s,admin,admin,system:masters\n%s,%s,1,editors\n%s,ann,2,editors\n",
		p.token, runawayToken, runawayUser, bystanderToken))
	var isSlow atomic.Bool
	p.startAPIServer("--etcd-servers=http://" + delayed(t, p.endpoint, &isSlow))
	p.kubectl("", "create", "clusterrolebinding", "editors", "--clusterrole=cluster-admin", "--group=editors")
	p.kubectl("", "create", "serviceaccount", "other")
	p.kubectl("", "create", "configmap", "shared")
	runaway, bystander := p.client(runawayToken, "runaway"), p.client(bystanderToken, "ann")
	writes := p.runAway(runaway)
	// Every edit of the same resource in the same namespace must succeed, as must the runaway's of another resource.
	writesDuringEdits := func() int64 {
		before := writes.Load()
		for range editsPerPhase {
			require.Equal(t, http.StatusOK, bystander.edit(t, "configmaps/shared"))
		}
		require.Equal(t, http.StatusOK, runaway.edit(t, "serviceaccounts/other"))
		return writes.Load() - before
	}
	isSlow.Store(true)
	p.waitUntil("ann may edit", func() bool { return bystander.edit(t, "configmaps/shared") == http.StatusOK })
	unlimited := writesDuringEdits()

	report := ringctl.Output(t, p.endpoint, "top", "--once")
	t.Log(report)
	require.Regexp(t, `HOT KEY.*\n/registry/configmaps/default/c\d+ +runaway `, report)
	require.Regexp(t, `\nFIELD MANAGER.*\nrunaway +configmaps `, report)
	p.waitUntil("the user is listed", func() bool { return strings.Contains(p.runbookStep(listRequests), runawayUser) })
	p.runbookStep(printLimit)

	p.runbookStep(applyLimit)
	var limited int64
	p.waitUntil("the runaway is slowed", func() bool {
		limited = writesDuringEdits()
		return 0 < limited && limited < unlimited/4
	})
	t.Logf("writes during %d edits: %d without the limit, %d with it", editsPerPhase, unlimited, limited)

	p.runbookStep(stopWrites)
	p.waitUntil("the runaway is stopped", func() bool { return writesDuringEdits() == 0 })
	p.runbookStep(removeLimit)
	p.waitUntil("the limit is gone", func() bool { return writesDuringEdits() > 2*limited })
}
