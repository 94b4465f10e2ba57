package recovery

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/cluster"
	"ringd.test/k8s/internal/ringctl"
)

const (
	podsPath    = "/api/v1/namespaces/default/pods"
	podTemplate = `{"metadata": {"name": "pod-%d"}, "spec": {"containers": [{"name": "main", "image": "none"}]}}`
	writePause  = 50 * time.Millisecond
)

// podClient creates pods, and follows them as an informer does.
type podClient struct {
	plane *controlPlane
	http  *http.Client
	mutex sync.Mutex
	// created and observed have the resource version of each pod, from its creation and from the lists and watches.
	created, observed map[string]uint64
	lists             int
}

func (c *podClient) call(ctx context.Context, method, query, body string) (*http.Response, error) {
	url := "https://" + c.plane.address + podsPath + query
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+c.plane.token)
	request.Header.Set("Content-Type", "application/json")
	return c.http.Do(request)
}

// decode makes a call, and reports whether it has succeeded.
func (c *podClient) decode(ctx context.Context, method, body string, into any) bool {
	response, err := c.call(ctx, method, "", body)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode < http.StatusMultipleChoices && json.NewDecoder(response.Body).Decode(into) == nil
}

// advance checks that an object's resource version is not below the last one, and makes it the last.
func (c *podClient) advance(last *uint64, of object) {
	version, err := strconv.ParseUint(of.Metadata.ResourceVersion, 10, 64)
	assert.NoError(c.plane.t, err)
	assert.GreaterOrEqual(c.plane.t, version, *last, "the resource version fell")
	*last = version
}

func (c *podClient) record(into map[string]uint64, pod object) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	into[pod.Metadata.Name], _ = strconv.ParseUint(pod.Metadata.ResourceVersion, 10, 64)
}

// write also lists between its writes: a list's resource version is the store's, whichever resource has raised it.
func (c *podClient) write(ctx context.Context) {
	var last uint64
	for number := 0; ctx.Err() == nil; number++ {
		var pod, list object
		if c.decode(ctx, http.MethodPost, fmt.Sprintf(podTemplate, number), &pod) {
			c.advance(&last, pod)
			c.record(c.created, pod)
		} else if c.decode(ctx, http.MethodGet, "", &list) {
			c.advance(&last, list)
		}
		time.Sleep(writePause)
	}
}

func (c *podClient) follow(ctx context.Context) {
	var last uint64
	for needsList := true; ctx.Err() == nil; time.Sleep(writePause) {
		if !needsList {
			needsList = c.watch(ctx, &last)
			continue
		}
		var list struct {
			object
			Items []object
		}
		if c.decode(ctx, http.MethodGet, "", &list) {
			c.advance(&last, list.object)
			for _, pod := range list.Items {
				c.record(c.observed, pod)
			}
			c.mutex.Lock()
			c.lists++
			c.mutex.Unlock()
			needsList = false
		}
	}
}

// watch follows the pods until the stream ends, and reports whether the apiserver has demanded a list.
func (c *podClient) watch(ctx context.Context, last *uint64) bool {
	query := fmt.Sprintf("?watch=1&allowWatchBookmarks=true&resourceVersion=%d", *last)
	response, err := c.call(ctx, http.MethodGet, query, "")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	for events := json.NewDecoder(response.Body); response.StatusCode == http.StatusOK; {
		var event struct {
			Type   string
			Object object
		}
		if events.Decode(&event) != nil || event.Type == "ERROR" {
			return event.Type == "ERROR"
		}
		c.advance(last, event.Object)
		if event.Type != "BOOKMARK" {
			c.record(c.observed, event.Object)
		}
	}
	return response.StatusCode == http.StatusGone
}

// awaitProgress waits until more pods are created, and all that were created have been observed. It returns the number
// of lists so far.
func (c *podClient) awaitProgress() (lists int) {
	wanted := 0
	c.plane.waitUntil("new pods are created and observed", func() bool {
		c.mutex.Lock()
		defer c.mutex.Unlock()
		if wanted == 0 {
			wanted = len(c.created) + 20
		}
		lists = c.lists
		observed := 0
		for name, version := range c.created {
			if c.observed[name] == version {
				observed++
			}
		}
		return observed >= wanted && observed == len(c.created)
	})
	return lists
}

// startPodClient returns the client, and a function that stops it.
func startPodClient(p *controlPlane) (*podClient, func()) {
	certificate, err := os.ReadFile(filepath.Join(p.directory, "apiserver.crt"))
	require.NoError(p.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	c := &podClient{plane: p, http: &http.Client{Transport: transport}}
	c.created, c.observed = map[string]uint64{}, map[string]uint64{}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { c.write(ctx) })
	running.Go(func() { c.follow(ctx) })
	stop := func() {
		cancel()
		running.Wait()
	}
	p.t.Cleanup(stop)
	return c, stop
}

// moveTo runs the two commands of the manual's recipes.
func moveTo(p *controlPlane, source, destination string, flags ...string) {
	replicate := ringctl.Command(p.t, source, append([]string{"replicate", "--to", destination}, flags...)...)
	p.start(replicate)
	p.waitUntil("the initial copy is complete", func() bool {
		status := ringctl.Run(p.t, destination, "replicate", "--status").Stdout
		return strings.Contains(status, "a standby of") && !strings.Contains(status, "initial copy")
	})
	p.t.Log(ringctl.Output(p.t, source, "switchover", "--to", destination, "--yes"))
}

func TestControlPlaneMovesItsStoreAndThenItsPods(t *testing.T) {
	p := newControlPlane(t)
	second, third := cluster.Start(t, 1)[0], cluster.Start(t, 1)[0]
	balancer := cluster.StartLoadBalancer(t, p.endpoint)
	servers := "--etcd-servers=http://" + balancer.Addr().String()
	apiserver := p.startAPIServer(servers)
	p.waitUntil("the namespace exists", func() bool { return p.succeeds("create", "serviceaccount", "default") })
	client, stop := startPodClient(p)
	lists := client.awaitProgress()

	moveTo(p, p.endpoint, second.Address)
	balancer.Redirect(second.Address)
	require.Equal(t, lists, client.awaitProgress(), "the client had to list again")

	moveTo(p, second.Address, third.Address, "--prefix=/registry/pods/")
	// Other resources raise the old store's revision, which the client sees in its lists.
	for number := range 5 {
		p.kubectl("", "create", "configmap", fmt.Sprint("map-", number))
	}
	require.NoError(t, apiserver.Process.Kill())
	_, _ = apiserver.Process.Wait()
	p.startAPIServer(servers, "--etcd-servers-overrides=/pods#"+third.URL())
	client.awaitProgress()
	stop()

	var list struct{ Items []object }
	require.True(t, client.decode(context.Background(), http.MethodGet, "", &list))
	stored := map[string]uint64{}
	for _, pod := range list.Items {
		client.record(stored, pod)
	}
	require.Subset(t, stored, client.created)
	keys := ringctl.Output(t, third.Address, "get", "--prefix", "/registry/pods/", "--keys-only")
	require.Len(t, strings.Fields(keys), len(stored))
}
