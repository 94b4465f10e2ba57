package main

import (
	"fmt"
	"slices"
	"sync"
)

// state is what a key holds. It is zero if the key does not exist.
type state struct {
	revision int64
	checksum uint64
}

// object is the client's knowledge of a pod or a node's Lease. A deleted pod's successor has another key.
type object struct {
	sync.Mutex
	name, specification string
	generation          int
	known               state
	// The checksums of writes with an unknown outcome, and zero for such a deletion. All are guarded by the known
	// revision, so at most one takes effect.
	unknown []uint64
}

func (o *object) key() string {
	return fmt.Sprintf("%s-%d", o.name, o.generation)
}

func (o *object) advance(next state) {
	o.known, o.unknown = next, nil
	if next.revision == 0 {
		o.generation++
	}
}

// observe takes the result of a linearizable read, which only a write with an unknown outcome may have changed.
func (o *object) observe(found state, report *report) {
	if found == o.known {
		return
	}
	isNewer := found.revision == 0 || found.revision > o.known.revision
	if !isNewer || !slices.Contains(o.unknown, found.checksum) {
		report.violation("%s is %+v, but %+v was acknowledged", o.key(), found, o.known)
	}
	o.advance(found)
}
