package main

import (
	"crypto/sha256"
	"fmt"
	"hash/crc64"
	"strings"
	"time"
)

// The sizes of specifications. Metadata and status add about 300 bytes.
const podBytes, leaseBytes, eventBytes = 9700, 200, 400

var checksumTable = crc64.MakeTable(crc64.ECMA)

// checksum identifies a write. A deletion has an empty value.
func checksum(key, value string) uint64 {
	return crc64.Checksum([]byte(key+"\x00"+value), checksumTable)
}

// specification is the text that the objects of one owner share: repeated field names, with values of their own.
func specification(owner string, size int) string {
	var text strings.Builder
	for field := 0; text.Len() < size; field++ {
		id := sha256.Sum256(fmt.Append(nil, owner, field))
		fmt.Fprintf(&text, `{"name":"SERVICE_%X","value":"%x.%s.svc.cluster.local:8080",`, id[:3], id[3:12], owner)
		fmt.Fprintf(&text, `"k:{\"name\":\"SERVICE_%X\"}":{".":{},"f:name":{},"f:value":{}}},`, id[:3])
	}
	return strings.TrimSuffix(text.String(), ",")
}

// newValue returns an object with its own metadata, and a status that differs in every call.
func newValue(key, specification string) string {
	now := time.Now().Format(time.RFC3339Nano)
	return fmt.Sprintf(`{"metadata":{"name":%q,"uid":"%x"},"spec":[%s],"status":{"time":%q,"id":"%x"}}`,
		key, sha256.Sum256([]byte(key)), specification, now, sha256.Sum256([]byte(key+now)))
}
