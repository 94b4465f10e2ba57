package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/cbor"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/storage/value/compression"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"

	"ringd.test/k8s/internal/cluster"
	"ringd.test/k8s/internal/ringctl"
)

// awkwardStrings look like other types or like syntax to a YAML parser, or need escapes.
var awkwardStrings = []string{
	"", "plain", "y", "No", "ON", "off", "true", "Null", "null", "~", "<<", "=", "0", "-1", "0755", "0o17", "0x1f",
	"0b1", "1_000", "1e3", "1.", ".5", ".inf", ".NaN", "12:30:45", "2026-01-31", "2026-01-31T09:30:00Z", "100m", "-",
	"- a", "? a", "a: b", "a:", "a #b", "#", "&a", "*a", "!a", "|", ">", "%a", "@a", "`a`", "[a]", "{a}", "a, b",
	"'", "\"", "it's \"so\"", "\\n", " a", "a ", "---", "...", "\t", "\n", "a\n", "a\nb", "a\n\nb\n", "a\n\n",
	"\na", " a\nb", "a\n b\n", "a \nb", "a\n\tb", "a\n \n", "a\r\nb", "a\n---\nb\n...\n", "# a\n# b", "\x00\x1b\x7f",
	"\u0085", "a\u2028b\n", "\ufeffa", "\u00a0", "größe 日本 🙂", strings.Repeat("long ", 300),
}

var (
	protobufCodec = protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	cborCodec     = cbor.NewSerializer(scheme.Scheme, scheme.Scheme)
)

func TestCommittedSchemaIsCurrent(t *testing.T) {
	committed, err := os.ReadFile("../../../ringctl/kubernetes/schema.txt")
	require.NoError(t, err)
	require.True(t, string(committed) == generate(), "schema.txt is stale; see the top of main.go")
}

// Each type is stored empty, sparse and full. kubectl must read ringctl's YAML as Go's own JSON of the stored bytes.
func TestYAMLOfEveryBuiltInTypeEqualsItsJSON(t *testing.T) {
	var values, expected [][]byte
	for kind, objectType := range objectTypes() {
		for seed, nilChance := range []float64{1, 0.5, 0} {
			object := reflect.New(objectType).Interface().(runtime.Object)
			if nilChance < 1 {
				newFiller(int64(seed), nilChance).Fill(object)
			}
			object.GetObjectKind().SetGroupVersionKind(kind)
			stored := encode(t, protobufCodec, object)
			decoded, _, err := protobufCodec.Decode(stored, nil, nil)
			require.NoError(t, err, kind)
			values, expected = append(values, stored), append(expected, marshal(t, decoded))
		}
	}
	require.Greater(t, len(values), 300)
	compareYAML(t, values, expected)
}

func TestYAMLKeepsStringsAndNumbersInEveryEncoding(t *testing.T) {
	data, list := map[string]string{}, []any{}
	for _, text := range awkwardStrings {
		data[text] = text
		list = append(list, text, []any{text, map[string]any{text: []any{text}}})
	}
	builtIn := &corev1.ConfigMap{Data: data, BinaryData: map[string][]byte{"binary": {0, 0xff}, "empty": {}}}
	builtIn.APIVersion, builtIn.Kind = "v1", "ConfigMap"
	custom := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "example.com/v1", "kind": "Widget", "list": list,
		"numbers": []any{int64(-1 << 63), int64(1<<63 - 1), 0.1, 0.30000000000000004, 1e21, -2.5e-9},
		"others":  []any{nil, true, map[string]any{}, []any{}},
	}}
	values := [][]byte{
		encode(t, protobufCodec, builtIn), encode(t, cborCodec, builtIn),
		marshal(t, custom), encode(t, cborCodec, custom),
	}
	compareYAML(t, values, [][]byte{marshal(t, builtIn), marshal(t, builtIn), marshal(t, custom), marshal(t, custom)})
}

