// Package k8s runs the storage tests of Kubernetes' apiserver against server processes. Start it with run.sh.
package k8s

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/client-go/tools/cache"
	"k8s.io/utils/clock"

	"ringd.test/k8s/internal/cluster"
)

// valuePrefix stands in for encryption at rest. The suite expects this text.
const valuePrefix = "test!"

var (
	pods      = schema.GroupResource{Resource: "pods"}
	versioner storage.APIObjectVersioner
)

func newPod() runtime.Object     { return &example.Pod{} }
func newPodList() runtime.Object { return &example.PodList{} }

// setup describes a fixture. Its zero value is the etcd3 store of namespaced pods, on a member of its own.
type setup struct {
	// cached puts the watch cache and its delegator on top of the store.
	cached        bool
	clusterScoped bool
	// indexed gives the cache the indexes that kube-apiserver has for pods.
	indexed bool
	// resourcePrefix defaults to the suite's "/pods/". A real apiserver's has no trailing slash.
	resourcePrefix string
	reverseKey     storage.ReverseKeyFunc
	endpoints      []string
	// wrapWatcher replaces the client's Watch API.
	wrapWatcher func(clientv3.Watcher) clientv3.Watcher
}

// fixture is the apiserver's storage for one resource, with the hooks that the suite needs.
type fixture struct {
	storage.Interface
	setup
	store       storage.Interface
	client      *kubernetes.Client
	lists       *suite.KubernetesRecorder
	reads       *suite.KVRecorder
	watches     *suite.WatchRecorder
	codec       runtime.Codec
	prefix      *suite.PrefixTransformer
	transformer *switchableTransformer
}

func newFixture(t *testing.T, s setup) *fixture {
	s.resourcePrefix = cmp.Or(s.resourcePrefix, "/pods/")
	if s.reverseKey == nil {
		s.reverseKey = suite.PodReverseKeyFunc(s.resourcePrefix, !s.clusterScoped)
	}
	if s.endpoints == nil {
		size, err := strconv.Atoi(cmp.Or(os.Getenv("RINGD_STORAGE_MEMBERS"), "1"))
		must(t, err)
		s.endpoints = cluster.Start(t, size, "--watch-progress-notify-interval=1s").Addresses()
	}
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	must(t, errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)))
	client := connect(t, s.endpoints...)
	if s.wrapWatcher != nil {
		client.Watcher = s.wrapWatcher(client.Watcher)
	}

	f := &fixture{
		setup:       s,
		client:      client,
		lists:       suite.NewKubernetesRecorder(client.Kubernetes),
		watches:     suite.NewWatchRecorder(client.Watcher),
		codec:       apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion),
		prefix:      suite.NewPrefixTransformer([]byte(valuePrefix), false),
		transformer: &switchableTransformer{},
	}
	f.reads = suite.NewKVRecorder(client.KV, f.lists)
	client.KV, client.Kubernetes, client.Watcher = f.reads, f.lists, f.watches
	f.transformer.swap(f.prefix)

	// The compactor's watch has a client of its own, as in an apiserver.
	compactor := etcd3.NewCompactor(connect(t, s.endpoints...).Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	// A lease is normally reused for a minute, which would delay the expiry that the TTL tests wait for.
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	store, err := etcd3.New(client, compactor, f.codec, newPod, newPodList, s.reverseKey,
		"", s.resourcePrefix, pods, f.transformer, leases, etcd3.NewDefaultDecoder(f.codec, versioner), versioner)
	must(t, err)
	t.Cleanup(store.Close)
	f.Interface, f.store = store, store
	if s.cached {
		f.addCache(t)
	}
	return f
}

func connect(t *testing.T, endpoints ...string) *kubernetes.Client {
	client, err := kubernetes.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// addCache starts the watch cache, and waits until it serves consistent reads.
func (f *fixture) addCache(t *testing.T) {
	config := cacher.Config{
		Storage: f.store, Versioner: f.store.Versioner(), Codec: f.codec, GroupResource: pods,
		ResourcePrefix: f.resourcePrefix, KeyFunc: f.key, GetAttrsFunc: podAttributes,
		NewFunc: newPod, NewListFunc: newPodList,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration, CompactorPollPeriod: 20 * time.Millisecond,
	}
	if f.indexed {
		nodeName := func(object runtime.Object) string { return object.(*example.Pod).Spec.NodeName }
		config.IndexerFuncs = storage.IndexerFuncs{"spec.nodeName": nodeName}
		config.Indexers = &cache.Indexers{
			storage.FieldIndex("metadata.namespace"): cache.MetaNamespaceIndexFunc,
			storage.FieldIndex("spec.nodeName"): func(object any) ([]string, error) {
				return []string{nodeName(object.(runtime.Object))}, nil
			},
		}
	}
	watchCache, err := cacher.NewCacherFromConfig(config)
	must(t, err)
	t.Cleanup(watchCache.Stop)
	cached := cacher.NewCacheDelegator(watchCache, f.store)
	t.Cleanup(cached.Stop)
	f.Interface = cached
	waitUntil(t, "the cache is ready", func() bool { return watchCache.Ready() && delegator.ConsistentReadSupported() })
}

func (f *fixture) key(object runtime.Object) (string, error) {
	prefix := strings.TrimSuffix(f.resourcePrefix, "/") + "/"
	if f.clusterScoped {
		return storage.NoNamespaceKeyFunc(prefix, object)
	}
	return storage.NamespaceKeyFunc(prefix, object)
}

func podAttributes(object runtime.Object) (labels.Set, fields.Set, error) {
	pod := object.(*example.Pod)
	return pod.Labels, fields.Set{
		"metadata.name": pod.Name, "metadata.namespace": pod.Namespace, "spec.nodeName": pod.Spec.NodeName,
		"spec.restartPolicy": string(pod.Spec.RestartPolicy), "status.phase": string(pod.Status.Phase),
	}, nil
}

// UnderlyingStorage implements suite.InterfaceWithPrefixTransformer.
func (f *fixture) UnderlyingStorage() storage.Interface {
	return f.store
}

// UpdatePrefixTransformer implements suite.InterfaceWithPrefixTransformer.
func (f *fixture) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) func() {
	return f.transformer.swap(modify(suite.NewPrefixTransformer([]byte(valuePrefix), false)))
}

