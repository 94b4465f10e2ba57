package main

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// cache follows a prefix from the first revision, like a watch cache, and checks the events for gaps and order.
type cache struct {
	sync.Mutex
	prefix   string
	report   *report
	revision int64
	states   map[string]state
	// The checksum of each revision's last event. Only the cache of all keys has them.
	history map[int64]uint64
}

func newCache(prefix string, report *report) *cache {
	return &cache{prefix: prefix, report: report, revision: 1, states: map[string]state{}, history: map[int64]uint64{}}
}

func (c *cache) follow(client *clientv3.Client) {
	for {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		for response := range client.Watch(ctx, c.prefix, clientv3.WithPrefix(), clientv3.WithRev(c.revision+1),
			clientv3.WithPrevKV(), clientv3.WithProgressNotify()) {
			if response.CompactRevision != 0 {
				c.report.violation("the watch of %s fell behind a compaction at %d", c.prefix, c.revision)
				cancel()
				return
			}
			c.apply(response.Events)
		}
		cancel()
		time.Sleep(retryPause)
	}
}

func (c *cache) apply(events []*clientv3.Event) {
	c.Lock()
	defer c.Unlock()
	before := c.revision
	for _, event := range events {
		key, revision := string(event.Kv.Key), event.Kv.ModRevision
		if revision <= before || revision < c.revision || c.prefix == allKeys && revision > c.revision+1 {
			c.report.violation("the watch of %s got revision %d after %d", c.prefix, revision, c.revision)
		}
		var previous state
		if event.PrevKv != nil {
			previous = state{event.PrevKv.ModRevision, checksum(key, string(event.PrevKv.Value))}
		}
		if previous != c.states[key] {
			c.report.violation("event %d of %s follows %+v, not %+v", revision, key, previous, c.states[key])
		}
		c.revision = revision
		c.states[key] = state{revision, checksum(key, string(event.Kv.Value))}
		if c.prefix == allKeys {
			c.history[revision] = c.states[key].checksum
		}
		if event.Type == clientv3.EventTypeDelete {
			delete(c.states, key)
		}
	}
}

// missing counts the writes, given as checksums by revision, that the watch has not delivered.
func (c *cache) missing(writes map[int64]uint64) (count int) {
	c.Lock()
	defer c.Unlock()
	for revision, sum := range writes {
		if c.history[revision] != sum {
			count++
		}
	}
	return count
}
