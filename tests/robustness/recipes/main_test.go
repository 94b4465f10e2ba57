// Package recipes runs etcd's proxies and the recipes of its Go client against three ringd members, and against three
// etcd members as the control: a test that fails on both is itself wrong.
//
// Run it with `tests/robustness/run.sh ./recipes`. RINGD_RECIPES_FLAGS holds further flags for ringd.
package recipes

import (
	"os"
	"testing"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

// With this variable set, the test program is the etcd command, which saves linking another program.
const runAsEtcd = "RUN_AS_ETCD"

func TestMain(m *testing.M) {
	if os.Getenv(runAsEtcd) != "" {
		etcdmain.Main(os.Args)
		return
	}
	m.Run()
}

// cases are tests that share a cluster. They run one at a time, in any order, and use their names as key prefixes.
type cases map[string]func(*testing.T, *cluster)

func (all cases) run(t *testing.T, c *cluster) {
	for name, test := range all {
		t.Run(name, func(t *testing.T) { test(t, c) })
	}
}

// onBothServers runs the test on a new cluster of each server. Clients use mutual TLS if there is an identity.
func onBothServers(t *testing.T, id *identity, test func(*testing.T, *cluster)) {
	t.Parallel()
	for _, server := range []string{"ringd", "etcd"} {
		t.Run(server, func(t *testing.T) { test(t, startCluster(t, server, id)) })
	}
}
