package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"ringd.test/k8s/internal/cluster"
)

// The leader is restarted three times, and then the first member whatever its role.
func TestRollingRestartFailsNoCall(t *testing.T) {
	members := cluster.Start(t, 3, "--election-timeout=3000")
	if !members[0].IsRingd(t) {
		t.Skip("etcd fails calls when its leader stops")
	}
	awaitFeature := func() {
		for _, m := range members {
			isOn := func() bool { return m.Metric(`ringd_cluster_feature_enabled{name="failover"}`) == 1 }
			require.Eventually(t, isOn, time.Minute, 20*time.Millisecond)
		}
	}
	awaitFeature()
	load, err := start(clientv3.Config{Endpoints: members.Addresses()}, "/steady", 200, 10_000)
	require.NoError(t, err)
	for round := range 4 {
		m := members[0]
		if round < 3 {
			m = members.Leader(t)
		}
		m.Stop(t)
		m.Restart(t)
		awaitFeature()
	}
	result, err := load.finish()
	require.NoError(t, err)
	require.Empty(t, result.FirstError)
	require.Equal(t, result.Puts, result.AppliedPuts)
	require.Greater(t, result.Gets, int64(1))
}
