package k8s

import (
	"context"
	"errors"
	"fmt"
	"path"
	"reflect"
	"runtime"
	"strings"
	"testing"

	apiruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	gatetesting "k8s.io/component-base/featuregate/testing"
)

type plainTest = func(context.Context, *testing.T, storage.Interface)

// run runs a test on a fixture of its own, in parallel with its siblings.
func (s setup) run(t *testing.T, name string, test func(*testing.T, *fixture)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		test(t, newFixture(t, s))
	})
}

// runPlain runs tests of the suite that need no hooks.
func (s setup) runPlain(t *testing.T, tests ...plainTest) {
	for _, test := range tests {
		s.run(t, nameOf(test), func(t *testing.T, f *fixture) { test(t.Context(), t, f) })
	}
}

func nameOf(test plainTest) string {
	function := path.Ext(runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name())
	return strings.TrimPrefix(strings.TrimPrefix(function, ".Run"), "Test")
}

// withAndWithoutCache runs tests on the etcd3 store, and on the watch cache above it.
func withAndWithoutCache(t *testing.T, tests func(*testing.T, setup)) {
	t.Run("store", func(t *testing.T) { tests(t, setup{}) })
	t.Run("cacher", func(t *testing.T) { tests(t, setup{cached: true}) })
}

// withGate runs tests with a feature gate set. Gates are global, so no caller may be a parallel test.
func withGate(t *testing.T, gate featuregate.Feature, enabled bool, tests func(*testing.T)) {
	t.Run(fmt.Sprintf("%s=%v", gate, enabled), func(t *testing.T) {
		gatetesting.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, gate, enabled)
		tests(t)
	})
}

// withAndWithoutRangeStream runs tests for both ways in which the store lists.
func withAndWithoutRangeStream(t *testing.T, tests func(*testing.T, setup)) {
	for _, streams := range []bool{false, true} {
		withGate(t, features.EtcdRangeStream, streams, func(t *testing.T) { tests(t, setup{}) })
	}
}

func TestObjects(t *testing.T) {
	t.Parallel()
	withAndWithoutCache(t, testObjects)
	setup{}.runPlain(t, suite.RunTestKeySchema)
	setup{}.run(t, "TransformationFailure", func(t *testing.T, f *fixture) {
		suite.RunTestTransformationFailure(t.Context(), t, f)
	})
}

func testObjects(t *testing.T, s setup) {
	s.runPlain(t,
		suite.RunTestCreateWithTTL,
		suite.RunTestCreateWithKeyExist,
		suite.RunTestUnconditionalDelete,
		suite.RunTestConditionalDelete,
		suite.RunTestDeleteWithSuggestion,
		suite.RunTestDeleteWithSuggestionAndConflict,
		suite.RunTestDeleteWithConflict,
		suite.RunTestDeleteWithSuggestionOfDeletedObject,
		suite.RunTestValidateDeletionWithSuggestion,
		suite.RunTestValidateDeletionWithOnlySuggestionValid,
		suite.RunTestPreconditionalDeleteWithSuggestion,
		suite.RunTestPreconditionalDeleteWithOnlySuggestionPass,
		suite.RunTestGuaranteedUpdateWithTTL,
		suite.RunTestGuaranteedUpdateWithConflict,
		suite.RunTestGuaranteedUpdateWithSuggestionAndConflict,
	)
	s.run(t, "Create", func(t *testing.T, f *fixture) {
		suite.RunTestCreate(t.Context(), t, f, f.checkStored)
	})
	s.run(t, "Get", func(t *testing.T, f *fixture) {
		suite.RunTestGet(t.Context(), t, f, f.increaseRevision)
	})
	s.run(t, "GuaranteedUpdate", func(t *testing.T, f *fixture) {
		suite.RunTestGuaranteedUpdate(t.Context(), t, f, f.checkStored)
	})
	s.run(t, "GuaranteedUpdateChecksStoredData", func(t *testing.T, f *fixture) {
		suite.RunTestGuaranteedUpdateChecksStoredData(t.Context(), t, f)
	})
	s.run(t, "UpdateOnce", func(t *testing.T, f *fixture) {
		suite.RunTestUpdateOnce(t.Context(), t, f, "", f.codec)
	})
	s.run(t, "DeleteOnce", func(t *testing.T, f *fixture) {
		suite.RunTestDeleteOnce(t.Context(), t, f, "", f.codec)
	})
	s.run(t, "OptimisticConcurrency", func(t *testing.T, f *fixture) {
		suite.RunTestOptimisticConcurrency(t.Context(), t, f, f.cached, f.lists)
	})
	s.run(t, "Stats", func(t *testing.T, f *fixture) {
		suite.RunTestStats(t.Context(), t, f, f.codec, f.prefix, f.cached)
	})
	s.run(t, "CompactRevision", func(t *testing.T, f *fixture) {
		suite.RunTestCompactRevision(t.Context(), t, f, f.increaseRevision, f.compact)
	})
}

