package recipes

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	// patience bounds every wait.
	patience = 2 * time.Minute
	// A lease of this many seconds outlasts its test.
	longTTL = 600
)

type result[T any] struct {
	value T
	err   error
}

// try(call()).or(t) is the call's value. An error fails the test and ends the calling goroutine.
func try[T any](value T, err error) result[T] {
	return result[T]{value, err}
}

func (r result[T]) or(t *testing.T) T {
	t.Helper()
	check(t, r.err)
	return r.value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil && t.Context().Err() != nil {
		// A worker has outlived its failed test, and reporting to that would panic.
		runtime.Goexit()
	}
	require.NoError(t, err)
}

func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), "timed out waiting for %s", what)
	}
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value, isOpen := <-channel:
		require.True(t, isOpen, "the channel was closed")
		return value
	case <-time.After(patience):
		t.Fatal("timed out waiting on a channel")
		return value
	}
}

// spawn runs work for each item at once. The function that it returns waits for all of them, or for a failure.
func spawn[T any](t *testing.T, items []T, work func(int, T)) (wait func()) {
	done := make(chan struct{}, len(items))
	for i, item := range items {
		go func() {
			defer func() { done <- struct{}{} }()
			work(i, item)
		}()
	}
	return func() {
		t.Helper()
		for range items {
			if receive(t, done); t.Failed() {
				t.FailNow()
			}
		}
	}
}

func together[T any](t *testing.T, items []T, work func(int, T)) {
	t.Helper()
	spawn(t, items, work)()
}
