package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	updatesPerSecond = 300
	// Several writers share that rate, so that a slower server gets the same load.
	writers       = 8
	podsPerWriter = 16
	busyPods      = writers * podsPerWriter
	quietPods     = 20
	callTimeout   = 30 * time.Second
)

// workload is one case of the benchmark. Resource 0 is written; the others are quiet. Each apiserver has one reader.
type workload struct {
	apiservers int
	resources  int
	pause      time.Duration
	lists      bool
	readsBusy  bool
}

var workloads = map[string]workload{
	"get":  {apiservers: 1, resources: 2, pause: 5 * time.Millisecond},
	"list": {apiservers: 1, resources: 2, pause: 5 * time.Millisecond, lists: true},
	// The cacher requests progress at once if its last request is more than 100 ms old.
	"isolated": {apiservers: 1, resources: 2, pause: 150 * time.Millisecond},
	"busy":     {apiservers: 1, resources: 2, pause: 5 * time.Millisecond, readsBusy: true},
	"many":     {apiservers: 3, resources: 50, pause: 5 * time.Millisecond},
}

// load runs a workload. Every read is checked against the writes that were acknowledged before it began.
type load struct {
	workload
	// stores is indexed by apiserver, then by resource.
	stores [][]*resource
	// acknowledged holds the revision of each busy pod's last update.
	acknowledged [busyPods]atomic.Uint64
}

// start opens the stores and creates the pods. The caller closes the load even if this fails.
func (l *load) start(ctx context.Context, o options) error {
	config, err := newStorageConfig(o)
	if err != nil {
		return err
	}
	l.stores = make([][]*resource, l.apiservers)
	for apiserver := range l.stores {
		for index := range l.resources {
			name := "pods"
			if index > 0 {
				name = fmt.Sprintf("quiet%02d", index)
			}
			store, err := openResource(config, name)
			if err != nil {
				return err
			}
			l.stores[apiserver] = append(l.stores[apiserver], store)
		}
	}
	for _, stores := range l.stores {
		for _, store := range stores {
			if err := store.waitUntilReady(ctx); err != nil {
				return err
			}
		}
	}

	ctx, cancel := context.WithTimeout(ctx, startupTimeout)
	defer cancel()
	var group sync.WaitGroup
	failures := make([]error, l.resources)
	for index, store := range l.stores[0] {
		count := quietPods
		if index == 0 {
			count = busyPods
		}
		group.Go(func() { failures[index] = store.createPods(ctx, count) })
	}
	group.Wait()
	return errors.Join(failures...)
}

func (l *load) close() {
	for _, stores := range l.stores {
		for _, store := range stores {
			store.close()
		}
	}
}

// run applies the load for a time, and lets the calls in flight finish.
func (l *load) run(ctx context.Context, duration time.Duration) (reads, updates *samples) {
	reads, updates = &samples{}, &samples{}
	running, stop := context.WithTimeout(ctx, duration)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, duration+callTimeout)
	defer cancel()
	ticker := time.NewTicker(time.Second / updatesPerSecond)
	defer ticker.Stop()

	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			store := l.stores[writer%l.apiservers][0]
			for turn := 0; waitFor(running, ticker.C); turn++ {
				updates.add(l.update(ctx, store, writer*podsPerWriter+turn%podsPerWriter))
			}
		})
	}
	for _, stores := range l.stores {
		group.Go(func() {
			for waitFor(running, time.After(l.pause)) {
				if l.readsBusy {
					reads.add(l.readBusy(ctx, stores[0]))
				} else {
					reads.add(l.readQuiet(ctx, stores[1+rand.IntN(len(stores)-1)]))
				}
			}
		})
	}
	group.Wait()
	return reads, updates
}

// waitFor waits for a tick, and returns false if the context ends first.
func waitFor(ctx context.Context, tick <-chan time.Time) bool {
	select {
	case <-ctx.Done():
	case <-tick:
	}
	return ctx.Err() == nil
}

func (l *load) update(ctx context.Context, store *resource, pod int) (time.Duration, error) {
	begun := time.Now()
	revision, err := store.update(ctx, pod)
	latency := time.Since(begun)
	if err == nil {
		l.acknowledged[pod].Store(revision)
	}
	return latency, err
}

// lastWrite returns the most recently updated pod, and the revision of that update.
func (l *load) lastWrite() (pod int, revision uint64) {
	for index := range l.acknowledged {
		if each := l.acknowledged[index].Load(); each > revision {
			pod, revision = index, each
		}
	}
	return pod, revision
}

// readBusy gets the pod that was written last, since a lagging cache would miss that write first.
func (l *load) readBusy(ctx context.Context, store *resource) (time.Duration, error) {
	pod, required := l.lastWrite()
	begun := time.Now()
	revision, err := store.get(ctx, pod)
	return time.Since(begun), checkFresh(revision, required, err)
}

func (l *load) readQuiet(ctx context.Context, store *resource) (time.Duration, error) {
	_, required := l.lastWrite()
	begun := time.Now()
	if l.lists {
		revision, err := store.list(ctx, quietPods)
		return time.Since(begun), checkFresh(revision, required, err)
	}
	_, err := store.get(ctx, rand.IntN(quietPods))
	latency := time.Since(begun)
	if err != nil {
		return latency, err
	}
	// A quiet object looks the same at every revision, so only the cache shows whether the read waited for it.
	revision, err := store.cacheRevision(ctx)
	return latency, checkFresh(revision, required, err)
}

func checkFresh(revision, required uint64, err error) error {
	if err == nil && revision < required {
		return fmt.Errorf("stale read: revision %d, after a write at %d was acknowledged", revision, required)
	}
	return err
}
