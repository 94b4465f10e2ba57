// Command steady-client puts and gets at a fixed rate through etcd's Go client, whatever happens to the cluster. It
// prints "ready" after the first put, runs until its input is closed, and then prints one JSON object.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	endpoints := flag.String("endpoints", "", "the members to connect to, as `host:port,...`")
	user := flag.String("user", "", "the user to log in as, as `name:password`")
	key := flag.String("key", "/steady", "an unused key, whose version counts the puts that took effect")
	rate := flag.Int("rate", 200, "puts, and as many linearizable gets, per second")
	valueBytes := flag.Int("value-bytes", 256, "the size of a value")
	flag.Parse()
	if *endpoints == "" || *rate < 1 || *rate > 1_000_000 || *valueBytes < 0 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	config := clientv3.Config{Endpoints: strings.Split(*endpoints, ",")}
	config.Username, config.Password, _ = strings.Cut(*user, ":")
	if err := run(config, *key, *rate, *valueBytes); err != nil {
		fmt.Fprintln(os.Stderr, "steady-client:", err)
		os.Exit(1)
	}
}

func run(config clientv3.Config, key string, rate, valueBytes int) error {
	load, err := start(config, key, rate, valueBytes)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	// An error ends the input too.
	_, _ = io.Copy(io.Discard, os.Stdin)
	result, err := load.finish()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
