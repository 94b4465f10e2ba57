package robustness

import (
	"fmt"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// awaitCoverage keeps the traffic running until every ringd member has used the mechanisms under test.
func awaitCoverage(c *cluster, p profile) {
	const deltas = "ringd_delta_entries_total"
	for _, m := range c.members {
		if m.isEtcd {
			continue
		}
		awaitPositive := func(expected string, series ...string) {
			c.await(m.name+" "+expected, func() bool {
				m.metrics()
				return m.peaks.sum(series...) > 0
			})
		}
		awaitPositive("has written a checkpoint", "etcd_disk_backend_commit_duration_seconds_count")
		// A dictionary exists only as long as a value in the page file is compressed with it.
		awaitPositive("has compressed values", "ringd_memory_used_bytes", `share="dictionaries"`)
		awaitPositive("has compacted", "etcd_debugging_mvcc_compact_revision")
		if c.options.isMixed {
			require.Zero(c.t, m.peaks.sum(deltas), "%s has applied delta entries beside etcd", m)
		} else if p.hasGuardedPuts {
			awaitPositive("has applied delta entries", deltas)
		}
	}
}

// requireSubstantialHistory fails if the validation had too little to validate.
func requireSubstantialHistory(c *cluster, reports []report.ClientReport) {
	var succeeded, failed, events int
	for _, r := range reports {
		events += r.WatchEventCount()
		for _, operation := range r.KeyValue {
			if operation.Output.(model.MaybeEtcdResponse).Error == "" {
				succeeded++
			} else {
				failed++
			}
		}
	}
	c.step(fmt.Sprintf("validated %d successful and %d failed operations, %d watch events and %d log entries",
		succeeded, failed, events, len(c.log.entries)))
	require.GreaterOrEqual(c.t, succeeded, 5*writesPerStep, "successful operations")
	require.GreaterOrEqual(c.t, events, 5*writesPerStep, "watch events")
}
