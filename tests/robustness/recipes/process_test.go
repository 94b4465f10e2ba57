package recipes

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// process is a member or a proxy.
type process struct {
	command  *exec.Cmd
	address  string
	identity *identity
}

// start runs ringd or etcd until the test ends, and shows the end of its log if the test has failed.
func (p *process) start(t *testing.T, program string, arguments ...string) {
	if program == "ringd" {
		extra := strings.Fields(os.Getenv("RINGD_RECIPES_FLAGS"))
		p.command = exec.Command(os.Getenv("RINGD_BINARY"), append(arguments, extra...)...)
	} else {
		p.command = exec.Command(try(os.Executable()).or(t), arguments...)
		p.command.Env = []string{runAsEtcd + "=1"}
	}
	var log bytes.Buffer
	p.command.Dir = t.TempDir()
	p.command.Stderr = &log
	p.command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, p.command.Start())
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("log of %s %s:\n%s", program, arguments[0], log.Bytes()[max(0, log.Len()-3000):])
		}
	})
}

func (p *process) kill() {
	p.command.Process.Kill()
	p.command.Wait()
}

// restart runs a killed process again, with its data and its log.
func (p *process) restart(t *testing.T) {
	old := p.command
	p.command = &exec.Cmd{
		Path: old.Path, Args: old.Args, Env: old.Env, Dir: old.Dir, Stderr: old.Stderr, SysProcAttr: old.SysProcAttr,
	}
	check(t, p.command.Start())
}

func (p *process) url() string {
	if p.identity != nil {
		return "https://" + p.address
	}
	return "http://" + p.address
}

// login opens a connection of its own, as the user unless that is empty.
func (p *process) login(t *testing.T, user, password string) *clientv3.Client {
	eventually(t, "a listener at "+p.address, func() bool {
		connection, err := net.Dial("tcp", p.address)
		return err == nil && connection.Close() == nil
	})
	config := clientv3.Config{Endpoints: []string{p.url()}, Username: user, Password: password, Logger: zap.NewNop()}
	config.Context = bounded(t)
	if p.identity != nil {
		config.TLS = p.identity.clientConfig(t)
	}
	client := try(clientv3.New(config)).or(t)
	t.Cleanup(func() { client.Close() })
	return client
}

func (p *process) connect(t *testing.T) *clientv3.Client {
	return p.login(t, "", "")
}

// page returns the body of a successful plain HTTP request, or else nothing.
func (p *process) page(path string) string {
	response, err := (&http.Client{Timeout: patience}).Get(p.url() + path)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return ""
	}
	return string(body)
}
