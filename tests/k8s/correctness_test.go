package k8s

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/testing/correctness"

	"ringd.test/k8s/internal/cluster"
)

func withOneAndThreeMembers(t *testing.T, test func(*testing.T, cluster.Cluster)) {
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprintf("members=%d", size), func(t *testing.T) {
			t.Parallel()
			test(t, cluster.Start(t, size))
		})
	}
}

// Kubernetes' own sequence of calls, checked against its model. It allows no failed call, and so no faults.
func TestCorrectness(t *testing.T) {
	t.Parallel()
	withAndWithoutCache(t, func(t *testing.T, s setup) {
		withOneAndThreeMembers(t, func(t *testing.T, members cluster.Cluster) {
			f := newFixture(t, setup{cached: s.cached, endpoints: members.Addresses()})
			correctness.RunTestCorrectness(t.Context(), t, f, "", f.key, f.compact)
		})
	})
}

// Concurrent random calls and watches, checked against the same model while the leader is killed and restarted.
func TestCorrectnessWithLeaderKills(t *testing.T) {
	t.Parallel()
	kills, err := strconv.Atoi(cmp.Or(os.Getenv("RINGD_FAULTS"), "2"))
	must(t, err)
	withOneAndThreeMembers(t, func(t *testing.T, members cluster.Cluster) {
		load := startRandomLoad(t, members)
		for range kills {
			load.waitForWrites(t)
			leader := members.Leader(t)
			leader.Kill()
			if len(members) > 1 {
				load.waitForWrites(t)
			}
			leader.Restart(t)
		}
		load.waitForWrites(t)
		load.stop()

		log := readLog(t, newFixture(t, setup{endpoints: members.Addresses()}))
		must(t, log.checkCalls(load.calls))
		must(t, log.checkWatches(load.watches))
		t.Logf("checked %d calls and %d watches", len(load.calls), len(load.watches))

		// The canary repeats the first list's response after all writes.
		for _, call := range load.calls {
			if call.Request.Op == correctness.OpList && call.Response.Err == nil {
				call.Start, call.End = time.Now(), time.Now()
				if log.checkCalls(append(load.calls, call)) == nil {
					t.Error("the checker accepted a stale list")
				}
				return
			}
		}
		t.Error("no list succeeded")
	})
}

// With two resources, each cache depends on progress notifications to pass the other's revisions.
// A pod's namespace is the name of its resource, so that its key follows from the object.
var resources = []string{"pods", "jobs"}

func keyInResource(object runtime.Object) (string, error) {
	return storage.NamespaceKeyFunc("/"+object.(*example.Pod).Namespace+"/", object)
}

// randomLoad records the calls and watches of three apiservers, of which two have a watch cache.
type randomLoad struct {
	stop    func()
	writes  atomic.Int64
	mutex   sync.Mutex
	calls   []correctness.Operation
	watches []correctness.WatchOperation
}

func startRandomLoad(t *testing.T, members cluster.Cluster) *randomLoad {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("RINGD_SEED"), "1"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("RINGD_SEED=%d", seed)
	seeds := rand.New(rand.NewPCG(seed, 0))
	var group sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	load := &randomLoad{stop: func() {
		cancel()
		group.Wait()
	}}
	for _, cached := range []bool{true, true, false} {
		for _, resource := range resources {
			f := newFixture(t, setup{cached: cached, resourcePrefix: "/" + resource, endpoints: members.Addresses()})
			t.Cleanup(load.stop)
			// Each goroutine needs a generator of its own.
			calls := rand.New(rand.NewPCG(seed, seeds.Uint64()))
			watches := rand.New(rand.NewPCG(seed, seeds.Uint64()))
			group.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(time.Duration(calls.Int64N(int64(20 * time.Millisecond)))) {
					load.call(ctx, f, randomRequest(calls, resource))
				}
			})
			group.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
					load.watch(ctx, f, time.Second+time.Duration(watches.Int64N(int64(5*time.Second))))
				}
			})
		}
	}
	return load
}

