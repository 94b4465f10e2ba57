package robustness

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

const linearizationTimeout = 2 * time.Minute

// etcd's model keeps its deadline in a global variable.
var validationMutex sync.Mutex

// validateHistory runs etcd's validation. If the test fails, it saves the history and its visualization.
func validateHistory(c *cluster, p profile, reports []report.ClientReport) (result validate.RobustnessResult) {
	t := c.t
	detail := report.TrafficDetail{ExpectUniqueRevision: p.traffic.ExpectUniqueRevision()}
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		saved, err := report.NewTestReport(zap.NewNop(), filepath.Join(c.directory, "clients"), nil, &detail)
		require.NoError(t, err)
		saved.SetClientReports(reports)
		assert.NoError(t, saved.SaveEtcdData())
		// etcd's own Visualize skips a history that is not linearizable.
		if l := result.Linearization; l.Status == validate.Success || l.Status == validate.Failure {
			assert.NoError(t, porcupine.VisualizePath(l.Model, l.Info, filepath.Join(c.directory, "history.html")))
		}
	})

	// A commit index reaches the WAL only with later entries, so unrecorded writes follow the history.
	var requests []model.EtcdRequest
	c.await("the WALs have committed the whole history", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
		defer cancel()
		c.members[0].client.Put(ctx, "unrecorded", "0")
		c.log.collect(c)
		requests = c.log.requests(c)
		_, err := model.NewReplay(requests).StateForRevision(report.OperationsMaxRevision(reports))
		return err == nil
	})

	validationMutex.Lock()
	defer validationMutex.Unlock()
	logger := zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
	config := validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}
	return validate.ValidateAndReturnVisualize(logger, config, reports, requests, linearizationTimeout)
}

func requireEqualHashes(c *cluster) {
	var hashes []*clientv3.HashKVResponse
	c.await("the members hash the same revisions", func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 5*callTimeout)
		defer cancel()
		hashes = nil
		for _, m := range c.members {
			hash, err := m.client.HashKV(ctx, m.clientURL, 0)
			if err != nil {
				return false
			}
			hashes = append(hashes, hash)
			if hash.HashRevision != hashes[0].HashRevision || hash.CompactRevision != hashes[0].CompactRevision {
				return false
			}
		}
		return true
	})
	for i, m := range c.members {
		require.Equal(c.t, hashes[0].Hash, hashes[i].Hash, "the hashes of %s and %s", c.members[0], m)
	}
}
