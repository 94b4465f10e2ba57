package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	allKeys   = "/registry/"
	podKeys   = allKeys + "pods/"
	leaseKeys = allKeys + "leases/"
	eventKeys = allKeys + "events/"

	podsPerNode, podsPerNamespace = 3, 100
	fillers                       = 16

	callTimeout = 5 * time.Second
	window      = 10 * time.Second
	retryPause  = 200 * time.Millisecond
	patience    = 2 * time.Minute
)

// load makes calls on a schedule, so that a slow call delays only later ones on the same object.
type load struct {
	client       *clientv3.Client
	report       *report
	pods, leases []*object
	// The first has all keys.
	caches  []*cache
	stop    chan struct{}
	running sync.WaitGroup
	// Checksums by revision.
	acknowledged                              sync.Map
	recentRevision, unknownWrites, eventLease atomic.Int64
}

func start(client *clientv3.Client, nodes int, report *report) *load {
	l := &load{client: client, report: report, stop: make(chan struct{})}
	for _, prefix := range []string{allKeys, podKeys, leaseKeys} {
		cache := newCache(prefix, report)
		l.caches = append(l.caches, cache)
		go cache.follow(client)
	}
	l.fill(nodes)
	report.print("ready", fields{"pods": len(l.pods)})

	perNode := func(seconds time.Duration) time.Duration { return seconds * time.Second / time.Duration(nodes) }
	pod := func(number int) *object { return l.pods[number%len(l.pods)] }
	l.every(perNode(10), func(ctx context.Context, n int) error { return l.update(ctx, l.leases[n%nodes]) })
	l.every(perNode(50), func(ctx context.Context, _ int) error { return l.update(ctx, pod(rand.Int())) })
	l.every(perNode(50), func(ctx context.Context, _ int) error { return l.get(ctx, pod(rand.Int())) })
	// A pod's successor is created one step after its deletion.
	l.every(perNode(200), func(ctx context.Context, n int) error { return l.remove(ctx, pod(n+1)) })
	l.every(perNode(200), func(ctx context.Context, n int) error { return l.update(ctx, pod(n)) })
	l.every(perNode(100), l.createEvent)
	l.every(leaseReuse, l.grantLease)
	l.every(perNode(5000), func(ctx context.Context, n int) error {
		_, err := l.list(ctx, podKeys+l.namespace(n)+"/")
		return err
	})
	l.schedule(window, func(time.Time, int) { report.closeWindow() })
	return l
}

func (l *load) namespace(number int) string {
	return fmt.Sprint("team-", number%max(1, len(l.pods)/podsPerNamespace))
}

func (l *load) fill(nodes int) {
	l.pods = make([]*object, nodes*podsPerNode)
	for number := range l.pods {
		name := fmt.Sprintf("%s%s/web-%d", podKeys, l.namespace(number), number)
		l.pods[number] = &object{name: name, specification: specification(l.namespace(number), podBytes)}
	}
	for number := range nodes {
		name := fmt.Sprint(leaseKeys, "kube-node-lease/node-", number)
		l.leases = append(l.leases, &object{name: name, specification: specification("kubelet", leaseBytes)})
	}
	objects := slices.Concat(l.pods, l.leases)
	for share := range slices.Chunk(objects, len(objects)/fillers+1) {
		l.running.Go(func() {
			for _, o := range share {
				l.retry("create "+o.name, func(ctx context.Context) error { return l.update(ctx, o) })
			}
		})
	}
	l.running.Wait()
	l.retry("grant a lease", func(ctx context.Context) error { return l.grantLease(ctx, 0) })
}

func (l *load) schedule(interval time.Duration, work func(due time.Time, number int)) {
	began := time.Now()
	l.running.Go(func() {
		for number := 0; ; number++ {
			due := began.Add(time.Duration(number+1) * interval)
			select {
			case <-l.stop:
				return
			case <-time.After(time.Until(due)):
				l.running.Go(func() { work(due, number) })
			}
		}
	})
}

func (l *load) every(interval time.Duration, call func(ctx context.Context, number int) error) {
	l.schedule(interval, func(due time.Time, number int) {
		ctx, cancel := context.WithDeadline(context.Background(), due.Add(callTimeout))
		defer cancel()
		l.report.record(due, call(ctx, number))
	})
}

// retry repeats a step that must succeed.
func (l *load) retry(what string, step func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for err := step(ctx); err != nil; err = step(ctx) {
		if ctx.Err() != nil {
			l.report.violation("failed to %s: %v", what, err)
			return
		}
		time.Sleep(retryPause)
	}
}

// finish stops the calls, and compares the store with the watches and with what was acknowledged.
func (l *load) finish() {
	close(l.stop)
	l.running.Wait()
	l.report.closeWindow()
	for _, cache := range l.caches {
		l.retry("compare "+cache.prefix+" with its watch", func(ctx context.Context) error {
			listed, err := l.list(ctx, cache.prefix)
			cache.Lock()
			defer cache.Unlock()
			if err == nil && !maps.Equal(listed, cache.states) {
				return errors.New("they differ")
			}
			return err
		})
	}
	l.retry("list all objects", func(ctx context.Context) error {
		listed, err := l.list(ctx, allKeys)
		if err == nil {
			for _, o := range slices.Concat(l.pods, l.leases) {
				o.observe(listed[o.key()], l.report)
			}
		}
		return err
	})
	writes := map[int64]uint64{}
	for revision, sum := range l.acknowledged.Range {
		writes[revision.(int64)] = sum.(uint64)
	}
	if lost := l.caches[0].missing(writes); lost > 0 {
		l.report.violation("%d acknowledged writes are not in the history", lost)
	}
	l.report.print("verified", fields{"acknowledged": len(writes), "unknown": l.unknownWrites.Load()})
}