func (l *randomLoad) waitForWrites(t *testing.T) {
	target := l.writes.Load() + 50
	waitUntil(t, "writes succeed", func() bool { return l.writes.Load() >= target })
}

// randomRequest picks among few pods, so that writes conflict.
func randomRequest(random *rand.Rand, resource string) correctness.Request {
	// Each write has a value of its own, so none is a no-op.
	value := strconv.FormatUint(random.Uint64(), 36)
	pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{
		Namespace: resource, Name: fmt.Sprint("pod", random.IntN(3)), Labels: map[string]string{"value": value},
	}}
	request := correctness.Request{Key: "/" + resource + "/" + resource + "/" + pod.Name}
	switch random.IntN(10) {
	case 0, 1:
		request.Op, request.Create.Object = correctness.OpCreate, pod
	case 2:
		request.Op, request.Delete.ValidateDeletion = correctness.OpDelete, storage.ValidateAllObjectFunc
	case 3, 4, 5:
		request.Op = correctness.OpUpdate
		request.Update.UpdateFunc = storage.SimpleUpdate(func(current runtime.Object) (runtime.Object, error) {
			// Keeping the previous value exposes a lost update.
			next := current.(*example.Pod).DeepCopy()
			next.Labels = map[string]string{"value": value, "previous": next.Labels["value"]}
			return next, nil
		})
	case 6, 7:
		request.Op = correctness.OpGet
	default:
		request.Op, request.Key = correctness.OpList, "/"+resource+"/"
		request.List.Options = storage.ListOptions{Predicate: storage.Everything, Recursive: true}
	}
	return request
}

func (l *randomLoad) call(ctx context.Context, f *fixture, request correctness.Request) {
	ctx, cancel := context.WithTimeout(ctx, 4*time.Second)
	defer cancel()
	call := correctness.Operation{Request: request, Start: time.Now()}
	out := newPod()
	var err error
	switch request.Op {
	case correctness.OpCreate:
		err = f.Create(ctx, request.Key, request.Create.Object.DeepCopyObject(), out, 0)
	case correctness.OpDelete:
		err = f.Delete(ctx, request.Key, out, nil, request.Delete.ValidateDeletion, nil, storage.DeleteOptions{})
	case correctness.OpUpdate:
		err = f.GuaranteedUpdate(ctx, request.Key, out, false, nil, request.Update.UpdateFunc, nil)
	case correctness.OpGet:
		err = f.Get(ctx, request.Key, request.Get.Options, out)
	case correctness.OpList:
		out = newPodList()
		err = f.GetList(ctx, request.Key, request.List.Options, out)
	}
	call.End, call.Response.Err = time.Now(), err
	if err == nil {
		call.Response.Object = out
		if isWrite(request) {
			l.writes.Add(1)
		}
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.calls = append(l.calls, call)
}

// watch records one watch as an informer makes it: the current objects, a bookmark, then changes.
func (l *randomLoad) watch(ctx context.Context, f *fixture, length time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	request := correctness.WatchRequest{Key: f.resourcePrefix + "/", Options: storage.ListOptions{
		Predicate: storage.Everything, Recursive: true, SendInitialEvents: new(true),
	}}
	request.Options.Predicate.AllowWatchBookmarks = true
	request.Options.ProgressNotify = !f.cached
	watcher, err := f.Watch(ctx, request.Key, request.Options)
	if err != nil {
		return
	}
	defer watcher.Stop()
	record := correctness.WatchOperation{Request: request}
	for event := range watcher.ResultChan() {
		// A watch whose context has ended may drop one event and still deliver the next.
		if ctx.Err() != nil {
			break
		}
		if cacheable, ok := event.Object.(runtime.CacheableObject); ok {
			event.Object = cacheable.GetObject()
		}
		record.Response.Events = append(record.Response.Events, event)
	}
	// Without the bookmark, the initial objects have no revision to be checked at.
	isBookmark := func(event watch.Event) bool { return event.Type == watch.Bookmark }
	if slices.ContainsFunc(record.Response.Events, isBookmark) {
		l.mutex.Lock()
		defer l.mutex.Unlock()
		l.watches = append(l.watches, record)
	}
}
