// Package standby tests what etcd's Go client sees of a switchover and of a promotion.
package standby

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"ringd.test/k8s/internal/cluster"
	"ringd.test/k8s/internal/ringctl"
)

const (
	patience   = time.Minute
	pollPeriod = 100 * time.Millisecond
	root       = "--user=root:secret"
)

func start(t *testing.T, size int) cluster.Cluster {
	members := cluster.Start(t, size, "--bcrypt-cost=4", "--election-timeout=3000")
	if !members[0].IsRingd(t) {
		t.Skip("etcd has no standby clusters")
	}
	if size > 1 {
		// Healthy members may not know yet that all of them can follow another cluster and fence a prefix.
		for _, member := range members {
			isOn := func() bool { return member.Metric(`ringd_cluster_feature_enabled{name="standby-cluster"}`) == 1 }
			require.Eventually(t, isOn, patience, pollPeriod)
		}
	}
	return members
}

func connect(t *testing.T, address string, config clientv3.Config) *clientv3.Client {
	config.Endpoints, config.DialTimeout, config.Logger = []string{address}, patience, zap.NewNop()
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// copyTo makes the destination a standby with the source's present state, and stops replicating.
func copyTo(t *testing.T, source, destination *cluster.Member, flags ...string) {
	arguments := append([]string{"replicate", "--to", destination.Address}, flags...)
	replicate := ringctl.Command(t, source.Address, arguments...)
	require.NoError(t, replicate.Start())
	defer func() {
		_ = replicate.Process.Kill()
		_ = replicate.Wait()
	}()
	isStandby := func() bool { return destination.Metric(`ringd_cluster_role{role="standby"}`) == 1 }
	require.Eventually(t, isStandby, patience, pollPeriod)
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(patience):
		t.Fatal("nothing arrived")
	}
	return value
}

func TestWatchersThatFailOverBeforeThePromotionEndAsCompacted(t *testing.T) {
	t.Parallel()
	source, standby := start(t, 1)[0], start(t, 1)[0]
	copyTo(t, source, standby)
	balancer := cluster.StartLoadBalancer(t, source.Address)
	client := connect(t, balancer.Addr().String(), clientv3.Config{})
	ahead := client.Watch(t.Context(), "key", clientv3.WithRev(1))
	ringctl.Output(t, source.Address, "put", "key", "lost")
	require.Len(t, receive(t, ahead).Events, 1)

	source.Kill()
	balancer.Redirect(standby.Address)
	// This one names no revision, so the standby cannot tell what its client has seen.
	current := client.Watch(t.Context(), "key")
	haveMoved := func() bool { return standby.Metric("etcd_debugging_mvcc_watcher_total") == 2 }
	require.Eventually(t, haveMoved, patience, pollPeriod)
	ringctl.Output(t, standby.Address, "promote", "--yes")
	listed, err := client.Get(t.Context(), "key")
	require.NoError(t, err)
	renewed := client.Watch(t.Context(), "key", clientv3.WithRev(listed.Header.Revision+1))
	ringctl.Output(t, standby.Address, "put", "key", "new")
	for _, watch := range []clientv3.WatchChan{ahead, current} {
		require.Equal(t, listed.Header.Revision, receive(t, watch).CompactRevision)
	}
	require.Len(t, receive(t, renewed).Events, 1)
}

func lock(t *testing.T, client *clientv3.Client, name string) *concurrency.Session {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(15))
	require.NoError(t, err)
	require.NoError(t, concurrency.NewMutex(session, name).Lock(t.Context()))
	return session
}

func TestOnlyTheLeaseUnderAMovedPrefixEnds(t *testing.T) {
	t.Parallel()
	source, destination := start(t, 3), start(t, 1)[0]
	var inside, outside []*concurrency.Session
	// A follower forwards the renewals, and the leader does not.
	for number, member := range source {
		client := connect(t, member.Address, clientv3.Config{})
		inside = append(inside, lock(t, client, fmt.Sprint("/moves/", number)))
		outside = append(outside, lock(t, client, fmt.Sprint("/stays/", number)))
	}
	copyTo(t, source[0], destination, "--prefix=/moves/")
	ringctl.Output(t, source[0].Address, "switchover", "--to", destination.Address, "--yes")
	for _, session := range inside {
		_, err := connect(t, destination.Address, clientv3.Config{}).KeepAliveOnce(t.Context(), session.Lease())
		require.NoError(t, err)
	}
	for _, session := range inside {
		receive(t, session.Done())
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		_, err := session.Client().KeepAliveOnce(ctx, session.Lease())
		cancel()
		require.ErrorContains(t, err, "requested lease not found")
	}
	for _, session := range outside {
		renewals, err := session.Client().KeepAlive(t.Context(), session.Lease())
		require.NoError(t, err)
		require.NotNil(t, receive(t, renewals))
		require.NoError(t, session.Ctx().Err())
	}
}

func TestRedirectedClientLogsInAgainWithinItsTimeout(t *testing.T) {
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " members"), func(t *testing.T) {
			t.Parallel()
			redirectWithToken(t, start(t, 1)[0], start(t, size)[0])
		})
	}
}

func redirectWithToken(t *testing.T, source, destination *cluster.Member) {
	// The token then names a raft index that the destination does not reach.
	anonymous := connect(t, source.Address, clientv3.Config{})
	for range 300 {
		_, err := anonymous.Put(t.Context(), "filler", "")
		require.NoError(t, err)
	}
	for _, line := range []string{"user add root:secret", "user grant-role root root", "auth enable"} {
		ringctl.Output(t, source.Address, strings.Fields(line)...)
	}
	balancer := cluster.StartLoadBalancer(t, source.Address)
	login := clientv3.Config{Username: "root", Password: "secret"}
	writer, watcher := connect(t, balancer.Addr().String(), login), connect(t, balancer.Addr().String(), login)
	watch := watcher.Watch(t.Context(), "key", clientv3.WithRev(1))
	copyTo(t, source, destination, root)
	ringctl.Output(t, source.Address, "switchover", "--to", destination.Address, "--yes", root)
	balancer.Redirect(destination.Address)

	// The timeout is below the server's, so no attempt succeeds if the server waits for the index.
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err := writer.Put(ctx, "key", "")
		return err == nil
	}, patience, pollPeriod)
	require.NotEmpty(t, receive(t, watch).Events)
}
