package recipes

import (
	"cmp"
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// put returns the revision of the write.
func put(t *testing.T, kv clientv3.KV, key string, value any, options ...clientv3.OpOption) int64 {
	t.Helper()
	return try(kv.Put(bounded(t), key, fmt.Sprint(value), options...)).or(t).Header.Revision
}

// get returns the key's value, which is empty if there is none.
func get(t *testing.T, kv clientv3.KV, key string, options ...clientv3.OpOption) string {
	t.Helper()
	if pairs := try(kv.Get(bounded(t), key, options...)).or(t).Kvs; len(pairs) > 0 {
		return string(pairs[0].Value)
	}
	return ""
}

// number reads a counter, which starts at zero.
func number(t *testing.T, value string) int {
	return try(strconv.Atoi(cmp.Or(value, "0"))).or(t)
}

func list(t *testing.T, kv clientv3.KV, prefix string) map[string]string {
	t.Helper()
	values := map[string]string{}
	for _, pair := range try(kv.Get(bounded(t), prefix, clientv3.WithPrefix())).or(t).Kvs {
		values[string(pair.Key)] = string(pair.Value)
	}
	return values
}

func awaitKeys(t *testing.T, kv clientv3.KV, prefix string, count int) {
	t.Helper()
	eventually(t, fmt.Sprint(count, " keys in ", prefix), func() bool { return len(list(t, kv, prefix)) == count })
}

func watchPrefix(
	t *testing.T, watcher clientv3.Watcher, prefix string, from int64, options ...clientv3.OpOption,
) clientv3.WatchChan {
	return watcher.Watch(bounded(t), prefix, append(options, clientv3.WithPrefix(), clientv3.WithRev(from))...)
}

// expectEvents requires one event for each revision, in order, and no progress notification ahead of an event.
func expectEvents(t *testing.T, watch clientv3.WatchChan, revisions ...int64) (events []*clientv3.Event) {
	t.Helper()
	for len(events) < len(revisions) {
		response := receive(t, watch)
		check(t, response.Err())
		if response.IsProgressNotify() {
			require.Less(t, response.Header.Revision, revisions[len(events)], "progress has overtaken an event")
		}
		for _, event := range response.Events {
			require.Less(t, len(events), len(revisions), "too many events")
			require.Equal(t, revisions[len(events)], event.Kv.ModRevision, "the revision of event %d", len(events))
			events = append(events, event)
		}
	}
	return events
}
