package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/cluster"
)

// The cases run in turn, because the counters belong to the process.
func TestEveryCaseReadsAndUpdatesWithoutErrors(t *testing.T) {
	common := "--seconds 1 --warmup 0.1 --endpoints " + cluster.Start(t, 1)[0].Address
	for name := range workloads {
		t.Run(name, func(t *testing.T) {
			options, err := parseOptions(strings.Fields(common + " --case " + name))
			require.NoError(t, err)
			result, err := measure(t.Context(), options)
			require.NoError(t, err)
			require.Zero(t, result.Errors)
			require.Positive(t, result.Reads)
			require.Positive(t, result.Updates)
			if name == "get" {
				require.Positive(t, result.Notifications)
			}
		})
	}
}

func TestInvalidOptionsAreRefused(t *testing.T) {
	for arguments, expected := range map[string]string{
		"--case get":                         "--endpoints is required",
		"--endpoints a:1 --case put":         `unknown case "put"`,
		"--endpoints a:1 --seconds 0":        "--seconds must be positive",
		"--endpoints a:1 --cert client.cert": "need --cacert",
		"--endpoints a:1 list":               `unexpected argument "list"`,
	} {
		_, err := parseOptions(strings.Fields(arguments))
		require.ErrorContains(t, err, expected)
	}
}
