package recipes

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestProxyWatches(t *testing.T) {
	onBothServers(t, nil, cases{
		"CoalescedWatchersGetEventsAndProgress": coalescedWatchersGetEventsAndProgress,
		"LateWatchersGetAllOfALargeHistory":     lateWatchersGetAllOfALargeHistory,
		"CompactedWatcherIsCanceled":            compactedWatcherIsCanceled,
	}.run)
}

func coalescedWatchersGetEventsAndProgress(t *testing.T, c *cluster) {
	prefix, proxy := t.Name()+"/", c.proxy(t)
	client := proxy.connect(t)
	from := put(t, client, "unwatched", "") + 1
	plain := watchPrefix(t, client, prefix, from)
	var notified []clientv3.WatchChan
	for range 4 {
		options := []clientv3.OpOption{clientv3.WithProgressNotify(), clientv3.WithPrevKV()}
		notified = append(notified, watchPrefix(t, proxy.connect(t), prefix, from, options...))
	}
	var revisions []int64
	var newest int64
	for i := range 40 {
		revisions = append(revisions, put(t, client, prefix+"key", i))
		newest = put(t, client, "unwatched", i)
		// The proxy asks for progress on every watch, so this read causes an eager notification on one member.
		for range c.endpoints {
			get(t, client, prefix, clientv3.WithCountOnly())
		}
	}
	for _, watch := range notified {
		for i, event := range expectEvents(t, watch, revisions...)[1:] {
			require.Equal(t, strconv.Itoa(i), string(event.PrevKv.Value))
		}
		eventually(t, "progress up to the last write", func() bool {
			response := receive(t, watch)
			require.True(t, response.IsProgressNotify())
			return response.Header.Revision == newest
		})
	}
	for events := 0; events < len(revisions); {
		response := receive(t, plain)
		require.NotEmpty(t, response.Events, "this watcher did not ask for progress")
		events += len(response.Events)
	}
	require.Regexp(t, `(?m)^etcd_grpc_proxy_events_coalescing_total [1-9]`, proxy.page("/proxy/metrics"))
	if c.server == "ringd" {
		eager := regexp.MustCompile(`(?m)^ringd_watch_eager_progress_total [1-9]`)
		hasSent := func(member *process) bool { return eager.MatchString(member.page("/metrics")) }
		eventually(t, "an eager notification", func() bool { return slices.ContainsFunc(c.endpoints, hasSent) })
	}
}

// The proxy takes a response's header for the watch's position, and merges watches at the same position. So a response
// with only a part of the history must not have the store's revision there. etcd's has, beyond 1000 revisions.
func lateWatchersGetAllOfALargeHistory(t *testing.T, c *cluster) {
	proxy, direct := c.proxy(t), c.endpoints[0].connect(t)
	var revisions []int64
	for range 100 {
		revisions = append(revisions, put(t, direct, t.Name(), strings.Repeat("x", 30_000)))
	}
	c.settle(t)
	watchPrefix(t, proxy.connect(t), t.Name(), 0)
	for range 3 {
		late := watchPrefix(t, proxy.connect(t), t.Name(), revisions[0], clientv3.WithProgressNotify())
		expectEvents(t, late, revisions...)
	}
}

func compactedWatcherIsCanceled(t *testing.T, c *cluster) {
	ctx, key, client := bounded(t), t.Name(), c.proxy(t).connect(t)
	old := put(t, client, key, "old")
	current := client.Watch(ctx, key, clientv3.WithRev(old))
	kept := put(t, client, key, "kept")
	expectEvents(t, current, old, kept)
	try(client.Compact(ctx, kept, clientv3.WithCompactPhysical())).or(t)
	c.settle(t)
	require.ErrorIs(t, try(client.Get(ctx, key, clientv3.WithRev(old))).err, rpctypes.ErrCompacted)
	// On another range, since the proxy could otherwise merge the current watch into the canceled one.
	canceled := receive(t, watchPrefix(t, client, key, old))
	require.ErrorIs(t, canceled.Err(), rpctypes.ErrCompacted)
	require.Equal(t, kept, canceled.CompactRevision)
	expectEvents(t, current, put(t, client, key, "new"))
}