func TestLists(t *testing.T) {
	withAndWithoutRangeStream(t, testLists)
	t.Run("cacher", func(t *testing.T) { testLists(t, setup{cached: true, indexed: true}) })
}

func testLists(t *testing.T, s setup) {
	s.runPlain(t,
		suite.RunTestGetListRecursivePrefix,
		suite.RunTestListPaging,
		suite.RunTestNamespaceScopedList,
	)
	s.run(t, "List", func(t *testing.T, f *fixture) {
		// The store falls back to pages if RangeStream fails, which would hide the failure.
		// The lists are parallel subtests, which end only before the cleanup.
		t.Cleanup(func() {
			streams := feature.DefaultFeatureGate.Enabled(features.EtcdRangeStream)
			if count := f.reads.GetStreamReadsAndReset(); (count > 0) != streams {
				t.Errorf("%d lists used RangeStream", count)
			}
		})
		suite.RunTestList(t.Context(), t, f, f.compact, f.cached, f.lists)
	})
	s.run(t, "ConsistentList", func(t *testing.T, f *fixture) {
		suite.RunTestConsistentList(t.Context(), t, f, f.increaseRevision, f.cached, true, f.cached)
	})
	s.run(t, "GetListNonRecursive", func(t *testing.T, f *fixture) {
		suite.RunTestGetListNonRecursive(t.Context(), t, f.increaseRevision, f)
	})
	s.run(t, "ListContinuation", func(t *testing.T, f *fixture) {
		suite.RunTestListContinuation(t.Context(), t, f, f.checkDecoded)
	})
	s.run(t, "ListPaginationRareObject", func(t *testing.T, f *fixture) {
		suite.RunTestListPaginationRareObject(t.Context(), t, f, f.checkDecoded)
	})
	s.run(t, "ListContinuationWithFilter", func(t *testing.T, f *fixture) {
		suite.RunTestListContinuationWithFilter(t.Context(), t, f, f.checkDecoded)
	})
	if s.cached {
		// Kubernetes runs the rest only on the store.
		return
	}
	s.run(t, "ListInconsistentContinuation", func(t *testing.T, f *fixture) {
		suite.RunTestListInconsistentContinuation(t.Context(), t, f, f.compact)
	})
	s.run(t, "ListResourceVersionMatch", func(t *testing.T, f *fixture) {
		suite.RunTestListResourceVersionMatch(t.Context(), t, f)
	})
}

func TestWatches(t *testing.T) {
	t.Parallel()
	withAndWithoutCache(t, testWatches)
	setup{cached: true}.run(t, "OptionalWatchBookmarksWithCorrectResourceVersion", func(t *testing.T, f *fixture) {
		suite.RunTestOptionalWatchBookmarksWithCorrectResourceVersion(t.Context(), t, patientCreates{f})
	})
}

// patientCreates is for a test that gives 100 creates the deadline of its watch, which is 3 s.
type patientCreates struct{ storage.Interface }

func (s patientCreates) Create(ctx context.Context, key string, in, out apiruntime.Object, ttl uint64) error {
	return s.Interface.Create(context.WithoutCancel(ctx), key, in, out, ttl)
}

func testWatches(t *testing.T, s setup) {
	s.runPlain(t,
		suite.RunTestWatch,
		suite.RunTestDeleteTriggerWatch,
		suite.RunTestWatchFromNonZero,
		suite.RunTestDelayedWatchDelivery,
		suite.RunTestWatchContextCancel,
		suite.RunTestWatcherTimeout,
		suite.RunTestWatchInitializationSignal,
		suite.RunSendInitialEventsBackwardCompatibility,
	)
	setup{cached: s.cached, indexed: true}.runPlain(t, suite.RunTestNamespaceScopedWatch)
	setup{cached: s.cached, indexed: true, clusterScoped: true}.runPlain(t, suite.RunTestClusterScopedWatch)
	s.run(t, "WatchDeleteEventObjectHaveLatestRV", func(t *testing.T, f *fixture) {
		suite.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, f, true, false, nil)
	})
	s.run(t, "WatchMultiKeyTransaction", func(t *testing.T, f *fixture) {
		suite.RunTestWatchMultiKeyTransaction(t.Context(), t, f, f.client.Client)
	})
	s.run(t, "WatchDispatchBookmarkEvents", func(t *testing.T, f *fixture) {
		suite.RunTestWatchDispatchBookmarkEvents(t.Context(), t, f, f.cached)
	})
}

