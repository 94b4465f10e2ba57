// Package ringctl runs the program that RINGCTL_BINARY names.
package ringctl

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Result is the outcome of a command.
type Result struct {
	Stdout, Stderr string
	Code           int
}

// Command prepares a command for the member at endpoint. It is killed if the test process dies.
func Command(t *testing.T, endpoint string, arguments ...string) *exec.Cmd {
	binary := os.Getenv("RINGCTL_BINARY")
	require.NotEmpty(t, binary, "RINGCTL_BINARY is not set; use run.sh")
	command := exec.Command(binary, arguments...)
	command.Env = []string{"ETCDCTL_ENDPOINTS=" + endpoint, "ETCDCTL_COMMAND_TIMEOUT=60s", "ETCDCTL_DIAL_TIMEOUT=60s"}
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// Run runs a command to its end.
func Run(t *testing.T, endpoint string, arguments ...string) Result {
	var stdout, stderr strings.Builder
	command := Command(t, endpoint, arguments...)
	command.Stdout, command.Stderr = &stdout, &stderr
	require.NoError(t, command.Start())
	_ = command.Wait()
	return Result{stdout.String(), stderr.String(), command.ProcessState.ExitCode()}
}

// Output runs a command that must succeed, and returns its standard output.
func Output(t *testing.T, endpoint string, arguments ...string) string {
	result := Run(t, endpoint, arguments...)
	require.Zero(t, result.Code, "%v: %s%s", arguments, result.Stdout, result.Stderr)
	return result.Stdout
}
