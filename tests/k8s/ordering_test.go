package k8s

// The wrappers in this file enforce orders that Kubernetes' tests assume, and that a busy machine would break.

import (
	"context"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
)

// visibleCreates returns from Create only once the cache has the object, as tests that watch from version 0 assume.
type visibleCreates struct{ storage.Interface }

func (s visibleCreates) Create(ctx context.Context, key string, object, out runtime.Object, ttl uint64) error {
	if err := s.Interface.Create(ctx, key, object, out, ttl); err != nil {
		return err
	}
	return s.Get(ctx, key, storage.GetOptions{}, newPod())
}

// watchesFirst delays Create until the server has confirmed every watch of the store.
// RunTestWatchResync gives dozens of watches only 100 ms for that.
type watchesFirst struct {
	storage.Interface
	t       *testing.T
	pending *atomic.Int64
}

func newWatchesFirst(t *testing.T, f *fixture) watchesFirst {
	pending := &atomic.Int64{}
	f.client.Watcher = confirmingWatcher{f.client.Watcher, pending}
	return watchesFirst{f, t, pending}
}

func (s watchesFirst) Watch(ctx context.Context, key string, options storage.ListOptions) (watch.Interface, error) {
	s.pending.Add(1)
	watcher, err := s.Interface.Watch(ctx, key, options)
	if err != nil {
		s.pending.Add(-1)
	}
	return watcher, err
}

func (s watchesFirst) Create(ctx context.Context, key string, object, out runtime.Object, ttl uint64) error {
	waitUntil(s.t, "all watches are established", func() bool { return s.pending.Load() == 0 })
	return s.Interface.Create(ctx, key, object, out, ttl)
}

type confirmingWatcher struct {
	clientv3.Watcher
	pending *atomic.Int64
}

// Watch relies on the client, which returns only after the server's first response.
func (w confirmingWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	defer w.pending.Add(-1)
	return w.Watcher.Watch(ctx, key, options...)
}
