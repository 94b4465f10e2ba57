package robustness

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// etcd's traffic writes only short numbers, which ringd neither compresses nor replicates as deltas, and its recording
// client takes no options. So this process replaces gRPC's codec. It sends each such *token* as a large value, and
// turns a received value back into its token only if every byte is right. Any other value contradicts etcd's model.
type inflatingCodec struct {
	encoding.CodecV2
}

func init() {
	encoding.RegisterCodecV2(inflatingCodec{encoding.GetCodecV2(grpcproto.Name)})
}

func (c inflatingCodec) Marshal(request any) (mem.BufferSlice, error) {
	// A retry sends the same request again.
	message := proto.Clone(request.(proto.Message))
	mapValues(message, func(key, token []byte) []byte {
		value := inflate(token)
		sentTokens.Store(fingerprint{string(key), len(value), crc32.Checksum(value, castagnoli)}, token)
		return value
	})
	return c.CodecV2.Marshal(message)
}

func (c inflatingCodec) Unmarshal(data mem.BufferSlice, response any) error {
	err := c.CodecV2.Unmarshal(data, response)
	mapValues(response.(proto.Message), deflate)
	return err
}

// A fingerprint is what a delta entry states about its value.
type fingerprint struct {
	key      string
	length   int
	checksum uint32
}

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	// sentTokens maps the fingerprint of every value that a client has sent to its token.
	sentTokens sync.Map
	template   = makeTemplate()
)

// makeTemplate returns text that, like a Kubernetes object, compresses far better against a similar value than alone.
func makeTemplate() (text []byte) {
	random := rand.New(rand.NewPCG(0, 0))
	for len(text) < 80<<10 {
		text = fmt.Appendf(text, `{"name":"container-%d","image":"sha256:%x"},`, random.IntN(100), random.Uint64())
	}
	return text
}

// inflate returns the token and a slightly changed part of the template. Most values have 6 to 8 KiB. A few are too
// small for compression, and a few span several blocks of a delta entry.
func inflate(token []byte) []byte {
	random := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE(token)), 0))
	length := 6<<10 + random.IntN(2<<10)
	switch random.IntN(32) {
	case 0:
		length = 1 + random.IntN(1<<10)
	case 1:
		length = 32<<10 + random.IntN(48<<10)
	}
	value := slices.Concat(token, []byte{'\n'}, template[:length])
	for range 4 {
		copy(value[len(token)+1+random.IntN(length):], token)
	}
	return value
}

func deflate(_, value []byte) []byte {
	token, _, _ := bytes.Cut(value, []byte{'\n'})
	if !bytes.Equal(value, inflate(token)) {
		return fmt.Appendf(nil, "corrupt %08x", crc32.ChecksumIEEE(value))
	}
	return bytes.Clone(token)
}

// mapValues replaces the value of every put and key-value pair in a message, unless it is empty.
func mapValues(message proto.Message, replace func(key, value []byte) []byte) {
	switch m := message.(type) {
	case *pb.PutRequest:
		if len(m.Value) > 0 {
			m.Value = replace(m.Key, m.Value)
		}
	case *mvccpb.KeyValue:
		if len(m.Value) > 0 {
			m.Value = replace(m.Key, m.Value)
		}
	default:
		message.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
			switch {
			case field.Message() == nil || field.IsMap():
			case field.IsList():
				for i := range value.List().Len() {
					mapValues(value.List().Get(i).Message().Interface(), replace)
				}
			default:
				mapValues(value.Message().Interface(), replace)
			}
			return true
		})
	}
}
