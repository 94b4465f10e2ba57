package robustness

import (
	"bufio"
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

const snapshotsSeries = "etcd_network_snapshot_receive_success"

// metrics maps a series, with its labels, to its value.
type metrics map[string]float64

var metricsClient = http.Client{Timeout: 5 * callTimeout, Transport: &http.Transport{DisableKeepAlives: true}}

// sum adds up the series that contain all the parts.
func (all metrics) sum(parts ...string) (total float64) {
	for series, value := range all {
		isMatch := true
		for _, part := range parts {
			isMatch = isMatch && strings.Contains(series, part)
		}
		if isMatch {
			total += value
		}
	}
	return total
}

func (all metrics) acknowledgedWrites() float64 {
	const handled, ok = "grpc_server_handled_total", `grpc_code="OK"`
	return all.sum(handled, ok, `grpc_method="Put"`) + all.sum(handled, ok, `grpc_method="Txn"`)
}

func (m *member) snapshotsReceived() float64 {
	return m.earlierSnapshots + m.metrics().sum(snapshotsSeries)
}

func (m *member) metrics() (all metrics) {
	m.cluster.await(m.name+" serves its metrics", func() bool {
		var err error
		all, err = m.tryMetrics()
		return err == nil
	})
	return all
}

// tryMetrics also updates the member's peaks.
func (m *member) tryMetrics() (metrics, error) {
	response, err := metricsClient.Get(m.clientURL + "/metrics")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("failed to get the metrics: %s", response.Status)
	}
	all := metrics{}
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		series, text, _ := strings.Cut(lines.Text(), " ")
		if value, err := strconv.ParseFloat(text, 64); err == nil {
			all[series] = value
			m.peaks[series] = max(m.peaks[series], value)
		}
	}
	return all, lines.Err()
}
