package k8s

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
)

// revisionLog is the model's state at every revision. It is built from the server's events, because only they show
// whether a write that timed out took effect. The checks then compare it with everything that clients saw.
type revisionLog struct {
	// states is indexed by revision, from 1.
	states []*correctness.Model
	replay *correctness.Replay
}

func readLog(t *testing.T, f *fixture) *revisionLog {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	last, err := f.GetCurrentResourceVersion(ctx)
	must(t, err)
	log := &revisionLog{states: []*correctness.Model{nil, correctness.NewEmptyModel("", newPod, newPodList, versioner)}}
	var writes []correctness.Operation
	responses := f.client.Watch(ctx, "/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV())
	for uint64(len(log.states)) <= last {
		response := <-responses
		must(t, errors.Join(ctx.Err(), response.Err()))
		for _, event := range response.Events {
			write := writeOf(t, f, event)
			ok, next, _ := log.states[len(log.states)-1].Step(write.Request, write.Response)
			if !ok {
				t.Fatalf("the event %v does not follow revision %d", event, len(log.states)-1)
			}
			log.states, writes = append(log.states, next), append(writes, write)
		}
	}
	log.replay, err = correctness.NewReplay(log.states[1], writes)
	must(t, err)
	return log
}

// writeOf returns a call that causes the event.
func writeOf(t *testing.T, f *fixture, event *clientv3.Event) correctness.Operation {
	stored := event.Kv.Value
	if event.Type == clientv3.EventTypeDelete {
		stored = event.PrevKv.Value
	}
	object := newPod()
	must(t, runtime.DecodeInto(f.codec, stored[len(valuePrefix):], object))
	written := object.DeepCopyObject()
	must(t, versioner.UpdateObject(written, uint64(event.Kv.ModRevision)))

	request := correctness.Request{Key: string(event.Kv.Key)}
	switch {
	case event.IsCreate():
		request.Op, request.Create.Object = correctness.OpCreate, object
	case event.IsModify():
		replace := func(runtime.Object) (runtime.Object, error) { return object, nil }
		request.Op, request.Update.UpdateFunc = correctness.OpUpdate, storage.SimpleUpdate(replace)
	default:
		request.Op, request.Delete.ValidateDeletion = correctness.OpDelete, storage.ValidateAllObjectFunc
	}
	return correctness.Operation{Request: request, Response: correctness.Response{Object: written}}
}

func isWrite(request correctness.Request) bool {
	return request.Op != correctness.OpGet && request.Op != correctness.OpList
}

// checkCalls checks linearizability. Revisions order the writes, so no search is needed: each call takes the earliest
// revision that explains its response and does not precede any call that ended before it began.
func (l *revisionLog) checkCalls(calls []correctness.Operation) error {
	calls = slices.Clone(calls)
	slices.SortStableFunc(calls, func(a, b correctness.Operation) int { return a.End.Compare(b.End) })
	// reached[n] is the highest revision among the first n calls.
	reached := []int{1}
	acknowledged, unknown := map[int]bool{}, 0
	for index, call := range calls {
		earliest := reached[sort.Search(index, func(n int) bool { return !calls[n].End.Before(call.Start) })]
		revision, isValid := earliest, true
		switch err := call.Response.Err; {
		case err == nil && isWrite(call.Request):
			revision, isValid = l.placeWrite(call, earliest)
			isValid = isValid && !acknowledged[revision]
			acknowledged[revision] = true
		case err == nil || storage.IsNotFound(err) || storage.IsExist(err):
			revision, isValid = l.placeRead(call, earliest)
		case storage.IsInternalError(err):
			// The cacher reports this if it reaches a conflict's revision without the conflicting write.
			isValid = false
		case isWrite(call.Request):
			unknown++
		}
		if !isValid {
			return fmt.Errorf("no revision from %d on explains %s: %+v",
				earliest, call.Request.Describe(call.Response), call.Response)
		}
		reached = append(reached, max(reached[index], revision))
	}
	if writes := len(l.states) - 2; writes > len(acknowledged)+unknown {
		return fmt.Errorf("%d revisions from %d acknowledged and %d failed writes", writes, len(acknowledged), unknown)
	}
	return nil
}

func (l *revisionLog) placeWrite(call correctness.Operation, earliest int) (int, bool) {
	version, err := versioner.ObjectResourceVersion(call.Response.Object)
	revision := int(version)
	if err != nil || revision <= earliest || revision >= len(l.states) {
		return 0, false
	}
	ok, next, _ := l.states[revision-1].Step(call.Request, call.Response)
	return revision, ok && next.Equal(l.states[revision])
}

// placeRead also places the writes that were refused.
func (l *revisionLog) placeRead(call correctness.Operation, earliest int) (int, bool) {
	for revision := earliest; revision < len(l.states); revision++ {
		if ok, _, _ := l.states[revision].Step(call.Request, call.Response); ok {
			return revision, true
		}
	}
	return 0, false
}

func (l *revisionLog) checkWatches(watches []correctness.WatchOperation) error {
	if len(watches) == 0 {
		return errors.New("no watch was established")
	}
	validator := correctness.NewWatchValidator(versioner, l.replay, keyInResource)
	for _, watch := range watches {
		if err := validator.ValidateWatch(watch.Request, watch.Response); err != nil {
			return err
		}
	}
	return nil
}
