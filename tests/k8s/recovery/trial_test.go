package recovery

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/cluster"
	"ringd.test/k8s/internal/ringctl"
)

// trialReport is the part of `ringctl trial -w json` that the test reads.
type trialReport struct {
	Verdict string
	Replay  struct {
		LeaderChanges     int `json:"leader_changes"`
		CompactedVersions int `json:"compacted_versions"`
		Requests          map[string]struct{ Total int }
		Compared          map[string]int
	}
}

// startTrial returns once the trial collects the WAL. The result ends it, and returns its report.
func startTrial(p *controlPlane, member *cluster.Member, flags ...string) func() trialReport {
	var output strings.Builder
	command := ringctl.Command(p.t, member.Address,
		"trial", "--data-dir", member.DataDirectory, "--duration=1h", "--write-out=json")
	command.Args = append(command.Args, flags...)
	command.Stdout = &output
	p.start(command)
	p.waitUntil("the trial collects the WAL", func() bool {
		log, _ := os.ReadFile(filepath.Join(p.directory, filepath.Base(command.Path)+".log"))
		return strings.Contains(string(log), "Collecting the WAL")
	})
	return func() (report trialReport) {
		require.NoError(p.t, command.Process.Signal(syscall.SIGUSR1))
		err := command.Wait()
		p.t.Log(output.String())
		require.NoError(p.t, err)
		require.NoError(p.t, json.Unmarshal([]byte(output.String()), &report))
		return report
	}
}

func etcdProgram(t *testing.T) string {
	tools := os.Getenv("ETCD_BINARIES")
	if tools == "" || os.Getenv("KUBERNETES_BINARIES") == "" {
		t.Skip("ETCD_BINARIES or KUBERNETES_BINARIES is not set; scripts/soak recovery runs this test")
	}
	return filepath.Join(tools, "reference")
}

// startControlPlaneOnEtcd runs no ringd: three members of etcd are the store. Pods are created until the test ends.
func startControlPlaneOnEtcd(t *testing.T) (*controlPlane, cluster.Cluster, *podClient) {
	t.Setenv("RINGD_BINARY", etcdProgram(t))
	p := newControlPlane(t)
	members := cluster.Start(t, 3)
	p.startAPIServer("--etcd-servers=http://"+strings.Join(members.Addresses(), ",http://"),
		"--etcd-compaction-interval=10s")
	p.kubectl(readTestdata(t, "widgets.yaml"), "create", "--filename=-")
	p.waitUntil("widgets are served", func() bool { return p.succeeds("get", "widgets") })
	p.startControllers()
	client, _ := startPodClient(p)
	client.awaitProgress()
	return p, members, client
}

func followerOf(t *testing.T, members cluster.Cluster) *cluster.Member {
	if members[0] == members.Leader(t) {
		return members[1]
	}
	return members[0]
}

func TestControlPlaneOnEtcdPassesTheTrial(t *testing.T) {
	p, members, client := startControlPlaneOnEtcd(t)
	leader, observed := members.Leader(t), followerOf(t, members)
	finish := startTrial(p, observed)
	p.deploy("shop")
	p.waitUntil("the volume is bound", func() bool { return p.isBound("shop") })
	leader.Stop(t)
	leader.Restart(t)
	client.awaitProgress()
	p.kubectl("", "delete", "namespace", "shop")
	deleted := observed.Metric("etcd_debugging_mvcc_current_revision")
	p.waitUntil(fmt.Sprint("the apiserver has compacted revision ", deleted), func() bool {
		return observed.Metric("etcd_debugging_mvcc_compact_revision") >= deleted
	})
	p.deploy("bank")
	client.awaitProgress()

	report := finish()
	require.Equal(t, "equal", report.Verdict)
	require.Positive(t, report.Replay.LeaderChanges)
	require.Positive(t, report.Replay.CompactedVersions)
	require.Greater(t, report.Replay.Compared["new_versions"], applicationObjects)
	for _, kind := range []string{"txn", "compaction"} {
		require.Positive(t, report.Replay.Requests[kind].Total, kind)
	}
}