// These tests do not apply to the cache, or would need to trim its history, which it does not export.
func TestStoreWatches(t *testing.T) {
	t.Parallel()
	var s setup
	s.run(t, "WatchFromZero", func(t *testing.T, f *fixture) {
		suite.RunTestWatchFromZero(t.Context(), t, f, f.compact)
	})
	s.run(t, "WatchResync", func(t *testing.T, f *fixture) {
		suite.RunTestWatchResync(t.Context(), t, newWatchesFirst(t, f), false, false, f.compact, nil, nil)
	})
	s.run(t, "WatchError", func(t *testing.T, f *fixture) {
		suite.RunTestWatchError(t.Context(), t, f)
	})
	s.run(t, "ProgressNotify", func(t *testing.T, f *fixture) {
		suite.RunOptionalTestProgressNotify(t.Context(), t, f, f.increaseRevision)
	})
	s.run(t, "WatchErrorIsBlockingFurtherEvents", func(t *testing.T, f *fixture) {
		suite.RunWatchErrorIsBlockingFurtherEvents(t.Context(), t, f)
	})
	for name, s := range map[string]setup{"Namespaced": {}, "ClusterScoped": {clusterScoped: true}} {
		s.run(t, "WatchWithoutPrevKV"+name, func(t *testing.T, f *fixture) {
			suite.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, f, !f.clusterScoped, true, f.watches)
		})
	}
	invalid := errors.New("invalid key")
	s.reverseKey = func(string) (string, string, error) { return "", "", invalid }
	s.run(t, "WatchWithoutPrevKVReverseError", func(t *testing.T, f *fixture) {
		suite.RunTestWatchWithoutPrevKVReverseError(t.Context(), t, f, invalid)
	})
}

func TestWatchSemantics(t *testing.T) {
	// Each of these sets a feature gate, so they run one at a time.
	tests := func(t *testing.T, s setup) {
		for _, test := range []plainTest{
			suite.RunWatchSemantics, suite.RunWatchSemanticInitialEventsExtended, suite.RunWatchListMatchSingle,
		} {
			t.Run(nameOf(test), func(t *testing.T) { test(t.Context(), t, visibleCreates{newFixture(t, s)}) })
		}
	}
	withAndWithoutRangeStream(t, tests)
	t.Run("cacher", func(t *testing.T) { tests(t, setup{cached: true}) })
}

func TestCorruptObjects(t *testing.T) {
	corrupt := corruptObjectError(t.Context())
	withGate(t, features.AllowUnsafeMalformedObjectDeletion, false, func(t *testing.T) {
		setup{}.run(t, "GetListWithoutErrorAggregation", func(t *testing.T, f *fixture) {
			suite.RunTestGetListWithoutErrorAggregation(t.Context(), t, f, corrupt)
		})
	})
	withGate(t, features.AllowUnsafeMalformedObjectDeletion, true, func(t *testing.T) {
		setup{}.run(t, "GetListWithErrorAggregation", func(t *testing.T, f *fixture) {
			f.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(f.Interface, pods)
			suite.RunTestGetListWithErrorAggregation(t.Context(), t, f, corrupt)
		})
		setup{}.run(t, "WatchWithUnsafeDelete", func(t *testing.T, f *fixture) {
			suite.RunTestWatchWithUnsafeDelete(t.Context(), t, f, corrupt)
		})
		withAndWithoutCache(t, testCorruptDeletes)
	})
}

func testCorruptDeletes(t *testing.T, s setup) {
	s.run(t, "DeleteExpectedTransformOrDecodeError", func(t *testing.T, f *fixture) {
		suite.RunTestDeleteExpectedTransformOrDecodeError(t.Context(), t, f, f.failReads)
	})
	s.run(t, "DeleteWithConflictAndMissingExpectedTransformOrDecodeError", func(t *testing.T, f *fixture) {
		suite.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t.Context(), t, f, f.failReads)
	})
	s.run(t, "DeleteWithSuggestionAndMissingExpectedTransformOrDecodeError", func(t *testing.T, f *fixture) {
		suite.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t.Context(), t, f)
	})
}
