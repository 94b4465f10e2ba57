package recovery

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/ringctl"
)

const (
	oldKey = "{name: key1, secret: MDEyMzQ1Njc4OWFiY2RlZg==}"
	newKey = "{name: key2, secret: ZmVkY2JhOTg3NjU0MzIxMA==}"
	widget = `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "one", "namespace": "shop"}}`
)

func (p *controlPlane) createSecret(namespace string) {
	p.waitUntil("the namespace exists", func() bool { return p.succeeds("get", "namespace", namespace) })
	p.kubectl("", "create", "secret", "generic", "token", "--from-literal=a=b", "--namespace", namespace)
}

// deleteShop does the namespace controller's work for one resource.
func (p *controlPlane) deleteShop(resource string) {
	p.kubectl("", "delete", "namespace", "shop", "--wait=false")
	p.kubectl("", "delete", resource, "--all", "--namespace=shop")
	p.kubectl(`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}`,
		"replace", "--raw=/api/v1/namespaces/shop/finalize", "--filename=-")
	p.waitUntil("the namespace is gone", func() bool { return !p.succeeds("get", "namespace", "shop") })
}

// restartWithKeys replaces the apiserver, if there is one.
func (p *controlPlane) restartWithKeys(running *exec.Cmd, keys ...string) *exec.Cmd {
	if running != nil {
		require.NoError(p.t, running.Process.Kill())
		_ = running.Wait()
	}
	p.write("encryption", strings.Replace(encryptionConfig, oldKey, strings.Join(keys, ", "), 1))
	return p.startAPIServer("--etcd-servers=http://"+p.endpoint, "--etcd-compaction-interval=0")
}

// requireSkipped reverts the namespace, and expects the resource to stay listable because its object is left out.
func (p *controlPlane) requireSkipped(resource, cause string) {
	result := ringctl.Run(p.t, p.endpoint, "revert", "--namespace=shop", "--stage-pause=100ms", "--yes")
	p.t.Log(result.Stdout)
	p.kubectl("", "get", resource, "--all-namespaces", "--request-timeout=30s")
	p.kubectl("", "get", "namespace", "shop")
	require.Equal(p.t, 1, result.Code)
	require.Contains(p.t, result.Stdout, cause)
}

func (p *controlPlane) requireRestoredOnDemand(object string) {
	ringctl.Output(p.t, p.endpoint, "revert", "--namespace=shop", "--stage-pause=100ms", "--yes", "--allow-undecodable")
	p.waitUntil("the object is served", func() bool { return p.succeeds("get", object, "--namespace=shop") })
}

func TestControlPlaneSurvivesRevertAfterKeyRotation(t *testing.T) {
	p := newControlPlane(t)
	server := p.restartWithKeys(nil, oldKey)
	p.kubectl("", "create", "namespace", "shop")
	p.createSecret("shop")
	p.createSecret("kube-system")
	p.deleteShop("secrets")
	server = p.restartWithKeys(server, newKey, oldKey)
	p.kubectl(p.kubectl("", "get", "secrets", "--all-namespaces", "--output=json"), "replace", "--filename=-")
	server = p.restartWithKeys(server, newKey)

	p.requireSkipped("secrets", "key key1, which no current value uses")
	server = p.restartWithKeys(server, newKey)

	p.restartWithKeys(server, newKey, oldKey)
	p.requireRestoredOnDemand("secret/token")
}

// setWidgetVersions defines these versions, and stores the first.
func (p *controlPlane) setWidgetVersions(names ...string) {
	const version = `{"name": %q, "served": true, "storage": %t, "schema": {"openAPIV3Schema": {"type": "object"}}}`
	var versions []string
	for index, name := range names {
		versions = append(versions, fmt.Sprintf(version, name, index == 0))
	}
	p.kubectl("", "patch", "crd/widgets.example.com", "--type=merge",
		`--patch={"spec": {"versions": [`+strings.Join(versions, ",")+`]}}`)
}

func TestControlPlaneSurvivesRevertAfterVersionIsDropped(t *testing.T) {
	p := newControlPlane(t)
	p.restartWithKeys(nil, oldKey)
	p.kubectl(readTestdata(t, "widgets.yaml"), "create", "--filename=-")
	p.waitUntil("widgets are served", func() bool { return p.succeeds("get", "widgets") })
	p.kubectl("", "create", "namespace", "shop")
	p.kubectl(widget, "create", "--filename=-")
	p.deleteShop("widgets")
	p.setWidgetVersions("v2", "v1")
	p.kubectl("", "patch", "crd/widgets.example.com", "--subresource=status", "--type=merge",
		`--patch={"status": {"storedVersions": ["v2"]}}`)
	p.setWidgetVersions("v2")
	p.waitUntil("only v2 is served", func() bool {
		return !p.succeeds("get", "--raw=/apis/example.com/v1/widgets") && p.succeeds("get", "widgets.v2.example.com")
	})

	p.requireSkipped("widgets.v2.example.com", "status.storedVersions")

	p.setWidgetVersions("v2", "v1")
	p.requireRestoredOnDemand("widgets.v2.example.com/one")
}
