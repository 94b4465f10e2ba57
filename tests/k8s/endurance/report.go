package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// One wrong response can cause thousands of violations.
const printedViolationsMax = 100

type fields map[string]any

// report prints the latencies of each window of time, and violations as they occur.
type report struct {
	mutex      sync.Mutex
	output     *json.Encoder
	latencies  []time.Duration
	errors     map[string]int
	violations int
}

func newReport(output io.Writer) *report {
	return &report{output: json.NewEncoder(output), errors: map[string]int{}}
}

func (r *report) print(kind string, line fields) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	line["kind"] = kind
	line["time"] = float64(time.Now().UnixMilli()) / 1e3
	// The reader treats a missing last line as a failure.
	_ = r.output.Encode(line)
}

func (r *report) violation(format string, arguments ...any) {
	r.mutex.Lock()
	r.violations++
	count := r.violations
	r.mutex.Unlock()
	if count <= printedViolationsMax {
		r.print("failure", fields{"message": fmt.Sprintf(format, arguments...)})
	}
}

// record counts a call, failed or not, with the time since it was due.
func (r *report) record(due time.Time, err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.latencies = append(r.latencies, time.Since(due))
	if err != nil {
		r.errors[err.Error()]++
	}
}

func (r *report) closeWindow() {
	r.mutex.Lock()
	latencies, errors := r.latencies, r.errors
	r.latencies, r.errors = nil, map[string]int{}
	r.mutex.Unlock()
	if len(latencies) == 0 {
		return
	}
	slices.Sort(latencies)
	failed := 0
	for _, count := range errors {
		failed += count
	}
	// Counts by latency, rounded up to two digits, so that windows can be merged.
	histogram := map[int64]int{}
	for _, latency := range latencies {
		unit := int64(1)
		for latency.Microseconds() >= 100*unit {
			unit *= 10
		}
		histogram[(latency.Microseconds()+unit-1)/unit*unit]++
	}
	r.print("window", fields{
		"calls": len(latencies), "failed": failed, "errors": errors, "histogram_us": histogram,
		"p99_us": latencies[len(latencies)*99/100].Microseconds(),
	})
}
