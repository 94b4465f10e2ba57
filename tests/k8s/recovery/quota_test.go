package recovery

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/ringctl"
)

const (
	smallQuota = "--quota-backend-bytes=52428800"
	// The runaway writes about ten megabytes a second, which fills that quota between any two compactions.
	runawayBytes  = 750_000
	runawayPause  = 50 * time.Millisecond
	runawayLength = 10 * time.Minute
	renewalPeriod = 200 * time.Millisecond
	nodeLease     = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/node"
	configMaps    = "/api/v1/namespaces/default/configmaps"
)

// startWithSmallQuota returns a control plane with one node, once its store has found the history to be disposable.
func startWithSmallQuota(t *testing.T) (*controlPlane, apiClient) {
	p := newControlPlane(t, smallQuota)
	p.startAPIServer("--etcd-servers=http://"+p.endpoint, "--etcd-compaction-interval=15s")
	p.kubectl(`{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node"}}
		{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
		 "metadata": {"name": "node", "namespace": "kube-node-lease"}}`, "create", "--filename=-")
	p.waitUntil("the history is disposable", func() bool {
		response, err := http.Get("http://" + p.endpoint + "/metrics")
		require.NoError(t, err)
		defer response.Body.Close()
		metrics, err := io.ReadAll(response.Body)
		return err == nil && strings.Contains(string(metrics), "\nringd_history_disposable 1")
	})
	return p, p.client(p.token, "test")
}

// send returns nil if the request has succeeded.
func (c apiClient) send(method, path, body string) error {
	request, err := http.NewRequest(method, "https://"+c.address+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+c.token)
	if method == http.MethodPatch {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s %s: %s", method, path, text)
	}
	return err
}

// heartbeat makes the two writes by which a kubelet keeps its node ready.
func (c apiClient) heartbeat(t *testing.T) {
	now := time.Now().UTC()
	renewal := fmt.Sprintf(`{"spec": {"renewTime": %q}}`, now.Format("2006-01-02T15:04:05.000000Z"))
	require.NoError(t, c.send(http.MethodPatch, nodeLease, renewal))
	const status = `{"status": {"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": %q}]}}`
	ready := fmt.Sprintf(status, now.Format(time.RFC3339))
	require.NoError(t, c.send(http.MethodPatch, "/api/v1/nodes/node/status", ready))
}

// configMap has `length` bytes of data that do not compress.
func configMap(name string, length int) string {
	data := make([]byte, length)
	_, _ = rand.Read(data)
	const format = `{"metadata": {"name": %q, "labels": {"test": "quota"}}, "binaryData": {"data": %q}}`
	return fmt.Sprintf(format, name, base64.StdEncoding.EncodeToString(data))
}

func TestControlPlaneRunawayWriterFailsNoOtherWrite(t *testing.T) {
	p, client := startWithSmallQuota(t)
	require.NoError(t, client.send(http.MethodPost, configMaps, configMap("runaway", 1)))
	end := time.Now().Add(runawayLength)
	var runaway sync.WaitGroup
	rewrites := 0
	runaway.Go(func() {
		for ; time.Now().Before(end) && t.Context().Err() == nil; time.Sleep(runawayPause) {
			if client.send(http.MethodPut, configMaps+"/runaway", configMap("runaway", runawayBytes)) == nil {
				rewrites++
			}
		}
	})
	var slowest time.Duration
	for ; time.Now().Before(end); time.Sleep(renewalPeriod) {
		began := time.Now()
		client.heartbeat(t)
		require.NoError(t, client.send(http.MethodPost, configMaps, configMap("bystander", 1000)))
		require.NoError(t, client.send(http.MethodDelete, configMaps+"/bystander", ""))
		slowest = max(slowest, time.Since(began))
	}
	runaway.Wait()
	t.Logf("%d rewrites; the slowest four writes of a bystander took %v", rewrites, slowest)
	report := ringctl.Run(t, p.endpoint, "doctor").Stdout
	require.Contains(t, report, "compacted early")
	require.Contains(t, report, "/registry/configmaps/default/runaway")
}

func TestControlPlaneThatIsFullKeepsItsNodesAndIsCuredByKubectl(t *testing.T) {
	p, client := startWithSmallQuota(t)
	var refusal error
	for number := 0; refusal == nil; number++ {
		refusal = client.send(http.MethodPost, configMaps, configMap(fmt.Sprintf("c%d", number), runawayBytes))
	}
	require.ErrorContains(t, refusal, "database space exceeded")
	// This outlasts two of the apiserver's compactions, each of which begins with a put.
	for end := time.Now().Add(35 * time.Second); time.Now().Before(end); time.Sleep(renewalPeriod) {
		client.heartbeat(t)
	}
	require.Error(t, client.send(http.MethodPost, configMaps, configMap("more", runawayBytes)))
	require.Empty(t, ringctl.Output(t, p.endpoint, "alarm", "list"))
	p.kubectl("", "delete", "configmaps", "--selector=test=quota", "--wait=false")
	for number := range 40 {
		name := fmt.Sprintf("d%d", number)
		require.NoError(t, client.send(http.MethodPost, configMaps, configMap(name, runawayBytes)))
	}
}
