package main

import (
	"encoding/json"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestOnlyAnUnknownOutcomeExplainsAChange(t *testing.T) {
	for name, test := range map[string]struct {
		unknown    []uint64
		found      state
		violations int
	}{
		"unchanged":        {[]uint64{8}, state{5, 7}, 0},
		"unknown update":   {[]uint64{8}, state{6, 8}, 0},
		"unknown deletion": {[]uint64{0}, state{}, 0},
		"lost update":      {nil, state{4, 6}, 1},
		"lost key":         {[]uint64{8}, state{}, 1},
		"wrong value":      {[]uint64{8}, state{6, 9}, 1},
	} {
		report := newReport(io.Discard)
		o := object{known: state{5, 7}, unknown: test.unknown}
		o.observe(test.found, report)
		require.Equal(t, test.violations, report.violations, name)
	}
}

// watched returns a cache that got a put of one key for each pair of a previous and a new revision.
func watched(t *testing.T, prefix string, puts ...[2]int) *cache {
	c := newCache(prefix, newReport(io.Discard))
	for _, put := range puts {
		var event clientv3.Event
		text := fmt.Appendf(nil, `{"prev_kv":{"mod_revision":%d},"kv":{"mod_revision":%d}}`, put[0], put[1])
		require.NoError(t, json.Unmarshal(text, &event))
		if put[0] == 0 {
			event.PrevKv = nil
		}
		c.apply([]*clientv3.Event{&event})
	}
	return c
}

func TestWatchFindsGapsAndDisorder(t *testing.T) {
	created := [2]int{0, 2}
	require.Zero(t, watched(t, allKeys, created, [2]int{2, 3}).report.violations)
	require.Zero(t, watched(t, podKeys, created, [2]int{2, 4}).report.violations)
	require.NotZero(t, watched(t, allKeys, created, [2]int{2, 4}).report.violations, "a skipped revision")
	require.NotZero(t, watched(t, podKeys, created, [2]int{3, 4}).report.violations, "a skipped update")
	require.NotZero(t, watched(t, podKeys, created, [2]int{2, 2}).report.violations, "a repeated revision")
}

func TestAcknowledgedWriteMustBeInTheHistory(t *testing.T) {
	c := watched(t, allKeys, [2]int{0, 2})
	require.Zero(t, c.missing(map[int64]uint64{2: checksum("", "")}))
	require.Equal(t, 2, c.missing(map[int64]uint64{2: checksum("", "other"), 3: checksum("", "")}))
}
