package robustness

import (
	"context"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

// A scenario injects its faults one after another while the traffic runs. Each fault lasts until its effect is seen,
// not for a fixed time, so a slow machine makes a scenario longer but not weaker.
type scenario struct {
	name         string
	options      clusterOptions
	shortProfile profile
	inject       func(*cluster)
}

var scenarios = []scenario{
	{"corruption", clusterOptions{flags: repairFlags}, kubernetes, corruptFiles},
	{"partitions", clusterOptions{hasProxies: true}, etcdPutDeleteLease, partitionMembers},
	{"mixed", clusterOptions{isMixed: true}, kubernetes, exchangeSnapshotsWithEtcd},
	{"kills", clusterOptions{}, kubernetes, killMembers},
	{"pauses", clusterOptions{}, etcdPutDeleteLease, pauseMembers},
	{"replacement", clusterOptions{}, kubernetes, replaceMember},
}

func killMembers(c *cluster) {
	leader := c.leader()
	c.step("kill the leader", leader)
	leader.kill()
	c.awaitWrites(c.others(leader), writesPerStep)
	leader.start()
	c.awaitRecovery()

	follower := c.follower()
	c.step("kill a follower until it needs a snapshot", follower)
	lagUntilSnapshot(c, follower, follower.kill, func() {
		// The second kill comes at some point of the recovery or of the snapshot's installation.
		follower.start()
		c.sleepUpTo(400 * time.Millisecond)
		follower.kill()
		follower.start()
	})

	c.step("kill all members during a defragmentation", c.members...)
	ctx, cancel := context.WithCancel(c.t.Context())
	for _, m := range c.members {
		m.metrics()
		go m.client.Defragment(ctx, m.clientURL)
	}
	c.sleepUpTo(50 * time.Millisecond)
	c.killAll()
	cancel()
	for _, m := range c.members {
		m.start()
	}
	c.awaitRecovery()
}

func pauseMembers(c *cluster) {
	pause := func(m *member) {
		m.signal(syscall.SIGSTOP)
		c.awaitWrites(c.others(m), writesPerStep)
		_, err := m.status()
		require.Error(c.t, err, "%s responds although it is paused", m)
		m.signal(syscall.SIGCONT)
		c.awaitRecovery()
	}
	// The old leader resumes with requests in its sockets, and does not know yet that it was replaced.
	leader := c.leader()
	c.step("pause the leader", leader)
	pause(leader)

	follower := c.follower()
	c.step("pause a follower", follower)
	pause(follower)
}

func partitionMembers(c *cluster) {
	leader := c.leader()
	c.step("isolate the leader, and deliver its messages late", leader)
	c.network.isolate(leader)
	awaitLag(c, leader)
	c.network.heal()
	c.awaitRecovery()

	leader = c.leader()
	c.step("drop the messages to the leader, but not those from it", leader)
	c.network.block(func(_, to uint64) bool { return to == leader.id.Load() })
	awaitLag(c, leader)
	c.network.dropAndHeal()
	c.awaitRecovery()

	follower := c.follower()
	c.step("isolate a follower until it needs a snapshot", follower)
	lagUntilSnapshot(c, follower, func() { c.network.isolate(follower) }, c.network.dropAndHeal)
}

// isolateFollowerBeyondRequestTimeout gives the follower's clients time to abandon their writes and to read again.
func isolateFollowerBeyondRequestTimeout(c *cluster) {
	follower := c.follower()
	c.step("isolate a follower", follower)
	c.network.isolate(follower)
	awaitLag(c, follower)
	time.Sleep(traffic.RequestTimeout)
	c.network.heal()
	c.awaitRecovery()
}

func replaceMember(c *cluster) {
	m := c.members[c.random.IntN(len(c.members))]
	c.step("remove a member", m)
	m.metrics()
	m.mayExit = true
	others := c.others(m)
	c.changeMembership(others[0], "the member is removed",
		func(ctx context.Context) { others[0].client.MemberRemove(ctx, m.id.Load()) },
		func(voters, learners []uint64) bool { return len(voters) == len(others) })
	m.awaitCleanExit()
	c.log.collect(c)
	m.eraseData()
	c.awaitWrites(others, writesPerStep)
	c.checkpoint(others)

	c.step("add it as a learner with an empty directory, and promote it", m)
	c.changeMembership(others[0], "the learner is added",
		func(ctx context.Context) { others[0].client.MemberAddAsLearner(ctx, []string{m.peerURL}) },
		func(_, learners []uint64) bool {
			if len(learners) == 1 {
				m.id.Store(learners[0])
			}
			return len(learners) == 1
		})
	m.start("--initial-cluster-state=existing")
	c.changeMembership(others[0], "the learner is promoted",
		func(ctx context.Context) { others[0].client.MemberPromote(ctx, m.id.Load()) },
		func(voters, _ []uint64) bool { return len(voters) == len(c.members) })
	c.awaitRecovery()
	require.Positive(c.t, m.snapshotsReceived(), "the new member has received no snapshot")

	c.step("make the new member the leader", m)
	c.moveLeader(m)
	c.awaitRecovery()
}

func exchangeSnapshotsWithEtcd(c *cluster) {
	ringd, etcd := c.members[0], c.members[2]
	for _, pair := range [][2]*member{{etcd, ringd}, {ringd, etcd}} {
		leader, follower := pair[0], pair[1]
		c.step("kill the second member until it needs a snapshot from the first", leader, follower)
		lagUntilSnapshot(c, follower, func() {
			c.moveLeader(leader)
			follower.kill()
		}, func() { follower.start() })
	}
	leader := c.leader()
	c.step("kill the leader", leader)
	leader.kill()
	c.awaitWrites(c.others(leader), writesPerStep)
	leader.start()
	c.awaitRecovery()
}

// awaitLag waits until the others have committed writes, and verifies that the partition has kept them from m.
func awaitLag(c *cluster, m *member) {
	// Messages that passed the proxies just before the partition can still commit the first writes.
	c.awaitWrites(c.others(m), writesPerStep)
	revision := c.awaitWrites(c.others(m), 1)
	c.await("the partitioned member reports its revision", func() bool {
		status, err := m.status()
		if err == nil {
			require.Less(c.t, status.Header.Revision, revision, "%s keeps up despite the partition", m)
		}
		return err == nil
	})
}

// lagUntilSnapshot disconnects m for more and more writes, until the leader has released the entries that m lacks.
func lagUntilSnapshot(c *cluster, m *member, disconnect, reconnect func()) {
	for writes := int64(2 * writesPerStep); writes <= 32*writesPerStep; writes *= 2 {
		before := m.snapshotsReceived()
		disconnect()
		c.awaitWrites(c.others(m), writes)
		c.checkpoint(c.others(m))
		reconnect()
		c.awaitRecovery()
		if m.snapshotsReceived() > before {
			return
		}
	}
	c.t.Fatalf("%s has always caught up without a snapshot", m)
}
