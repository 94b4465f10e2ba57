package recipes

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

var lockCases = cases{
	"MutexExcludes":                  mutexExcludes,
	"MutexPassesOnWhenItsLeaseEnds":  mutexPassesOnWhenItsLeaseEnds,
	"RWMutexSharesOnlyAmongReaders":  rwMutexSharesOnlyAmongReaders,
	"CandidatesLeadInOrder":          candidatesLeadInOrder,
	"LockServiceExcludes":            lockServiceExcludes,
	"ElectionServiceElectsOneLeader": electionServiceElectsOneLeader,
}

func TestLocks(t *testing.T) {
	onBothServers(t, nil, func(t *testing.T, c *cluster) {
		lockCases.run(t, c)
		t.Run("BehindTwoProxies", func(t *testing.T) {
			lockCases.run(t, &cluster{c.server, []*process{c.proxy(t), c.proxy(t)}})
		})
	})
}

// expectExclusion lets sessions increment a counter without a transaction, each while it holds the lock.
func expectExclusion(t *testing.T, c *cluster, lock func(*concurrency.Session) (unlock func())) {
	const rounds = 5
	var holders atomic.Int32
	counter := t.Name() + "-counter"
	sessions := c.sessions(t, 6)
	together(t, sessions, func(_ int, session *concurrency.Session) {
		for range rounds {
			unlock := lock(session)
			assert.EqualValues(t, 1, holders.Add(1))
			put(t, session.Client(), counter, number(t, get(t, session.Client(), counter))+1)
			holders.Add(-1)
			unlock()
		}
	})
	expected := map[string]string{counter: strconv.Itoa(rounds * len(sessions))}
	require.Equal(t, expected, list(t, sessions[0].Client(), t.Name()))
}

func mutexExcludes(t *testing.T, c *cluster) {
	expectExclusion(t, c, func(session *concurrency.Session) func() {
		mutex := concurrency.NewMutex(session, t.Name())
		check(t, mutex.Lock(bounded(t)))
		return func() { check(t, mutex.Unlock(bounded(t))) }
	})
}

func lockServiceExcludes(t *testing.T, c *cluster) {
	ctx := bounded(t)
	expectExclusion(t, c, func(session *concurrency.Session) func() {
		service := v3lockpb.NewLockClient(session.Client().ActiveConnection())
		request := &v3lockpb.LockRequest{Name: []byte(t.Name()), Lease: int64(session.Lease())}
		key := try(service.Lock(ctx, request)).or(t).Key
		return func() { try(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: key})).or(t) }
	})
}

func electionServiceElectsOneLeader(t *testing.T, c *cluster) {
	ctx, name := bounded(t), []byte(t.Name())
	expectExclusion(t, c, func(session *concurrency.Session) func() {
		service := v3electionpb.NewElectionClient(session.Client().ActiveConnection())
		request := &v3electionpb.CampaignRequest{Name: name, Lease: int64(session.Lease())}
		leader := try(service.Campaign(ctx, request)).or(t).Leader
		try(service.Proclaim(ctx, &v3electionpb.ProclaimRequest{Leader: leader, Value: leader.Key})).or(t)
		query := &v3electionpb.LeaderRequest{Name: name}
		assert.Equal(t, leader.Key, try(service.Leader(ctx, query)).or(t).Kv.Value)
		observing, stop := context.WithCancel(ctx)
		defer stop()
		stream := try(service.Observe(observing, query)).or(t)
		assert.Equal(t, leader.Key, try(stream.Recv()).or(t).Kv.Value)
		return func() { try(service.Resign(ctx, &v3electionpb.ResignRequest{Leader: leader})).or(t) }
	})
}

func mutexPassesOnWhenItsLeaseEnds(t *testing.T, c *cluster) {
	ctx, sessions := bounded(t), c.sessions(t, 2)
	client := sessions[0].Client()
	first, second := concurrency.NewMutex(sessions[0], t.Name()), concurrency.NewMutex(sessions[1], t.Name())
	check(t, first.Lock(ctx))
	require.ErrorIs(t, second.TryLock(ctx), concurrency.ErrLocked)
	locked := make(chan error, 1)
	go func() { locked <- second.Lock(ctx) }()
	awaitKeys(t, client, t.Name(), 2)
	require.Empty(t, locked)
	check(t, sessions[0].Close())
	check(t, receive(t, locked))
	require.False(t, try(client.Txn(ctx).If(first.IsOwner()).Commit()).or(t).Succeeded)
	require.True(t, try(client.Txn(ctx).If(second.IsOwner()).Commit()).or(t).Succeeded)
}

func rwMutexSharesOnlyAmongReaders(t *testing.T, c *cluster) {
	var readers atomic.Int32
	expectExclusion(t, c, func(session *concurrency.Session) func() {
		mutex := recipe.NewRWMutex(session, t.Name())
		check(t, mutex.RLock())
		readers.Add(1)
		before := get(t, session.Client(), t.Name()+"-counter")
		assert.Equal(t, before, get(t, session.Client(), t.Name()+"-counter"))
		readers.Add(-1)
		check(t, mutex.RUnlock())
		check(t, mutex.Lock())
		assert.Zero(t, readers.Load())
		return func() { check(t, mutex.Unlock()) }
	})
	// All readers get the lock although none releases it.
	together(t, c.sessions(t, 3), func(_ int, session *concurrency.Session) {
		check(t, recipe.NewRWMutex(session, t.Name()).RLock())
	})
}

func candidatesLeadInOrder(t *testing.T, c *cluster) {
	ctx, sessions := bounded(t), c.sessions(t, 4)
	var elections []*concurrency.Election
	elected := make(chan result[int], len(sessions))
	for i, session := range sessions {
		election := concurrency.NewElection(session, t.Name())
		elections = append(elections, election)
		go func() { elected <- try(i, election.Campaign(ctx, strconv.Itoa(i))) }()
		awaitKeys(t, session.Client(), t.Name(), i+1)
	}
	observer := concurrency.NewElection(sessions[1], t.Name())
	leaders := observer.Observe(ctx)
	for i, election := range elections {
		require.Equal(t, i, receive(t, elected).or(t))
		require.Equal(t, strconv.Itoa(i), string(receive(t, leaders).Kvs[0].Value))
		check(t, election.Proclaim(ctx, "proclaimed"))
		require.Equal(t, "proclaimed", string(receive(t, leaders).Kvs[0].Value))
		require.Empty(t, elected)
		check(t, election.Resign(ctx))
	}
	require.ErrorIs(t, try(observer.Leader(ctx)).err, concurrency.ErrElectionNoLeader)
}
