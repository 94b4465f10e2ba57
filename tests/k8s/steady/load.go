package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// callTimeout is longer than the servers' own, so that their errors are seen.
const callTimeout = 15 * time.Second

type result struct {
	Puts       int64 `json:"puts"`
	FailedPuts int64 `json:"failed_puts"`
	// AppliedPuts is the key's final version.
	AppliedPuts int64  `json:"applied_puts"`
	Gets        int64  `json:"gets"`
	FailedGets  int64  `json:"failed_gets"`
	SlowestCall int64  `json:"slowest_us"`
	FirstError  string `json:"first_error,omitempty"`
}

// load makes calls on a schedule, so that a slow call delays no other.
type load struct {
	client     *clientv3.Client
	key, value string
	stop       chan struct{}
	running    sync.WaitGroup
	mutex      sync.Mutex
	result     result
}

func start(config clientv3.Config, key string, rate, valueBytes int) (*load, error) {
	config.Logger = zap.NewNop()
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}
	value := make([]byte, valueBytes)
	rand.Read(value)
	l := &load{client: client, key: key, value: string(value), stop: make(chan struct{})}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if err := l.put(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("the first put failed: %w", err), client.Close())
	}
	l.result.Puts = 1
	l.running.Go(func() { l.schedule(time.Second / time.Duration(rate)) })
	return l, nil
}

func (l *load) schedule(interval time.Duration) {
	for next := time.Now(); ; next = next.Add(interval) {
		select {
		case <-l.stop:
			return
		case <-time.After(time.Until(next)):
		}
		l.running.Go(func() { l.call(l.put, &l.result.Puts, &l.result.FailedPuts) })
		l.running.Go(func() { l.call(l.get, &l.result.Gets, &l.result.FailedGets) })
	}
}

func (l *load) put(ctx context.Context) error {
	_, err := l.client.Put(ctx, l.key, l.value)
	return err
}

func (l *load) get(ctx context.Context) error {
	_, err := l.client.Get(ctx, l.key)
	return err
}

func (l *load) call(do func(context.Context) error, calls, failures *int64) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	begun := time.Now()
	err := do(ctx)
	took := time.Since(begun)

	l.mutex.Lock()
	defer l.mutex.Unlock()
	*calls++
	l.result.SlowestCall = max(l.result.SlowestCall, took.Microseconds())
	if err != nil {
		*failures++
		if l.result.FirstError == "" {
			l.result.FirstError = err.Error()
		}
	}
}

// finish waits for the calls in flight, and reads how many puts took effect.
func (l *load) finish() (result, error) {
	close(l.stop)
	l.running.Wait()
	defer l.client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	response, err := l.client.Get(ctx, l.key)
	if err != nil {
		return l.result, fmt.Errorf("the last get failed: %w", err)
	}
	for _, kv := range response.Kvs {
		l.result.AppliedPuts = kv.Version
	}
	return l.result, nil
}
