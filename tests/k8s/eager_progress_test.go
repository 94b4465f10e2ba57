package k8s

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
	suite "k8s.io/apiserver/pkg/storage/testing"

	"ringd.test/k8s/internal/cluster"
)

const eagerMetric = "ringd_watch_eager_progress_total"

// requestCounter counts the cacher's progress requests.
type requestCounter struct {
	clientv3.Watcher
	requests atomic.Int64
}

func (c *requestCounter) RequestProgress(ctx context.Context) error {
	c.requests.Add(1)
	return c.Watcher.RequestProgress(ctx)
}

func TestConsistentReadsAreAnsweredThroughEagerProgress(t *testing.T) {
	t.Parallel()
	withOneAndThreeMembers(t, func(t *testing.T, members cluster.Cluster) {
		if !members[0].IsRingd(t) {
			t.Skip("etcd has no eager progress notifications")
		}
		// All pairs, since it matters which of the two members leads.
		for probed := range members {
			for watched := range members {
				name := fmt.Sprintf("probe%d-watch%d", probed, watched)
				t.Run(name, func(t *testing.T) { testEagerProgress(t, "/"+name, members[probed], members[watched]) })
			}
		}
	})
}

func testEagerProgress(t *testing.T, resource string, probed, watched *cluster.Member) {
	watcher := &requestCounter{Watcher: connect(t, watched.Address).Watcher}
	f := newFixture(t, setup{
		cached: true, resourcePrefix: resource, endpoints: []string{probed.Address},
		wrapWatcher: func(clientv3.Watcher) clientv3.Watcher { return watcher },
	})
	key := resource + "/default/pod"
	pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "pod"}}
	must(t, f.Create(t.Context(), key, pod, nil, 0))
	everything := storage.ListOptions{Predicate: storage.Everything, Recursive: true}

	for name, read := range map[string]func(context.Context) error{
		"get":  func(ctx context.Context) error { return f.Get(ctx, key, storage.GetOptions{}, newPod()) },
		"list": func(ctx context.Context) error { return f.GetList(ctx, resource, everything, newPodList()) },
	} {
		// After a write to another resource, only a notification lets the cache answer. Periodic ones are ten minutes
		// apart, so without eager ones every read needs a request. With them the cacher may still send one at any time.
		const required, attempts = 10, 300
		before, unrequested := watched.Metric(eagerMetric), 0
		for attempt := 0; attempt < attempts && unrequested < required; attempt++ {
			requests := watcher.requests.Load()
			f.increaseRevision(t.Context(), t)
			label := fmt.Sprint(name, attempt)
			must(t, read(context.WithValue(t.Context(), suite.RecorderContextKey, label)))
			// The one get is the revision probe. A fallback to the store would add a get or a list.
			if calls := f.lists.StatsForKey(label); calls.Gets != 1 || len(calls.Lists) != 0 {
				t.Fatalf("a %s did not come from the cache: %+v", name, calls)
			}
			if watcher.requests.Load() == requests {
				unrequested++
			}
		}
		if unrequested < required {
			t.Fatalf("%s: only %d of %d reads needed no progress request", name, unrequested, attempts)
		}
		if sent := watched.Metric(eagerMetric) - before; sent < required {
			t.Errorf("%s: %d reads needed no progress request, but %s grew by %v", name, required, eagerMetric, sent)
		}
	}
}
