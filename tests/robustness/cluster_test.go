package robustness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	waitTimeout  = 90 * time.Second
	pollInterval = 50 * time.Millisecond
	// writesPerStep is the number of revisions that the traffic must add during a fault, and again after it.
	writesPerStep = 20
)

type clusterOptions struct {
	// isMixed makes the first member ringd, the third etcd, and the second either.
	isMixed    bool
	hasProxies bool
	// flags and environment are for the ringd members.
	flags, environment []string
}

// A cluster is three member processes. Its methods fail the test, so only the test's goroutine may call them.
type cluster struct {
	t         *testing.T
	options   clusterOptions
	random    *rand.Rand
	directory string
	startedAt time.Time
	members   []*member
	network   *network
	log       committedLog
}

func startCluster(t *testing.T, options clusterOptions, random *rand.Rand) *cluster {
	directory, err := os.MkdirTemp("", "ringd-robustness-")
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("logs, data directories and any recorded history are kept in %s", directory)
		} else {
			os.RemoveAll(directory)
		}
	})
	c := &cluster{t: t, options: options, random: random, directory: directory, startedAt: time.Now()}
	for i, isEtcd := range []bool{false, options.isMixed && random.IntN(2) == 0, options.isMixed} {
		c.members = append(c.members, newMember(c, i, isEtcd))
	}
	if options.hasProxies {
		c.network = startProxies(c)
	}
	for _, m := range c.members {
		m.start()
	}
	for _, m := range c.members {
		c.await(m.name+" is ready", func() bool {
			response, err := m.get()
			if err == nil {
				m.id.Store(response.Header.MemberId)
			}
			return err == nil
		})
	}
	return c
}

func (c *cluster) initialCluster() string {
	var peers []string
	for _, m := range c.members {
		peers = append(peers, m.name+"="+m.peerURL)
	}
	return strings.Join(peers, ",")
}

func (c *cluster) endpoints() (urls []string) {
	for _, m := range c.members {
		urls = append(urls, m.clientURL)
	}
	return urls
}

func (c *cluster) others(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
}

func (c *cluster) step(name string, members ...*member) {
	c.t.Helper()
	if len(members) > 0 {
		name = fmt.Sprint(name, ": ", members)
	}
	c.t.Logf("%5.1fs %s", time.Since(c.startedAt).Seconds(), name)
}

func (c *cluster) sleepUpTo(limit time.Duration) {
	time.Sleep(time.Duration(c.random.Int64N(int64(limit))))
}

// await polls until the condition holds. It fails at once if a member has exited by itself.
func (c *cluster) await(expected string, condition func() bool) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(pollInterval) {
		for _, m := range c.members {
			m.requireNoCrash()
		}
		if condition() {
			return
		}
		require.Less(c.t, time.Since(began), waitTimeout, "timed out waiting until %s", expected)
	}
}

// awaitWrites waits until each of the members serves a revision that is count above the current one, and returns it.
func (c *cluster) awaitWrites(members []*member, count int64) (target int64) {
	for _, m := range members {
		c.await(fmt.Sprintf("%s serves %d more writes", m, count), func() bool {
			response, err := m.get()
			if err == nil && target == 0 {
				target = response.Header.Revision + count
			}
			return err == nil && response.Header.Revision >= target
		})
	}
	return target
}

func (c *cluster) awaitRecovery() {
	c.awaitWrites(c.members, writesPerStep)
}

// awaitTrafficOnEveryMember outlasts the clients' reconnection backoff, so that the history covers restarted members.
func (c *cluster) awaitTrafficOnEveryMember() {
	var before []float64
	for _, m := range c.members {
		before = append(before, m.metrics().acknowledgedWrites())
	}
	c.awaitRecovery()
	for i, m := range c.members {
		c.await(m.name+" acknowledges writes", func() bool { return m.metrics().acknowledgedWrites() >= before[i]+3 })
	}
}

func (c *cluster) leader() (leader *member) {
	c.await("there is a leader", func() bool {
		for _, m := range c.members {
			if status, err := m.status(); err == nil && status.Leader == m.id.Load() {
				leader = m
				return true
			}
		}
		return false
	})
	return leader
}

func (c *cluster) follower() *member {
	followers := c.others(c.leader())
	return followers[c.random.IntN(len(followers))]
}

func (c *cluster) moveLeader(to *member) {
	c.await(to.name+" is the leader", func() bool {
		leader := c.leader()
		if leader != to {
			ctx, cancel := context.WithTimeout(c.t.Context(), callTimeout)
			defer cancel()
			leader.client.MoveLeader(ctx, to.id.Load())
		}
		return leader == to
	})
}

// checkpoint makes the ringd members write checkpoints and release their logs. etcd does so by --snapshot-count.
func (c *cluster) checkpoint(members []*member) {
	for _, m := range members {
		if m.isEtcd {
			continue
		}
		c.await(m.name+" is defragmented", func() bool {
			ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
			defer cancel()
			_, err := m.client.Defragment(ctx, m.clientURL)
			return err == nil
		})
	}
}

// changeMembership repeats a change until the member list shows it, since one that fails may still take effect.
func (c *cluster) changeMembership(
	via *member, expected string, change func(context.Context), isDone func(voters, learners []uint64) bool,
) {
	c.await(expected, func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 5*callTimeout)
		defer cancel()
		list, err := via.client.MemberList(ctx)
		if err != nil {
			return false
		}
		ids := map[bool][]uint64{}
		for _, m := range list.Members {
			ids[m.IsLearner] = append(ids[m.IsLearner], m.ID)
		}
		if isDone(ids[false], ids[true]) {
			return true
		}
		change(ctx)
		return false
	})
}

// killAll signals every member before it waits for any, so that none outlives the others.
func (c *cluster) killAll() {
	for _, m := range c.members {
		m.signal(syscall.SIGKILL)
	}
	for _, m := range c.members {
		m.awaitKilled()
	}
}
