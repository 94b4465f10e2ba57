// Command endurance-load sends a Kubernetes control plane's traffic at fixed rates, whatever happens to the cluster,
// and checks every response. It prints JSON lines, and runs until its input is closed. It then verifies that no
// acknowledged write is lost. It must be the only writer of an empty store.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

func main() {
	endpoints := flag.String("endpoints", "", "the members to connect to, as `host:port,...`")
	ca := flag.String("cacert", "", "the CA of the members")
	certificate := flag.String("cert", "", "the client's certificate")
	key := flag.String("key", "", "the certificate's private key")
	nodes := flag.Int("nodes", 1000, "the size of the Kubernetes cluster, which sets all rates")
	flag.Parse()
	if *endpoints == "" || *nodes < 1 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	client, err := connect(strings.Split(*endpoints, ","), *ca, *certificate, *key)
	if err != nil {
		fmt.Fprintln(os.Stderr, "endurance-load:", err)
		os.Exit(1)
	}
	load := start(client, *nodes, newReport(os.Stdout))
	// An error ends the input too.
	_, _ = io.Copy(io.Discard, os.Stdin)
	load.finish()
}

func connect(endpoints []string, ca, certificate, key string) (*clientv3.Client, error) {
	pair, err := tls.LoadX509KeyPair(certificate, key)
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(ca)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s has no certificate", ca)
	}
	return clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		TLS: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}},
		// As in kube-apiserver.
		DialKeepAliveTime: 30 * time.Second, DialKeepAliveTimeout: 10 * time.Second,
	})
}
