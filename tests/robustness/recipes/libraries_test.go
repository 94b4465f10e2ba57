package recipes

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.etcd.io/etcd/client/v3/ordering"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
)

func TestClientLibraries(t *testing.T) {
	onBothServers(t, nil, cases{
		"LeasingReadsAreNeverStale":   leasingReadsAreNeverStale,
		"NamespaceConfinesItsClient":  namespaceConfinesItsClient,
		"MirrorEqualsItsSource":       mirrorEqualsItsSource,
		"ResolverFollowsTheEndpoints": resolverFollowsTheEndpoints,
		"OrderedReadsNeverGoBack":     orderedReadsNeverGoBack,
	}.run)
}

func newLeasingKV(t *testing.T, client *clientv3.Client) clientv3.KV {
	kv, stop, err := leasing.NewKV(client, t.Name()+"-owners/", concurrency.WithTTL(longTTL))
	check(t, err)
	t.Cleanup(stop)
	return kv
}

func leasingReadsAreNeverStale(t *testing.T, c *cluster) {
	clients := c.clients(t, 3)
	expectCoherentCaches(t, c, newLeasingKV(t, clients[0]), newLeasingKV(t, clients[1]), newLeasingKV(t, clients[2]))
}

// expectCoherentCaches changes keys that the first leasing cache owns, through each of the caches.
func expectCoherentCaches(t *testing.T, c *cluster, caches ...clientv3.KV) {
	direct := c.endpoints[0].connect(t)
	for i, writer := range caches {
		for _, value := range []string{"put", "swapped", ""} {
			// A new key each time: a cache does not acquire a key again just after it has lost it.
			key := fmt.Sprintf("%s/%d-%s/key", t.Name(), i, value)
			put(t, direct, key, "old")
			for _, cache := range caches {
				require.Equal(t, "old", get(t, cache, key))
			}
			require.Len(t, list(t, direct, t.Name()+"-owners/"+key), 1)
			switch value {
			case "put":
				put(t, writer, key, value)
			case "swapped":
				unchanged := clientv3.Compare(clientv3.Value(key), "=", "old")
				try(writer.Txn(bounded(t)).If(unchanged).Then(clientv3.OpPut(key, value)).Commit()).or(t)
			default:
				try(writer.Delete(bounded(t), key)).or(t)
			}
			together(t, caches, func(_ int, cache clientv3.KV) { assert.Equal(t, value, get(t, cache, key)) })
			require.Equal(t, value, get(t, direct, key))
		}
	}
}

func namespaceConfinesItsClient(t *testing.T, c *cluster) {
	client := c.endpoints[1].connect(t)
	client.KV = namespace.NewKV(client.KV, t.Name()+"/")
	client.Watcher = namespace.NewWatcher(client.Watcher, t.Name()+"/")
	client.Lease = namespace.NewLease(client.Lease, t.Name()+"/")
	expectNamespace(t, c, client)
}

// expectNamespace requires that the client sees and changes only the keys below the test's name.
func expectNamespace(t *testing.T, c *cluster, client *clientv3.Client) {
	ctx, direct := bounded(t), c.endpoints[0].connect(t)
	lease := try(client.Grant(ctx, longTTL)).or(t).ID
	written := put(t, client, "key", "inside", clientv3.WithLease(lease))
	// The first key after the namespace.
	outside := t.Name() + "0"
	put(t, direct, outside, "outside", clientv3.WithLease(lease))
	require.Equal(t, "inside", get(t, direct, t.Name()+"/key"))
	require.Equal(t, map[string]string{"key": "inside"}, list(t, client, ""))
	attached := try(client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())).or(t).Keys
	require.Equal(t, [][]byte{[]byte("key")}, attached)
	exists := clientv3.Compare(clientv3.Version("key"), "=", 1)
	deleted := try(client.Txn(ctx).If(exists).Then(clientv3.OpDelete("", clientv3.WithPrefix())).Commit()).or(t)
	require.Equal(t, map[string]string{outside: "outside"}, list(t, direct, t.Name()))
	for _, event := range expectEvents(t, watchPrefix(t, client, "", written), written, deleted.Header.Revision) {
		require.Equal(t, "key", string(event.Kv.Key))
	}
}

