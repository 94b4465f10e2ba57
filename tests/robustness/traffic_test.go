package robustness

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

// A profile is one of etcd's kinds of traffic.
type profile struct {
	name    string
	traffic traffic.Traffic
	// Only guarded puts become delta entries.
	hasGuardedPuts bool
}

var (
	kubernetes         = profile{"Kubernetes", traffic.Kubernetes, true}
	etcdPutDeleteLease = profile{"EtcdPutDeleteLease", traffic.EtcdPutDeleteLease, true}
	etcdPut            = profile{"EtcdPut", traffic.EtcdPut, false}
	allProfiles        = []profile{
		kubernetes, {"KubernetesCreateDelete", traffic.KubernetesCreateDelete, true},
		etcdPutDeleteLease, etcdPut, {"EtcdDelete", traffic.EtcdDelete, false},
	}

	keyValueClients = traffic.KeyValue{MemberClientCount: 6, ClusterClientCount: 1}
	watchClients    = traffic.Watch{MemberClientCount: 3, RevisionOffsetRange: traffic.WatchDefault.RevisionOffsetRange}
)

const (
	requestsPerSecond = 120
	compactionPeriod  = 500 * time.Millisecond
)

func init() {
	// With etcd's 200 ms, most requests time out on a busy machine, and each one makes the linearization harder.
	traffic.RequestTimeout = time.Second
}

// A workload is the running traffic. It takes the place of traffic.SimulateTraffic, which needs etcd's own launcher.
type workload struct {
	cluster *cluster
	// The collectors watch all keys on each member from the first revision to the last.
	clients, collectors *client.ClientSet
	loops               sync.WaitGroup
	stop                chan struct{}
	lastRevision        chan int64
	collected           chan error
}

func startTraffic(c *cluster, p profile) *workload {
	t, ctx, endpoints := c.t, c.t.Context(), c.endpoints()
	ids := identity.NewIDProvider()
	w := &workload{
		cluster: c, clients: client.NewSet(ids, c.startedAt), collectors: client.NewSet(ids, c.startedAt),
		stop: make(chan struct{}), lastRevision: make(chan int64, 1), collected: make(chan error, 1),
	}
	require.NoError(t, traffic.CheckEmptyDatabaseAtStart(ctx, zap.NewNop(), endpoints, w.clients))
	// The collectors spin if they are canceled. After a failure, a revision that they have passed ends them instead.
	t.Cleanup(func() {
		select {
		case w.lastRevision <- 1:
		default:
		}
	})
	go func() {
		w.collected <- client.CollectClusterWatchEvents(context.Background(), client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: endpoints, MaxRevisionChan: w.lastRevision, ClientSet: w.collectors,
		})
	}()

	limiter := rate.NewLimiter(requestsPerSecond, requestsPerSecond/10)
	keys, storage := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	require.NoError(t, traffic.SimulateKeyValueTraffic(ctx, &w.loops, &keyValueClients, endpoints, w.clients, p.traffic,
		traffic.RunTrafficLoopParam{
			QPSLimiter: limiter, IDs: ids, LeaseIDStorage: identity.NewLeaseIDStorage(), KeyStore: keys,
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(3), Storage: storage, Finish: w.stop,
		}))
	require.NoError(t, traffic.SimulateWatchTraffic(ctx, &w.loops, &watchClients, endpoints, w.clients, p.traffic,
		traffic.RunWatchLoopParam{
			Config: watchClients, QPSLimiter: limiter, KeyStore: keys, Storage: storage, Finish: w.stop,
			Logger: zap.NewNop(),
		}))
	compactor, err := w.clients.NewClient(endpoints)
	require.NoError(t, err)
	w.loops.Go(func() {
		for !w.runCompactions(p, compactor) {
		}
	})
	return w
}

// runCompactions survives a panic of etcd's loop, which picks a random revision between its last compaction and the one
// in a member's status. That range is empty while a restarted member catches up.
func (w *workload) runCompactions(p profile, compactor *client.RecordingClient) (isFinished bool) {
	defer func() {
		if cause := recover(); cause != nil && cause != "invalid argument to Int63n" {
			panic(cause)
		}
	}()
	parameters := traffic.RunCompactLoopParam{Period: compactionPeriod, Finish: w.stop}
	p.traffic.RunCompactLoop(w.cluster.t.Context(), compactor, parameters)
	return true
}

// finish stops the traffic, and returns what the clients have recorded.
func (w *workload) finish() []report.ClientReport {
	c := w.cluster
	close(w.stop)
	stopped := make(chan struct{})
	go func() {
		w.loops.Wait()
		close(stopped)
	}()
	select {
	case <-stopped:
	case <-time.After(waitTimeout):
		c.t.Fatal("a request of the traffic never returns")
	}

	// The validation requires that the last operation succeeds. Each attempt has its own value, which identifies it.
	last, err := w.clients.NewClient(c.endpoints())
	require.NoError(c.t, err)
	c.await("the last write succeeds", func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 5*callTimeout)
		defer cancel()
		response, err := last.Put(ctx, "last", strconv.Itoa(w.clients.IdentityProvider().NewRequestID()))
		if err == nil {
			w.lastRevision <- response.Header.Revision
		}
		return err == nil
	})
	select {
	case err := <-w.collected:
		require.NoError(c.t, err)
	case <-time.After(waitTimeout):
		c.t.Fatal("a watch never receives the last write")
	}
	return slices.Concat(w.clients.Reports(), w.collectors.Reports())
}