// The apiserver's own encoder makes the frames. It stores a value that DEFLATE would enlarge.
func TestYAMLOfCompressedValuesEqualsTheirJSON(t *testing.T) {
	rule := compression.Rule{Algorithm: compression.AlgorithmDeflate}
	transformer := compression.WithCompression(identity.NewEncryptCheckTransformer(), rule,
		corev1.Resource("configmaps"))
	var values, expected [][]byte
	algorithms := map[byte]bool{}
	for _, data := range []string{"", strings.Repeat("compressible ", 100_000)} {
		object := &corev1.ConfigMap{Data: map[string]string{"data": data}}
		object.APIVersion, object.Kind = "v1", "ConfigMap"
		text := marshal(t, object)
		for _, plain := range [][]byte{encode(t, protobufCodec, object), encode(t, cborCodec, object), text} {
			frame, err := transformer.TransformToStorage(context.Background(), plain, value.DefaultContext(nil))
			require.NoError(t, err)
			require.Equal(t, "\x00k8s", string(frame[:4]))
			algorithms[frame[4]] = true
			values, expected = append(values, frame), append(expected, text)
		}
	}
	require.Len(t, algorithms, 2)
	compareYAML(t, values, expected)
}

func newFiller(seed int64, nilChance float64) *randfill.Filler {
	someTime := func(c randfill.Continue) time.Time { return time.Unix(c.Int63n(1<<32), c.Int63n(1e6)*1e3) }
	// The depth is enough for a CronJob's containers, and ends the types that contain themselves.
	return randfill.NewWithSeed(seed).NilChance(nilChance).NumElements(1, 2).MaxDepth(24).Funcs(
		func(s *string, c randfill.Continue) { *s = awkwardStrings[c.Intn(len(awkwardStrings))] },
		func(n *int32, c randfill.Continue) { *n = int32(c.Uint32()) * c.Int31n(2) },
		func(v *metav1.Time, c randfill.Continue) { v.Time = someTime(c) },
		func(v *metav1.MicroTime, c randfill.Continue) { v.Time = someTime(c) },
		func(v *metav1.FieldsV1, _ randfill.Continue) { v.SetRawString(`{"f:a":{"k:{\"b\":1}":{".":{}}}}`) },
		func(v *runtime.RawExtension, c randfill.Continue) {
			v.Raw = []byte([]string{`{"a":[1,"no"]}`, "\xd9\xd9\xf7\xa1\x41a\x42no"}[c.Intn(2)])
		},
		func(v *resource.Quantity, c randfill.Continue) {
			*v = resource.MustParse([]string{"0", "2", "100m", "1Gi", "1e3"}[c.Intn(5)])
		},
		func(v *intstr.IntOrString, c randfill.Continue) {
			choices := []intstr.IntOrString{{}, intstr.FromInt32(-80), intstr.FromString("80"), intstr.FromString("")}
			*v = choices[c.Intn(len(choices))]
		},
	)
}

func encode(t *testing.T, encoder runtime.Encoder, object runtime.Object) []byte {
	stored, err := runtime.Encode(encoder, object)
	require.NoError(t, err)
	return stored
}

func marshal(t *testing.T, object any) []byte {
	text, err := json.Marshal(object)
	require.NoError(t, err)
	return text
}

// compareYAML stores the values, and reads the output of `ringctl get -w yaml` with kubectl's parser.
func compareYAML(t *testing.T, values, expected [][]byte) {
	member := cluster.Start(t, 1)[0]
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{member.Address}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()
	for index, value := range values {
		_, err := client.Put(context.Background(), fmt.Sprintf("/%04d", index), string(value))
		require.NoError(t, err)
	}
	result := ringctl.Run(t, member.Address, "get", "/", "--prefix", "-w", "yaml")
	require.Equal(t, ringctl.Result{Stdout: result.Stdout}, result)
	documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewBufferString(result.Stdout)))
	for _, text := range expected {
		document, err := documents.Read()
		require.NoError(t, err)
		converted, err := yaml.ToJSON(document)
		require.NoError(t, err, string(document))
		var want, got any
		require.NoError(t, utiljson.Unmarshal(text, &want))
		require.NoError(t, utiljson.Unmarshal(converted, &got))
		assert.Equal(t, want, got)
	}
	_, err = documents.Read()
	require.ErrorIs(t, err, io.EOF)
}
