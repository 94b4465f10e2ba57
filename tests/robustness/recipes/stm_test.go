package recipes

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func TestSTM(t *testing.T) {
	onBothServers(t, nil, cases{
		"SerializableSnapshotKeepsTheTotal": transfers(concurrency.SerializableSnapshot),
		"SerializableKeepsTheTotal":         transfers(concurrency.Serializable),
		"RepeatableReadsKeepsTheTotal":      transfers(concurrency.RepeatableReads),
		"ReadCommittedWritesAtomically":     readCommittedWritesAtomically,
		"EachLevelRetriesOnItsConflicts":    eachLevelRetriesOnItsConflicts,
	}.run)
}

func transact(t *testing.T, client *clientv3.Client, level concurrency.Isolation, apply func(concurrency.STM)) {
	body := func(stm concurrency.STM) error {
		apply(stm)
		return nil
	}
	abort := concurrency.WithAbortContext(bounded(t))
	try(concurrency.NewSTM(client, body, concurrency.WithIsolation(level), abort)).or(t)
}

func transfers(level concurrency.Isolation) func(*testing.T, *cluster) {
	return func(t *testing.T, c *cluster) {
		const rounds = 10
		debit, credit := t.Name()+"/debit", t.Name()+"/credit"
		clients := c.clients(t, 6)
		together(t, clients, func(_ int, client *clientv3.Client) {
			for range rounds {
				transact(t, client, level, func(stm concurrency.STM) {
					from, to := number(t, stm.Get(debit)), number(t, stm.Get(credit))
					if level != concurrency.RepeatableReads {
						assert.Zero(t, from+to, "even an attempt that fails reads one revision")
					}
					stm.Put(debit, strconv.Itoa(from-1))
					stm.Put(credit, strconv.Itoa(to+1))
				})
			}
		})
		require.Equal(t, -rounds*len(clients), number(t, get(t, clients[0], debit)))
		require.Equal(t, rounds*len(clients), number(t, get(t, clients[0], credit)))
	}
}

func readCommittedWritesAtomically(t *testing.T, c *cluster) {
	left, right := t.Name()+"/left", t.Name()+"/right"
	together(t, c.clients(t, 6), func(i int, client *clientv3.Client) {
		for range 10 {
			transact(t, client, concurrency.ReadCommitted, func(stm concurrency.STM) {
				value := stm.Get(left) + strconv.Itoa(i)
				stm.Put(left, value)
				stm.Put(right, value)
			})
			values := list(t, client, t.Name())
			assert.Len(t, values, 2)
			assert.Equal(t, values[left], values[right])
		}
	})
}

func eachLevelRetriesOnItsConflicts(t *testing.T, c *cluster) {
	read, written := t.Name()+"/read", t.Name()+"/written"
	client := c.endpoints[0].connect(t)
	for level, attemptsByConflict := range map[concurrency.Isolation]map[string]int{
		concurrency.SerializableSnapshot: {read: 2, written: 2},
		concurrency.Serializable:         {read: 2, written: 1},
		concurrency.RepeatableReads:      {read: 2, written: 1},
		concurrency.ReadCommitted:        {read: 1, written: 1},
	} {
		for key, expected := range attemptsByConflict {
			attempts := 0
			transact(t, client, level, func(stm concurrency.STM) {
				stm.Put(written, stm.Get(read))
				if attempts++; attempts == 1 {
					_, err := client.Put(bounded(t), key, "conflict")
					assert.NoError(t, err)
				}
			})
			require.Equal(t, expected, attempts, "level %d with a conflict on %s", level, key)
		}
	}
}
