package main

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/registry/generic/registry"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/storagebackend"
)

const (
	namespace      = "default"
	startupTimeout = time.Minute
)

// resource is one apiserver's storage for one resource: a watch cache, an etcd3 store and a client of its own.
// Every resource holds pods, whatever its name.
type resource struct {
	storage.Interface
	prefix string
	close  func()
}

// newStorageConfig returns the defaults of kube-apiserver, which stores protobuf.
func newStorageConfig(o options) (*storagebackend.Config, error) {
	scheme := runtime.NewScheme()
	if err := corev1.AddToScheme(scheme); err != nil {
		return nil, err
	}
	format, version := protobuf.NewSerializer(scheme, scheme), corev1.SchemeGroupVersion
	codec := serializer.NewCodecFactory(scheme).CodecForVersions(format, format, version, version)
	config := storagebackend.NewDefaultConfig(o.prefix, codec)
	o.transport.TracerProvider = config.Transport.TracerProvider
	config.Transport = o.transport
	return config, nil
}

// openResource uses the apiserver's own decorator, so the dial options, the cacher and the feature gates are its own.
func openResource(config *storagebackend.Config, name string) (*resource, error) {
	prefix := "/" + name
	store, destroy, err := registry.StorageWithCacher()(
		config.ForResource(schema.GroupResource{Resource: name}), prefix,
		func(object runtime.Object) (string, error) { return storage.NamespaceKeyFunc(prefix+"/", object) },
		registry.NamespaceReverseKeyFunc(prefix),
		func() runtime.Object { return &corev1.Pod{} }, func() runtime.Object { return &corev1.PodList{} },
		storage.DefaultNamespaceScopedAttr, nil, nil)
	if err != nil {
		return nil, fmt.Errorf("failed to open %s: %w", name, err)
	}
	return &resource{Interface: store, prefix: prefix, close: destroy}, nil
}

// waitUntilReady waits until consistent reads come from the cache. Until then they go to the store.
func (r *resource) waitUntilReady(ctx context.Context) error {
	isReady := func(context.Context) (bool, error) {
		return r.ReadinessCheck() == nil && delegator.ConsistentReadSupported(), nil
	}
	if err := wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, startupTimeout, true, isReady); err != nil {
		return fmt.Errorf("the cache of %s is not ready: %w", r.prefix, err)
	}
	return nil
}

func (r *resource) key(pod int) string {
	return r.prefix + "/" + namespace + "/" + podName(pod)
}

func (r *resource) createPods(ctx context.Context, count int) error {
	for pod := range count {
		if err := r.Create(ctx, r.key(pod), newPod(pod), nil, 0); err != nil {
			return fmt.Errorf("failed to create %s: %w", r.key(pod), err)
		}
	}
	return nil
}

// update changes a pod's status, and returns the revision of the write.
func (r *resource) update(ctx context.Context, pod int) (uint64, error) {
	change := func(current runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
		next := current.(*corev1.Pod).DeepCopy()
		next.Status.ContainerStatuses[0].RestartCount++
		return next, nil, nil
	}
	var updated corev1.Pod
	if err := r.GuaranteedUpdate(ctx, r.key(pod), &updated, false, nil, change, nil); err != nil {
		return 0, err
	}
	return r.Versioner().ObjectResourceVersion(&updated)
}

// get reads a pod consistently, and returns the revision of its last write.
func (r *resource) get(ctx context.Context, pod int) (uint64, error) {
	var read corev1.Pod
	if err := r.Get(ctx, r.key(pod), storage.GetOptions{}, &read); err != nil {
		return 0, err
	}
	return r.Versioner().ObjectResourceVersion(&read)
}

// list reads all pods consistently, and returns the revision of the list.
func (r *resource) list(ctx context.Context, expected int) (uint64, error) {
	var read corev1.PodList
	options := storage.ListOptions{Predicate: storage.Everything, Recursive: true}
	if err := r.GetList(ctx, r.prefix+"/"+namespace, options, &read); err != nil {
		return 0, err
	}
	if len(read.Items) != expected {
		return 0, fmt.Errorf("listed %d objects, expected %d", len(read.Items), expected)
	}
	return r.Versioner().ParseResourceVersion(read.ResourceVersion)
}

// cacheRevision returns the revision that the cache has reached, without a call to the server.
func (r *resource) cacheRevision(ctx context.Context) (uint64, error) {
	var read corev1.PodList
	options := storage.ListOptions{Predicate: storage.Everything, ResourceVersion: "0"}
	if err := r.GetList(ctx, r.key(0), options, &read); err != nil {
		return 0, err
	}
	return r.Versioner().ParseResourceVersion(read.ResourceVersion)
}