// UpdateTransformer implements suite.InterfaceWithTransformerOverride.
func (f *fixture) UpdateTransformer(modify suite.TransformerModifier) func() {
	return f.transformer.swap(modify(*f.transformer.current.Load()))
}

// failReads makes every stored value unreadable, or readable again.
func (f *fixture) failReads(fail bool) {
	if fail {
		f.transformer.swap(unreadable{f.prefix})
	} else {
		f.transformer.swap(f.prefix)
	}
}

// increaseRevision writes a key that no test reads.
func (f *fixture) increaseRevision(ctx context.Context, t *testing.T) int64 {
	response, err := f.client.KV.Put(ctx, "/unrelated", "")
	must(t, err)
	return response.Header.Revision
}

// compact compacts as an apiserver does, and waits until the store has seen it.
func (f *fixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	must(t, err)
	// If the compaction key has another version than expected, the first call only returns that version.
	version, _, compacted, err := etcd3.Compact(ctx, f.client.Client, 0, revision)
	if err == nil && compacted != revision {
		_, _, _, err = etcd3.Compact(ctx, f.client.Client, version, revision)
	}
	must(t, err)
	waitUntil(t, "the store sees the compaction", func() bool { return f.CompactRevision() == revision })
}

// checkStored reads a key past the store, and checks that it holds a pod without a resource version.
func (f *fixture) checkStored(ctx context.Context, t *testing.T, key string) {
	response, err := f.client.KV.Get(ctx, key)
	must(t, err)
	if len(response.Kvs) != 1 {
		t.Fatalf("%s has %d values", key, len(response.Kvs))
	}
	object, err := runtime.Decode(f.codec, response.Kvs[0].Value[len(valuePrefix):])
	must(t, err)
	if version := object.(*example.Pod).ResourceVersion; version != "" {
		t.Errorf("%s is stored with resource version %s", key, version)
	}
}

// checkDecoded checks how many objects the last list decoded. A cache decodes when it receives events instead.
func (f *fixture) checkDecoded(t *testing.T, _, expected uint64) {
	if decoded := f.prefix.GetReadsAndReset(); decoded != expected && !f.cached {
		t.Errorf("the list decoded %d objects, expected %d", decoded, expected)
	}
}

// switchableTransformer lets a test replace the transformer of a store that is in use.
type switchableTransformer struct {
	current atomic.Pointer[value.Transformer]
}

func (s *switchableTransformer) swap(next value.Transformer) (restore func()) {
	previous := s.current.Swap(&next)
	return func() { s.current.Store(previous) }
}

func (s *switchableTransformer) TransformFromStorage(
	ctx context.Context, data []byte, key value.Context,
) ([]byte, bool, error) {
	return (*s.current.Load()).TransformFromStorage(ctx, data, key)
}

func (s *switchableTransformer) TransformToStorage(
	ctx context.Context, data []byte, key value.Context,
) ([]byte, error) {
	return (*s.current.Load()).TransformToStorage(ctx, data, key)
}

// unreadable is a transformer that fails every read, as after the loss of an encryption key.
type unreadable struct{ value.Transformer }

func (unreadable) TransformFromStorage(context.Context, []byte, value.Context) ([]byte, bool, error) {
	return nil, false, errors.New("unreadable value")
}

// corruptObjectError returns the store's error for an unreadable object, whose type is not exported.
func corruptObjectError(ctx context.Context) error {
	transformer := etcd3.WithCorruptObjErrorHandlingTransformer(unreadable{})
	_, _, err := transformer.TransformFromStorage(ctx, nil, value.DefaultContext(nil))
	return err
}

func waitUntil(t *testing.T, what string, condition func() bool) {
	t.Helper()
	poll := func(context.Context) (bool, error) { return condition(), nil }
	if wait.PollUntilContextTimeout(t.Context(), 5*time.Millisecond, time.Minute, true, poll) != nil {
		t.Fatalf("timed out waiting until %s", what)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
