// Command apiserver-bench measures what the clients of a Kubernetes apiserver wait for: consistent reads from the watch
// cache, and updates. It runs the apiserver's own storage layer against a running server, and prints one JSON object.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"k8s.io/apiserver/pkg/storage/storagebackend"
)

type options struct {
	transport storagebackend.TransportConfig
	prefix    string
	caseName  string
	warmup    time.Duration
	duration  time.Duration
}

func main() {
	options, err := parseOptions(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "apiserver-bench:", err)
		os.Exit(2)
	}
	result, err := measure(context.Background(), options)
	if result != nil {
		err = errors.Join(err, json.NewEncoder(os.Stdout).Encode(result))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "apiserver-bench:", err)
		os.Exit(1)
	}
}

func parseOptions(arguments []string) (options, error) {
	var o options
	caseNames := strings.Join(slices.Sorted(maps.Keys(workloads)), ", ")
	flags := flag.NewFlagSet("apiserver-bench", flag.ExitOnError)
	endpoints := flags.String("endpoints", "", "the members to connect to, as `host:port,...`")
	flags.StringVar(&o.transport.TrustedCAFile, "cacert", "", "the CA's certificate `file`; turns TLS on")
	flags.StringVar(&o.transport.CertFile, "cert", "", "the client's certificate `file`")
	flags.StringVar(&o.transport.KeyFile, "key", "", "the client's key `file`")
	flags.StringVar(&o.caseName, "case", "get", "one of "+caseNames)
	flags.StringVar(&o.prefix, "prefix", "", "an unused key prefix (default: a new one for each run)")
	seconds := flags.Float64("seconds", 10, "how long to measure")
	warmup := flags.Float64("warmup", 1, "seconds of load before the measurement")
	if err := flags.Parse(arguments); err != nil {
		return o, err
	}

	_, isKnown := workloads[o.caseName]
	switch {
	case flags.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case *endpoints == "":
		return o, errors.New("--endpoints is required")
	case !isKnown:
		return o, fmt.Errorf("unknown case %q; use one of %s", o.caseName, caseNames)
	case !(*seconds > 0 && *warmup >= 0):
		return o, errors.New("--seconds must be positive, and --warmup must not be negative")
	case o.transport.TrustedCAFile == "" && o.transport.CertFile+o.transport.KeyFile != "":
		return o, errors.New("--cert and --key need --cacert")
	}

	scheme := "http://"
	if o.transport.TrustedCAFile != "" {
		scheme = "https://"
	}
	for endpoint := range strings.SplitSeq(*endpoints, ",") {
		o.transport.ServerList = append(o.transport.ServerList, scheme+endpoint)
	}
	if o.prefix == "" {
		o.prefix = fmt.Sprintf("/registry-%x", time.Now().UnixNano())
	}
	o.duration = time.Duration(*seconds * float64(time.Second))
	o.warmup = time.Duration(*warmup * float64(time.Second))
	return o, nil
}
