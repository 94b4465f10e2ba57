package recipes

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// identity names the files of a self-signed certificate that members, proxies and clients all use and trust. It has no
// common name, as the proxy requires.
type identity struct{ certificate, key string }

func newIdentity(t *testing.T) *identity {
	hosts := []string{"127.0.0.1:0"}
	info := try(transport.SelfCert(zap.NewNop(), t.TempDir(), hosts, 1, x509.ExtKeyUsageClientAuth)).or(t)
	return &identity{info.CertFile, info.KeyFile}
}

func (id *identity) listenerFlags() []string {
	return []string{"--cert-file=" + id.certificate, "--key-file=" + id.key, "--trusted-ca-file=" + id.certificate}
}

func (id *identity) clientConfig(t *testing.T) *tls.Config {
	info := transport.TLSInfo{CertFile: id.certificate, KeyFile: id.key, TrustedCAFile: id.certificate}
	return try(info.ClientConfig()).or(t)
}
