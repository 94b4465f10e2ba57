// Command sessions runs etcd's Go client for the client matrix.
//
// tests/blackbox/cluster/client_matrix/clients.rs describes its input and output. `sessions descriptors` prints
// the descriptor set of etcd's API instead, for clients that have no generated code.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
)

var certificates = os.Getenv("RINGD_SESSION_CERTIFICATES")

type session struct {
	name, endpoints        string
	ttl, deadline, pauseMs int64
	revision               int64
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// descriptors returns the files of these messages. etcd registers its files under other paths than it imports them by,
// so each is made to import those before it.
func descriptors(messages ...proto.Message) []byte {
	var set descriptorpb.FileDescriptorSet
	var names []string
	for _, message := range messages {
		file := protodesc.ToFileDescriptorProto(message.ProtoReflect().Descriptor().ParentFile())
		file.Dependency = names
		names = append(names, file.GetName())
		set.File = append(set.File, file)
	}
	return must(proto.Marshal(&set))
}

func main() {
	if slices.Contains(os.Args[1:], "descriptors") {
		must(os.Stdout.Write(descriptors(&mvccpb.KeyValue{}, &authpb.User{}, &etcdserverpb.PutRequest{})))
		return
	}
	for {
		var s session
		if _, err := fmt.Scanln(&s.name, &s.endpoints, &s.ttl, &s.deadline, &s.pauseMs, &s.revision); err != nil {
			return
		}
		go s.run()
	}
}

func (s session) report(what string, detail any) {
	fmt.Println(s.name, what, detail)
}

// retry repeats a call until it succeeds, and reports each failure.
func retry[T any](s session, call func(context.Context) (T, error)) T {
	for {
		time.Sleep(time.Duration(s.pauseMs) * time.Millisecond)
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(s.deadline)*time.Second)
		response, err := call(ctx)
		cancel()
		if err == nil {
			return response
		}
		s.report("call-failed", err)
	}
}

func (s session) run() {
	config := clientv3.Config{
		Endpoints:   strings.Split(s.endpoints, ","),
		DialTimeout: time.Duration(s.deadline) * time.Second,
		Logger:      zap.NewNop(),
	}
	if certificates == "" {
		config.Username, config.Password = "root", "root"
	} else {
		pair := certificates + "/client.pem"
		files := transport.TLSInfo{CertFile: pair, KeyFile: pair, TrustedCAFile: certificates + "/ca.crt"}
		config.TLS = must(files.ClientConfig())
	}
	client := retry(s, func(context.Context) (*clientv3.Client, error) { return clientv3.New(config) })
	lease := retry(s, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, s.ttl)
	})
	s.report("lease", int64(lease.ID))
	go s.renew(client, lease.ID)
	go s.watch(client, s.revision)
	for {
		retry(s, func(ctx context.Context) (*clientv3.PutResponse, error) { return client.Put(ctx, s.name, "") })
		s.report("put", "ok")
		if certificates != "" {
			retry(s, func(ctx context.Context) (*clientv3.GetResponse, error) { return client.Get(ctx, s.name) })
		}
	}
}

func (s session) renew(client *clientv3.Client, lease clientv3.LeaseID) {
	renewals, err := client.KeepAlive(context.Background(), lease)
	for range renewals {
	}
	s.report("lease-lost", err)
}

func (s session) watch(client *clientv3.Client, revision int64) {
	var err error
	ctx := context.Background()
	if certificates != "" {
		ctx = clientv3.WithRequireLeader(ctx)
	}
	for response := range client.Watch(ctx, s.name, clientv3.WithRev(revision)) {
		for _, event := range response.Events {
			s.report("event", event.Kv.Version)
			revision = event.Kv.ModRevision + 1
		}
		err = response.Err()
	}
	if certificates != "" && errors.Is(err, rpctypes.ErrNoLeader) {
		s.report("note", err)
		time.Sleep(time.Duration(s.pauseMs) * time.Millisecond)
		s.watch(client, revision)
		return
	}
	// The client logs in for each stream, and an etcd that lags by one entry refuses that token.
	if revision == 1 && err != nil && strings.Contains(err.Error(), "invalid auth token") {
		s.report("token-refused", err)
		s.watch(client, revision)
		return
	}
	s.report("watch-ended", err)
}
