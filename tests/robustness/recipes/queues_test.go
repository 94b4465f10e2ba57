package recipes

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

func TestQueuesAndBarriers(t *testing.T) {
	onBothServers(t, nil, cases{
		"QueueKeepsOrder":                   queueKeepsOrder,
		"QueueDeliversEachItemOnce":         queueDeliversEachItemOnce,
		"PriorityQueueKeepsOrder":           priorityQueueKeepsOrder,
		"PriorityQueueDeliversEachItemOnce": priorityQueueDeliversEachItemOnce,
		"BarrierHoldsUntilReleased":         barrierHoldsUntilReleased,
		"DoubleBarrierWaitsForAll":          doubleBarrierWaitsForAll,
	}.run)
}

func queueKeepsOrder(t *testing.T, c *cluster) {
	clients := c.clients(t, 3)
	for i := range 20 {
		check(t, recipe.NewQueue(clients[i%3], t.Name()).Enqueue(strconv.Itoa(i)))
	}
	for i := range 20 {
		require.Equal(t, strconv.Itoa(i), try(recipe.NewQueue(clients[i%2], t.Name()).Dequeue()).or(t))
	}
}

func priorityQueueKeepsOrder(t *testing.T, c *cluster) {
	const items, priorities = 20, 4
	clients := c.clients(t, 3)
	for i := range items {
		check(t, recipe.NewPriorityQueue(clients[i%3], t.Name()).Enqueue(strconv.Itoa(i), uint16(i%priorities)))
	}
	queue := recipe.NewPriorityQueue(clients[0], t.Name())
	for priority := range priorities {
		for i := priority; i < items; i += priorities {
			require.Equal(t, strconv.Itoa(i), try(queue.Dequeue()).or(t))
		}
	}
}

// expectEachItemOnce runs three producers and three consumers at once.
func expectEachItemOnce(
	t *testing.T, c *cluster, enqueue func(*clientv3.Client, int) error, dequeue func(*clientv3.Client) (string, error),
) {
	const each = 15
	var deliveries [3 * each]atomic.Int32
	wait := spawn(t, c.clients(t, 3), func(_ int, client *clientv3.Client) {
		for range each {
			deliveries[number(t, try(dequeue(client)).or(t))].Add(1)
		}
	})
	together(t, c.clients(t, 3), func(producer int, client *clientv3.Client) {
		for i := range each {
			check(t, enqueue(client, producer*each+i))
		}
	})
	wait()
	for item := range deliveries {
		require.EqualValues(t, 1, deliveries[item].Load(), "deliveries of item %d", item)
	}
	require.Empty(t, list(t, c.endpoints[0].connect(t), t.Name()))
}

func queueDeliversEachItemOnce(t *testing.T, c *cluster) {
	expectEachItemOnce(t, c, func(client *clientv3.Client, item int) error {
		return recipe.NewQueue(client, t.Name()).Enqueue(strconv.Itoa(item))
	}, func(client *clientv3.Client) (string, error) {
		return recipe.NewQueue(client, t.Name()).Dequeue()
	})
}

func priorityQueueDeliversEachItemOnce(t *testing.T, c *cluster) {
	expectEachItemOnce(t, c, func(client *clientv3.Client, item int) error {
		return recipe.NewPriorityQueue(client, t.Name()).Enqueue(strconv.Itoa(item), uint16(item%3))
	}, func(client *clientv3.Client) (string, error) {
		return recipe.NewPriorityQueue(client, t.Name()).Dequeue()
	})
}

// announcingWatcher reports each watch once it exists, which tells that a recipe has begun to wait.
type announcingWatcher struct {
	clientv3.Watcher
	created chan<- string
}

func (w announcingWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	watch := w.Watcher.Watch(ctx, key, options...)
	w.created <- key
	return watch
}

func barrierHoldsUntilReleased(t *testing.T, c *cluster) {
	barrier := recipe.NewBarrier(c.endpoints[0].connect(t), t.Name())
	check(t, barrier.Hold())
	require.ErrorIs(t, barrier.Hold(), recipe.ErrKeyExists)
	clients := c.clients(t, 6)
	waiting := make(chan string, len(clients))
	wait := spawn(t, clients, func(_ int, client *clientv3.Client) {
		client.Watcher = announcingWatcher{client.Watcher, waiting}
		check(t, recipe.NewBarrier(client, t.Name()).Wait())
		assert.Empty(t, list(t, client, t.Name()), "passed a barrier that is held")
	})
	for range clients {
		receive(t, waiting)
	}
	check(t, barrier.Release())
	wait()
}

func doubleBarrierWaitsForAll(t *testing.T, c *cluster) {
	sessions := c.sessions(t, 6)
	var barriers []*recipe.DoubleBarrier
	for _, session := range sessions {
		barriers = append(barriers, recipe.NewDoubleBarrier(session, t.Name(), len(sessions)))
	}
	client := sessions[0].Client()
	waiters := t.Name() + "/waiters"
	together(t, barriers, func(_ int, barrier *recipe.DoubleBarrier) {
		check(t, barrier.Enter())
		assert.Len(t, list(t, client, waiters), len(barriers))
	})
	require.ErrorIs(t, recipe.NewDoubleBarrier(sessions[0], t.Name(), len(sessions)).Enter(), recipe.ErrTooManyClients)
	together(t, barriers, func(_ int, barrier *recipe.DoubleBarrier) {
		check(t, barrier.Leave())
		assert.Empty(t, list(t, client, waiters))
	})
}
