package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"syscall"
	"time"

	"ringd.test/k8s/internal/counters"
)

type result struct {
	Case      string `json:"case"`
	Reads     int    `json:"reads"`
	ReadP50   int64  `json:"read_p50_us"`
	ReadP90   int64  `json:"read_p90_us"`
	ReadP99   int64  `json:"read_p99_us"`
	Updates   int    `json:"updates"`
	UpdateP50 int64  `json:"update_p50_us"`
	UpdateP90 int64  `json:"update_p90_us"`
	UpdateP99 int64  `json:"update_p99_us"`
	// Notifications counts the progress notifications that all watches received.
	Notifications int `json:"notifications"`
	// ClientBusy is this process's CPU time as a share of one core.
	ClientBusy float64 `json:"client_busy"`
	Errors     int     `json:"errors"`
}

// measure runs one case. It returns both a result and an error if calls failed during the measurement.
func measure(ctx context.Context, o options) (*result, error) {
	counters.Register()
	load := &load{workload: workloads[o.caseName]}
	defer load.close()
	if err := load.start(ctx, o); err != nil {
		return nil, err
	}
	reads, updates := load.run(ctx, o.warmup)
	if err := errors.Join(reads.firstError, updates.firstError); err != nil {
		return nil, fmt.Errorf("failed to warm up: %w", err)
	}

	before, err := counters.Read()
	if err != nil {
		return nil, err
	}
	begun, cpuBefore := time.Now(), cpuTime()
	reads, updates = load.run(ctx, o.duration)
	busy := float64(cpuTime()-cpuBefore) / float64(time.Since(begun))
	after, err := counters.Read()
	if err != nil {
		return nil, err
	}

	r := &result{
		Case: o.caseName, Reads: len(reads.latencies), Updates: len(updates.latencies),
		ReadP50: reads.percentile(50), ReadP90: reads.percentile(90), ReadP99: reads.percentile(99),
		UpdateP50: updates.percentile(50), UpdateP90: updates.percentile(90), UpdateP99: updates.percentile(99),
		Notifications: after.Notifications - before.Notifications,
		ClientBusy:    math.Round(busy*1000) / 1000,
		Errors:        reads.errors + updates.errors,
	}
	err = errors.Join(reads.firstError, updates.firstError)
	// The apiserver falls back to the store without an error, and then the figures would describe something else.
	if missed := r.Reads - (after.CacheReads - before.CacheReads); missed > 0 {
		r.Errors += missed
		err = errors.Join(err, fmt.Errorf("%d of %d reads did not come from the watch cache", missed, r.Reads))
	}
	return r, err
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	// It fails only for invalid arguments.
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// samples collects the outcomes of one kind of call.
type samples struct {
	mutex      sync.Mutex
	latencies  []time.Duration
	errors     int
	firstError error
}

func (s *samples) add(latency time.Duration, err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if err == nil {
		s.latencies = append(s.latencies, latency)
		return
	}
	s.errors++
	if s.firstError == nil {
		s.firstError = err
	}
}

// percentile returns the nearest-rank percentile in microseconds, or 0 without samples.
func (s *samples) percentile(percent int) int64 {
	if len(s.latencies) == 0 {
		return 0
	}
	slices.Sort(s.latencies)
	return s.latencies[(len(s.latencies)*percent+99)/100-1].Microseconds()
}
