// Package robustness runs the traffic and the validation of etcd's robustness tests against ringd. See run.sh.
//
// Kills, partitions and member replacement stand for etcd's failpoints of those names. Whole connections are held or
// dropped, not packets. Its gofail hooks and downgrades cannot apply; random kills, pauses and the simulations take
// their place. The traffic is light, has no TLS and fills no WAL segment. A validation that is skipped or times out
// is a failure. The canary sets RINGD_INJECTED_BUG, which only a debug build with the feature `testing` reads.
package robustness

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

func TestRobustness(t *testing.T) {
	t.Parallel()
	rounds := environmentNumber(t, "RINGD_ROBUSTNESS_ROUNDS", 0)
	seed := chooseSeed(t)
	for _, s := range scenarios {
		profiles := allProfiles
		if rounds == 0 {
			profiles = []profile{s.shortProfile}
		}
		for _, p := range profiles {
			for round := range max(rounds, 1) {
				t.Run(fmt.Sprintf("%s/%s/%d", s.name, p.name, round), func(t *testing.T) {
					t.Parallel()
					runScenario(t, s, p, seed)
				})
			}
		}
	}
}

func runScenario(t *testing.T, s scenario, p profile, seed uint64) {
	c := startCluster(t, s.options, randomSource(t, seed))
	load := startTraffic(c, p)
	c.awaitTrafficOnEveryMember()
	s.inject(c)
	c.step("let the traffic reach every member")
	c.awaitTrafficOnEveryMember()
	awaitCoverage(c, p)
	reports := load.finish()
	c.step("validate")
	result := validateHistory(c, p, reports)
	require.NoError(t, result.Error())
	// A validation that was skipped is no error to etcd.
	for _, part := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
		require.Equal(t, validate.Success, part.Status, "a validation was skipped")
	}
	requireEqualHashes(c)
	requireSubstantialHistory(c, reports)
}

// With this bug a member serves linearizable reads without ReadIndex, so an isolated follower returns stale data.
func TestInjectedBugIsDetected(t *testing.T) {
	t.Parallel()
	seed := chooseSeed(t)
	options := clusterOptions{hasProxies: true, environment: []string{"RINGD_INJECTED_BUG=stale-reads"}}
	isDetected := false
	for round := 0; round < 3 && !isDetected; round++ {
		t.Run(strconv.Itoa(round), func(t *testing.T) {
			c := startCluster(t, options, randomSource(t, seed))
			load := startTraffic(c, etcdPut)
			c.awaitTrafficOnEveryMember()
			isolateFollowerBeyondRequestTimeout(c)
			result := validateHistory(c, etcdPut, load.finish()).Linearization
			t.Logf("linearization: %s", result.Result)
			isDetected = result.Status == validate.Failure && result.Message == "illegal"
		})
	}
	require.True(t, isDetected, "no linearizability violation was found; does this build have the injected bugs?")
}

func chooseSeed(t *testing.T) uint64 {
	seed := environmentNumber(t, "RINGD_SEED", 1)
	t.Logf("RINGD_SEED=%d", seed)
	return seed
}

// randomSource depends on the test's name, so that a subtest makes the same choices when it runs alone.
func randomSource(t *testing.T, seed uint64) *rand.Rand {
	return rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(t.Name())))))
}

func environmentNumber(t *testing.T, name string, fallback uint64) uint64 {
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	number, err := strconv.ParseUint(text, 10, 64)
	require.NoError(t, err, name)
	return number
}
