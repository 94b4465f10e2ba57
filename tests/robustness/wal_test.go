package robustness

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// A committedLog is the union of the committed entries in the members' WALs, with tokens in place of values.
//
// etcd's validation replays the requests in the WALs, but cannot decode delta entries, and a member's WAL has gaps
// after a snapshot or a repair. So the entries are collected here with etcd's decoder, and written to one WAL that it
// can read.
type committedLog struct {
	entries map[uint64]*raftpb.Entry
}

// collect adds what the WALs hold now. It must precede any fault that destroys a WAL.
func (l *committedLog) collect(c *cluster) {
	if l.entries == nil {
		l.entries = map[uint64]*raftpb.Entry{}
	}
	// Each member writes these entries itself, and etcd and ringd encode them differently.
	bootstrapEntries := uint64(len(c.members))
	for _, m := range c.members {
		var reader walReader
		for _, path := range m.walSegments() {
			require.NoError(c.t, reader.readSegment(path))
		}
		for _, entry := range reader.committed {
			index := entry.GetIndex()
			require.NoError(c.t, deflateEntry(entry), "entry %d of %s", index, m)
			if known := l.entries[index]; known != nil && index > bootstrapEntries && !isSameEntry(known, entry) {
				c.t.Fatalf("%s has committed %v, but another WAL has %v", m, entry, known)
			}
			l.entries[index] = entry
		}
	}
}

func isSameEntry(a, b *raftpb.Entry) bool {
	return a.GetTerm() == b.GetTerm() && a.GetType() == b.GetType() && slices.Equal(a.Data, b.Data)
}

// withoutCheckpoint empties an entry that checkpoints no lease, which is how a leader refuses a conditional proposal or
// founds a lineage. It has no effect on keys or leases, and etcd's validation panics on any lease checkpoint.
func withoutCheckpoint(entry *raftpb.Entry) *raftpb.Entry {
	var request pb.InternalRaftRequest
	likeEtcd := proto.UnmarshalOptions{DiscardUnknown: true}
	if entry.GetType() != raftpb.EntryNormal || likeEtcd.Unmarshal(entry.Data, &request) != nil {
		return entry
	}
	checkpoint := &pb.InternalRaftRequest{Header: request.Header, LeaseCheckpoint: &pb.LeaseCheckpointRequest{}}
	if !proto.Equal(&request, checkpoint) {
		return entry
	}
	return &raftpb.Entry{Term: entry.Term, Index: entry.Index, Type: entry.Type}
}

// requests fails if any entry is missing.
func (l *committedLog) requests(c *cluster) []model.EtcdRequest {
	var entries []*raftpb.Entry
	for index := uint64(1); len(entries) < len(l.entries); index++ {
		require.NotNil(c.t, l.entries[index], "no WAL has the committed entry %d", index)
		entries = append(entries, withoutCheckpoint(l.entries[index]))
	}
	directory := filepath.Join(c.directory, "committed")
	require.NoError(c.t, os.RemoveAll(directory))
	merged, err := wal.Create(zap.NewNop(), datadir.ToWALDir(directory), nil)
	require.NoError(c.t, err)
	require.NoError(c.t, merged.Save(&raftpb.HardState{Commit: new(uint64(len(entries)))}, entries))
	require.NoError(c.t, merged.Close())
	requests, err := report.PersistedRequests(zap.NewNop(), []string{directory})
	require.NoError(c.t, err)
	return requests
}

// A walReader separates a member's committed entries from those that a later leader may have replaced.
type walReader struct {
	committed, pending []*raftpb.Entry
}

// readSegment stops at the first invalid record, which a kill or a concurrent write can leave at the end. If that loses
// entries that no other WAL has, the log has a gap or ends too early, and the test fails.
func (r *walReader) readSegment(path string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer file.Close()
	decoder := wal.NewDecoder(fileutil.NewFileReader(file))
	for record := new(walpb.Record); decoder.Decode(record) == nil; {
		switch record.GetType() {
		case wal.CrcType:
			decoder.UpdateCRC(record.GetCrc())
		case wal.EntryType:
			entry := wal.MustUnmarshalEntry(record.Data)
			r.pending = append(r.pending[:r.countThrough(entry.GetIndex()-1)], entry)
		case wal.StateType:
			count := r.countThrough(wal.MustUnmarshalState(record.Data).GetCommit())
			r.committed, r.pending = append(r.committed, r.pending[:count]...), r.pending[count:]
		case wal.SnapshotType:
			var snapshot walpb.Snapshot
			if err := proto.Unmarshal(record.Data, &snapshot); err != nil {
				return err
			}
			// A snapshot that does not continue the pending entries replaces them, and the next commit is not theirs.
			if count := r.countThrough(snapshot.GetIndex()); count > 0 {
				last := r.pending[count-1]
				if last.GetIndex() != snapshot.GetIndex() || last.GetTerm() != snapshot.GetTerm() {
					r.pending = nil
				}
			}
		}
	}
	return nil
}

func (r *walReader) countThrough(index uint64) int {
	count := len(r.pending)
	for count > 0 && r.pending[count-1].GetIndex() > index {
		count--
	}
	return count
}

func deflateEntry(entry *raftpb.Entry) (err error) {
	if entry.GetType() != raftpb.EntryNormal || len(entry.Data) == 0 {
		return nil
	}
	if entry.Data[0] == 0 {
		if entry.Data, err = expandDelta(entry.Data[1:]); err != nil {
			return err
		}
	}
	var request pb.InternalRaftRequest
	if err := proto.Unmarshal(entry.Data, &request); err != nil {
		return err
	}
	mapValues(&request, deflate)
	entry.Data, err = proto.Marshal(&request)
	return err
}

// expandDelta rebuilds the request of a delta entry (docs/internals/wal.md). It does not decompress the value, but takes the one
// that a client has sent with that key, length and checksum. So the expected value owes nothing to ringd's delta code.
func expandDelta(data []byte) ([]byte, error) {
	number := func() int {
		value, size := binary.Uvarint(data)
		data = data[size:]
		return int(value)
	}
	take := func(count int) []byte {
		taken := data[:count]
		data = data[count:]
		return taken
	}
	length := number()
	keyOffset := number()
	keyLength := number()
	number() // The base revision.
	checksum := binary.LittleEndian.Uint32(take(4))
	before := take(number())
	after := take(number())
	wanted := fingerprint{string(before[keyOffset:][:keyLength]), length - len(before) - len(after), checksum}
	token, isSent := sentTokens.Load(wanted)
	if !isSent {
		return nil, fmt.Errorf("no client has sent the value of the delta entry %+v", wanted)
	}
	return slices.Concat(before, inflate(token.([]byte)), after), nil
}
