package robustness

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	pageBytes     = 8192
	metaPages     = 2
	sectorBytes   = 512
	scrubInterval = 500 * time.Millisecond
)

var (
	repairFlags = []string{"--scrub-interval=" + scrubInterval.String(), "--self-repair-limit=100"}
	garbage     = bytes.Repeat([]byte{0xaa}, 64)
)

// corruptFiles corrupts the page file and the WAL, each of a running and of a killed member.
func corruptFiles(c *cluster) {
	const repairs, rewrites = "ringd_repairs_total", `ringd_corruption_rewrites_total{file="wal"}`
	faults := []struct {
		name      string
		corrupt   func(*cluster, *member)
		isRunning bool
		evidence  string
	}{
		{"corrupt the page file of a running member", corruptPages, true, repairs},
		{"corrupt the WAL of a running member", corruptWAL, true, rewrites},
		{"corrupt the page file of a killed member", corruptPages, false, repairs},
		{"corrupt the WAL of a killed member", corruptWAL, false, repairs},
	}
	c.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for _, fault := range faults {
		m := c.members[c.random.IntN(len(c.members))]
		c.step(fault.name, m)
		c.checkpoint([]*member{m})
		before := m.metrics().sum(fault.evidence)
		if !fault.isRunning {
			m.kill()
		}
		c.log.collect(c)
		fault.corrupt(c, m)
		if !fault.isRunning {
			m.start()
		}
		corruptedAt := time.Now()
		c.await(fault.evidence+" rises", func() bool {
			metrics, err := m.tryMetrics()
			if err != nil {
				return false
			}
			isRepaired := metrics.sum(fault.evidence) > before
			// Checkpoints can replace all corrupt pages before the scrubber reads one.
			isMissed := fault.isRunning && fault.evidence == repairs && metrics.sum("ringd_repair_in_progress") == 0
			if !isRepaired && isMissed && time.Since(corruptedAt) > 4*scrubInterval {
				fault.corrupt(c, m)
				corruptedAt = time.Now()
			}
			return isRepaired
		})
		c.awaitRecovery()
	}
}

// corruptPages overwrites a part of every node and extent, since only the member knows which are in use.
func corruptPages(c *cluster, m *member) {
	file, err := os.OpenFile(filepath.Join(m.dataDirectory, "member/snap/db"), os.O_RDWR, 0)
	require.NoError(c.t, err)
	defer file.Close()
	content, err := io.ReadAll(file)
	require.NoError(c.t, err)
	within := c.random.IntN(pageBytes - len(garbage))
	zeros := make([]byte, pageBytes)
	for offset := metaPages * pageBytes; offset+pageBytes <= len(content); offset += pageBytes {
		if !bytes.Equal(content[offset:offset+pageBytes], zeros) {
			_, err = file.WriteAt(garbage, int64(offset+within))
			require.NoError(c.t, err)
		}
	}
	require.NoError(c.t, file.Sync())
}

// corruptWAL overwrites records in the first half of the last segment. At its end they would pass for a torn write.
func corruptWAL(c *cluster, m *member) {
	segments := m.walSegments()
	file, err := os.OpenFile(segments[len(segments)-1], os.O_RDWR, 0)
	require.NoError(c.t, err)
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, 1<<20))
	require.NoError(c.t, err)
	half := len(bytes.TrimRight(content, "\x00")) / 2
	require.Greater(c.t, half, sectorBytes, "the segment has too few records")
	_, err = file.WriteAt(garbage, int64(sectorBytes+c.random.IntN(half-sectorBytes)))
	require.NoError(c.t, err)
	require.NoError(c.t, file.Sync())
}