func mirrorEqualsItsSource(t *testing.T, c *cluster) {
	// The syncer reads pages of 1000 keys.
	const batches, batchSize = 25, 100
	ctx, clients := bounded(t), c.clients(t, 2)
	key := func(i int) string { return fmt.Sprintf("%s/%04d", t.Name(), i) }
	for batch := range batches {
		var puts []clientv3.Op
		for i := range batchSize {
			puts = append(puts, clientv3.OpPut(key(batch*batchSize+i), "base"))
		}
		try(clients[0].Txn(ctx).Then(puts...).Commit()).or(t)
	}
	base := list(t, clients[0], t.Name())
	syncer := mirror.NewSyncer(clients[1], t.Name(), 0)
	pages, failures := syncer.SyncBase(ctx)
	var changes []int64
	for i := batches * batchSize; i > 0; i -= batchSize {
		changes = append(changes, put(t, clients[0], key(i), "changed"))
		changes = append(changes, try(clients[0].Delete(ctx, key(i-1))).or(t).Header.Revision)
	}
	copied := map[string]string{}
	for page := range pages {
		for _, pair := range page.Kvs {
			copied[string(pair.Key)] = string(pair.Value)
		}
	}
	check(t, <-failures)
	require.Equal(t, base, copied)
	for _, event := range expectEvents(t, syncer.SyncUpdates(ctx), changes...) {
		if event.Type == clientv3.EventTypeDelete {
			delete(copied, string(event.Kv.Key))
		} else {
			copied[string(event.Kv.Key)] = string(event.Kv.Value)
		}
	}
	require.Equal(t, list(t, clients[0], t.Name()), copied)
}

// The members themselves are the service that is resolved.
func resolverFollowsTheEndpoints(t *testing.T, c *cluster) {
	ctx, clients := bounded(t), c.clients(t, 2)
	manager := try(endpoints.NewManager(clients[0], t.Name())).or(t)
	updates := try(manager.NewWatchChannel(ctx)).or(t)
	resolvers := grpc.WithResolvers(try(resolver.NewBuilder(clients[1])).or(t))
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection := try(grpc.NewClient("etcd:///"+t.Name(), resolvers, plain)).or(t)
	defer connection.Close()
	service := pb.NewMaintenanceClient(connection)
	for i, member := range c.endpoints {
		key, endpoint := t.Name()+"/"+member.address, endpoints.Endpoint{Addr: member.address}
		lease := try(clients[0].Grant(ctx, longTTL)).or(t).ID
		check(t, manager.AddEndpoint(ctx, key, endpoint, clientv3.WithLease(lease)))
		require.Equal(t, []*endpoints.Update{{Op: endpoints.Add, Key: key, Endpoint: endpoint}}, receive(t, updates))
		require.Equal(t, endpoints.Key2EndpointMap{key: endpoint}, try(manager.List(ctx)).or(t))
		eventually(t, "a call to reach the new endpoint", func() bool {
			var reached peer.Peer
			_, err := service.Status(ctx, &pb.StatusRequest{}, grpc.Peer(&reached))
			return err == nil && reached.Addr.String() == member.address
		})
		if i == 0 {
			check(t, manager.DeleteEndpoint(ctx, key))
		} else {
			try(clients[0].Revoke(ctx, lease)).or(t)
		}
		require.Equal(t, []*endpoints.Update{{Op: endpoints.Delete, Key: key}}, receive(t, updates))
	}
}

func orderedReadsNeverGoBack(t *testing.T, c *cluster) {
	client := c.endpoints[0].connect(t)
	client.SetEndpoints(c.endpoints[0].url(), c.endpoints[1].url(), c.endpoints[2].url())
	retry := func(clientv3.Op, clientv3.OpResponse, int64) error { return nil }
	ordered := ordering.NewKV(client.KV, retry)
	for i := range 20 {
		put(t, client, t.Name(), i)
		require.Equal(t, strconv.Itoa(i), get(t, ordered, t.Name()))
		for range c.endpoints {
			require.Equal(t, strconv.Itoa(i), get(t, ordered, t.Name(), clientv3.WithSerializable()))
		}
	}
}
