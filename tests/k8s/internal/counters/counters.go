// Package counters reads the metrics that the apiserver's storage layer keeps in this process.
package counters

import (
	cachermetrics "k8s.io/apiserver/pkg/storage/cacher/metrics"
	storemetrics "k8s.io/apiserver/pkg/storage/etcd3/metrics"
	"k8s.io/component-base/metrics/legacyregistry"
	"k8s.io/component-base/metrics/testutil"
)

// Counters are sums over all resources.
type Counters struct {
	// Notifications counts the progress notifications that watches received.
	Notifications int
	// CacheReads counts the consistent reads that a watch cache answered, without a fallback to the store.
	CacheReads int
}

// Register turns the metrics on. Until then they count nothing.
func Register() {
	cachermetrics.Register()
	storemetrics.Register()
}

// Read returns the current values.
func Read() (Counters, error) {
	var counters Counters
	families, err := legacyregistry.DefaultGatherer.Gather()
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			value := int(metric.GetCounter().GetValue())
			switch family.GetName() {
			case "etcd_bookmark_total":
				counters.Notifications += value
			case "apiserver_watch_cache_consistent_read_total":
				if testutil.LabelsMatch(metric, map[string]string{"success": "true", "fallback": "false"}) {
					counters.CacheReads += value
				}
			}
		}
	}
	return counters, err
}
