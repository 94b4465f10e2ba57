package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	pageKeys = 50
	// A new leader renews every lease, so one that is longer than the time between faults might never expire.
	eventTTLSeconds = 40
	leaseReuse      = 10 * time.Second
)

func stateOf(response *clientv3.GetResponse) state {
	if len(response.Kvs) == 0 {
		return state{}
	}
	stored := response.Kvs[0]
	return state{stored.ModRevision, checksum(string(stored.Key), string(stored.Value))}
}

// write is kube-apiserver's guarded transaction. An empty value deletes the object, which the caller has locked.
func (l *load) write(ctx context.Context, o *object, value string, options ...clientv3.OpOption) error {
	key := o.key()
	sum := checksum(key, value)
	operation, next := clientv3.OpPut(key, value, options...), state{checksum: sum}
	if value == "" {
		operation, next = clientv3.OpDelete(key), state{}
	}
	guard := clientv3.Compare(clientv3.ModRevision(key), "=", o.known.revision)
	response, err := l.client.Txn(ctx).If(guard).Then(operation).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		o.unknown = append(o.unknown, next.checksum)
		l.unknownWrites.Add(1)
		return err
	}
	if !response.Succeeded {
		o.observe(stateOf((*clientv3.GetResponse)(response.Responses[0].GetResponseRange())), l.report)
		return nil
	}
	revision := response.Header.Revision
	if value != "" {
		next.revision = revision
	}
	o.advance(next)
	if _, isTaken := l.acknowledged.Swap(revision, sum); isTaken {
		l.report.violation("two writes were acknowledged with revision %d", revision)
	}
	l.recentRevision.Store(revision)
	return nil
}

// update creates the object if it does not exist.
func (l *load) update(ctx context.Context, o *object) error {
	o.Lock()
	defer o.Unlock()
	return l.write(ctx, o, newValue(o.key(), o.specification))
}

func (l *load) remove(ctx context.Context, o *object) error {
	o.Lock()
	defer o.Unlock()
	if o.known.revision == 0 {
		return nil
	}
	return l.write(ctx, o, "")
}

// read is a linearizable read, which must not be older than a write that was acknowledged before it.
func (l *load) read(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	floor := l.recentRevision.Load()
	response, err := l.client.Get(ctx, key, options...)
	if err == nil && response.Header.Revision < floor {
		l.report.violation("a read returned revision %d after %d was acknowledged", response.Header.Revision, floor)
	}
	return response, err
}

func (l *load) get(ctx context.Context, o *object) error {
	o.Lock()
	defer o.Unlock()
	response, err := l.read(ctx, o.key())
	if err == nil {
		o.observe(stateOf(response), l.report)
	}
	return err
}

// list reads a prefix in pages, all at the revision of the first.
func (l *load) list(ctx context.Context, prefix string) (map[string]state, error) {
	states := map[string]state{}
	var revision, count int64
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	for from := prefix; ; {
		page, err := l.read(ctx, from, end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if err != nil {
			return nil, err
		}
		if revision == 0 {
			revision, count = page.Header.Revision, page.Count
		}
		for _, stored := range page.Kvs {
			key := string(stored.Key)
			if key < from || stored.ModRevision > revision {
				l.report.violation("a list at %d from %q has %s at %d", revision, from, key, stored.ModRevision)
			}
			states[key] = state{stored.ModRevision, checksum(key, string(stored.Value))}
			from = key + "\x00"
		}
		if !page.More {
			break
		}
	}
	if int64(len(states)) != count {
		l.report.violation("a list of %s at %d has %d of %d keys", prefix, revision, len(states), count)
	}
	return states, nil
}

// grantLease replaces the lease that new Events share.
func (l *load) grantLease(ctx context.Context, _ int) error {
	lease, err := l.client.Grant(ctx, eventTTLSeconds)
	if err == nil {
		l.eventLease.Store(int64(lease.ID))
	}
	return err
}

func (l *load) createEvent(ctx context.Context, number int) error {
	event := &object{name: fmt.Sprintf("%s%s/web.%x", eventKeys, l.namespace(number), number)}
	value := newValue(event.key(), specification(l.namespace(number), eventBytes))
	return l.write(ctx, event, value, clientv3.WithLease(clientv3.LeaseID(l.eventLease.Load())))
}
