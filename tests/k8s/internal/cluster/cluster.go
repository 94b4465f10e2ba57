// Package cluster runs the server that RINGD_BINARY names, which may be etcd, for the length of a test.
package cluster

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	timeout    = time.Minute
	pollPeriod = 20 * time.Millisecond
	// logTailBytes is how much of a log a failing test prints. More would bury the test's own message.
	logTailBytes = 2000
)

// Cluster is a set of members.
type Cluster []*Member

// Member is a server process that can be killed and restarted.
type Member struct {
	// Address is the host and port for clients.
	Address   string
	arguments []string
	logPath   string
	process   *os.Process
	exited    chan struct{}
}

// Start starts the members with the extra flags, and waits until they are healthy.
func Start(t *testing.T, size int, flags ...string) Cluster {
	directory, addresses := t.TempDir(), FreeAddresses(t, 2*size)
	var members Cluster
	var peers []string
	for index, address := range addresses[size:] {
		peers = append(peers, fmt.Sprintf("m%d=http://%s", index, address))
	}
	for index, peer := range peers {
		name, peerURL, _ := strings.Cut(peer, "=")
		m := &Member{Address: addresses[index], logPath: filepath.Join(directory, name+".log")}
		m.arguments = append([]string{
			"--name=" + name, "--data-dir=" + filepath.Join(directory, name),
			"--listen-client-urls=" + m.URL(), "--advertise-client-urls=" + m.URL(),
			"--listen-peer-urls=" + peerURL, "--initial-advertise-peer-urls=" + peerURL,
			"--initial-cluster=" + strings.Join(peers, ","),
		}, flags...)
		m.spawn(t)
		t.Cleanup(func() {
			m.Kill()
			if text, _ := os.ReadFile(m.logPath); t.Failed() {
				t.Logf("end of the log of %s:\n%s", name, text[max(0, len(text)-logTailBytes):])
			}
		})
		members = append(members, m)
	}
	for _, m := range members {
		m.waitUntilHealthy(t)
	}
	return members
}

// FreeAddresses uses a random loopback address. On 127.0.0.1, any connection could take a killed member's port.
func FreeAddresses(t *testing.T, count int) []string {
	host := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", host+":0")
		require.NoError(t, err)
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// Addresses returns the members' addresses for clients.
func (c Cluster) Addresses() []string {
	var addresses []string
	for _, m := range c {
		addresses = append(addresses, m.Address)
	}
	return addresses
}

// Leader waits until a member reports that it leads.
func (c Cluster) Leader(t *testing.T) *Member {
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(pollPeriod) {
		for _, m := range c {
			if m.Metric("etcd_server_is_leader") == 1 {
				return m
			}
		}
	}
	t.Fatal("no member became the leader")
	return nil
}

// URL returns the member's client URL.
func (m *Member) URL() string {
	return "http://" + m.Address
}

// Kill sends SIGKILL, and waits for the exit.
func (m *Member) Kill() {
	_ = m.process.Kill()
	<-m.exited
}

// Stop sends SIGTERM, and waits for the exit.
func (m *Member) Stop(t *testing.T) {
	require.NoError(t, m.process.Signal(syscall.SIGTERM))
	select {
	case <-m.exited:
	case <-time.After(timeout):
		t.Fatalf("the member at %s did not exit", m.Address)
	}
}

// Restart starts a killed or stopped member, and waits until it is healthy.
func (m *Member) Restart(t *testing.T) {
	m.spawn(t)
	m.waitUntilHealthy(t)
}

// IsRingd distinguishes ringd from etcd.
func (m *Member) IsRingd(t *testing.T) bool {
	metrics, err := m.get("/metrics")
	require.NoError(t, err)
	return strings.Contains(metrics, "\nringd_")
}

// Metric returns the value of a series, or 0 if the member is down or does not have it.
func (m *Member) Metric(name string) float64 {
	metrics, _ := m.get("/metrics")
	_, rest, _ := strings.Cut(metrics, "\n"+name+" ")
	text, _, _ := strings.Cut(rest, "\n")
	value, _ := strconv.ParseFloat(text, 64)
	return value
}

func (m *Member) spawn(t *testing.T) {
	binary := os.Getenv("RINGD_BINARY")
	require.NotEmpty(t, binary, "RINGD_BINARY is not set; use run.sh")
	log, err := os.OpenFile(m.logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	require.NoError(t, err)
	defer log.Close()
	command := exec.Command(binary, m.arguments...)
	command.Stderr = log
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, command.Start())
	exited := make(chan struct{})
	m.process, m.exited = command.Process, exited
	go func() {
		_ = command.Wait()
		close(exited)
	}()
}

func (m *Member) waitUntilHealthy(t *testing.T) {
	for deadline := time.After(timeout); ; {
		var status struct{ Health string }
		if body, _ := m.get("/health"); json.Unmarshal([]byte(body), &status) == nil && status.Health == "true" {
			return
		}
		select {
		case <-m.exited:
			t.Fatalf("the member at %s exited during startup", m.Address)
		case <-deadline:
			t.Fatalf("the member at %s did not become healthy", m.Address)
		case <-time.After(pollPeriod):
		}
	}
}

var httpClient = &http.Client{Timeout: 10 * time.Second}

func (m *Member) get(path string) (string, error) {
	response, err := httpClient.Get(m.URL() + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}
