package recovery

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/ringctl"
)

// capturedCompactions makes the capture last about a minute.
const capturedCompactions = 6

// replayReport is the part of the replay's JSON that the test reads.
type replayReport struct {
	Capture struct {
		Compactions int
		Traffic     struct {
			Reads   float64 `json:"reads_per_second"`
			Watches int
		}
	}
	Modelled struct{ Resources int }
	Servers  []struct {
		Runs []struct {
			Measured *struct{ Modelled struct{ Events int } }
		}
	}
}

// With -artifacts, go test keeps the replay's page.
func TestControlPlaneOnEtcdReplaysToEqualData(t *testing.T) {
	etcd, ringd := etcdProgram(t), os.Getenv("RINGD_BINARY")
	capture := filepath.Join(t.TempDir(), "capture")
	// The end of the subtest stops the control plane, which would otherwise take the replay's CPUs.
	require.True(t, t.Run("capture", func(t *testing.T) {
		p, members, client := startControlPlaneOnEtcd(t)
		observed := followerOf(t, members)
		finish := startTrial(p, observed, "--keep", capture)
		p.deploy("shop")
		p.waitUntil("the volume is bound", func() bool { return p.isBound("shop") })
		p.kubectl("", "delete", "namespace", "shop")
		for range capturedCompactions {
			compacted := observed.Metric("etcd_debugging_mvcc_compact_revision")
			p.waitUntil("the apiserver has compacted", func() bool {
				return observed.Metric("etcd_debugging_mvcc_compact_revision") > compacted
			})
		}
		client.awaitProgress()
		require.Equal(t, "equal", finish().Verdict)
	}))

	page := filepath.Join(t.ArtifactDir(), "replay.html")
	// The command fails if a run does not end with the captured data.
	t.Log("\n" + ringctl.Output(t, "", "replay", capture, "--members=3", "--beside-member",
		"--ringd", ringd, "--etcd", etcd, "--report", page))
	text, err := os.ReadFile(filepath.Join(t.ArtifactDir(), "replay.json"))
	require.NoError(t, err)
	var report replayReport
	require.NoError(t, json.Unmarshal(text, &report))
	require.GreaterOrEqual(t, report.Capture.Compactions, capturedCompactions)
	require.Positive(t, report.Capture.Traffic.Reads)
	require.Positive(t, report.Capture.Traffic.Watches)
	require.Greater(t, report.Modelled.Resources, 5)
	require.Len(t, report.Servers, 2)
	for _, server := range report.Servers {
		require.Positive(t, server.Runs[0].Measured.Modelled.Events)
	}
}
