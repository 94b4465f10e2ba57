package recovery

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"ringd.test/k8s/internal/ringctl"
)

const (
	// observation is how long the controllers get to collect or replace a restored object.
	observation = time.Minute
	// applicationObjects counts what deploy creates, with the dependents that the controllers add.
	applicationObjects = 22
)

const dependent = `
apiVersion: %s
kind: %s
metadata:
  name: %s
  namespace: %s
  ownerReferences: [{apiVersion: example.com/v1, kind: Widget, name: %s, uid: %s}]
`

// startWithApplications returns once the controllers have completed an application in each namespace.
func startWithApplications(t *testing.T, namespaces ...string) *controlPlane {
	p := startControlPlane(t)
	p.kubectl(readTestdata(t, "widgets.yaml"), "create", "--filename=-")
	p.waitUntil("widgets are served", func() bool { return p.succeeds("get", "widgets") })
	p.createSecret("kube-system")
	p.startControllers()
	for _, namespace := range namespaces {
		p.deploy(namespace)
	}
	for _, namespace := range namespaces {
		var before map[string]object
		p.waitUntil("the application is complete", func() bool {
			time.Sleep(2 * time.Second)
			previous := before
			before = p.objects(namespace)
			isSettled := maps.Equal(versions(previous), versions(before))
			return len(before) == applicationObjects && isSettled && p.isBound(namespace)
		})
	}
	return p
}

func readTestdata(t *testing.T, name string) string {
	text, err := os.ReadFile(filepath.Join("testdata", name))
	require.NoError(t, err)
	return string(text)
}

func (p *controlPlane) deploy(namespace string) {
	application := strings.ReplaceAll(readTestdata(p.t, "application.yaml"), "NAMESPACE", namespace)
	p.kubectl(application, "create", "--filename=-")
	owned := func(apiVersion, kind, name, owner string) {
		uid := p.kubectl("", "get", "widget", owner, "--namespace", namespace, "--output=jsonpath={.metadata.uid}")
		p.kubectl(fmt.Sprintf(dependent, apiVersion, kind, name, namespace, owner, uid), "create", "--filename=-")
	}
	owned("example.com/v1", "Widget", "child", "parent")
	owned("v1", "Secret", "generated", "child")
}

func (p *controlPlane) isBound(namespace string) bool {
	phases := p.kubectl("", "get", "pvc/data", "pv/"+namespace+"-data", "--namespace", namespace,
		"--output=jsonpath={.items[*].status.phase}")
	return phases == "Bound Bound"
}

func describe(objects map[string]object, field func(object) string) map[string]string {
	described := map[string]string{}
	for name, item := range objects {
		described[name] = field(item)
	}
	return described
}

func versions(objects map[string]object) map[string]string {
	return describe(objects, func(item object) string { return item.Metadata.ResourceVersion })
}

// identities changes if an object is replaced, loses an owner, or is being deleted.
func identities(objects map[string]object) map[string]string {
	return describe(objects, func(item object) string {
		return fmt.Sprint(item.Metadata.UID, item.Metadata.OwnerReferences, item.Metadata.DeletionTimestamp)
	})
}

func (p *controlPlane) requireStable(namespace string, expected map[string]object) {
	for deadline := time.Now().Add(observation); time.Now().Before(deadline); time.Sleep(5 * time.Second) {
		require.Equal(p.t, identities(expected), identities(p.objects(namespace)))
	}
	require.Equal(p.t, identities(expected), identities(p.objects(namespace)))
	require.True(p.t, p.isBound(namespace))
	password := p.kubectl("", "get", "secret/password", "--namespace", namespace,
		"--output=go-template={{.data.password | base64decode}}")
	require.Equal(p.t, "precious", password)
}

func TestControlPlaneGetsDeletedNamespaceBackFromBackup(t *testing.T) {
	p := startWithApplications(t, "shop", "shop2")
	backup := filepath.Join(p.directory, "backup")
	p.start(ringctl.Command(t, p.endpoint, "backup", "run", backup, "--flush-interval=100ms",
		"--spool-dir", p.directory))
	p.waitUntil("there is a backup", func() bool {
		return ringctl.Run(t, p.endpoint, "backup", "list", backup).Code == 0
	})
	shop, other := p.objects("shop"), p.objects("shop2")

	p.kubectl("", "delete", "namespace", "shop")
	require.Empty(t, p.objects("shop"))
	p.waitUntil("the backup has the deletion", func() bool {
		history := ringctl.Output(t, p.endpoint, "history", "/registry/namespaces/shop", "--from", backup)
		return strings.Contains(history, "delete")
	})
	ringctl.Output(t, p.endpoint, "compaction", "latest")

	report := ringctl.Output(t, p.endpoint, "revert", "--namespace", "shop", "--from", backup, "--yes")
	t.Log(report)
	require.Contains(t, report, `"/registry/persistentvolumes/shop-data": the volume of claim data is still reserved`)
	p.requireStable("shop", shop)
	require.Equal(t, versions(other), versions(p.objects("shop2")))

	// The controllers manage the restored objects.
	p.kubectl("", "scale", "deployment/web", "--namespace=shop", "--replicas=4")
	p.waitUntil("there is one more Pod", func() bool { return len(p.objects("shop")) == applicationObjects+1 })
}

// The apiserver disconnects a watcher that falls behind, which then resumes after the last revision that it saw. If Pods
// shared that revision, the ReplicaSet's controller would never see the rest, and would replace them.
func TestControlPlaneSeesEveryRestoredPodOfLargeDeployment(t *testing.T) {
	const replicas = 40
	p := startWithApplications(t)
	p.kubectl("", "create", "namespace", "shop")
	p.kubectl("", "create", "deployment", "web", "--namespace=shop", "--image=web", fmt.Sprint("--replicas=", replicas))
	awaitReplicas := func(count int) {
		p.waitUntil("the controllers count every Pod", func() bool {
			counted := p.kubectl("", "get", "deployment/web", "--namespace=shop", "--output=jsonpath={.status.replicas}")
			return counted == fmt.Sprint(count)
		})
	}
	awaitReplicas(replicas)
	shop := p.objects("shop")
	p.kubectl("", "delete", "namespace", "shop")

	t.Log(ringctl.Output(t, p.endpoint, "revert", "--namespace", "shop", "--yes"))
	revisions := map[string]bool{}
	for name, item := range p.objects("shop") {
		if _, isRestored := shop[name]; isRestored && item.Kind == "Pod" {
			revisions[item.Metadata.ResourceVersion] = true
		}
	}
	assert.Equal(t, replicas, len(revisions), "distinct revisions of the restored Pods")

	// Scaling makes the controller act on its cache. One more Pod appears only if that has all the restored ones.
	p.kubectl("", "scale", "deployment/web", "--namespace=shop", fmt.Sprint("--replicas=", replicas+1))
	awaitReplicas(replicas + 1)
	time.Sleep(observation / 4)
	now := p.objects("shop")
	require.Equal(t, len(shop)+1, len(now), "objects in the namespace")
	require.Subset(t, identities(now), identities(shop))
}

// No ringd takes part: etcd is the store, and etcdctl saves the snapshot.
func TestControlPlaneGetsDeletedNamespaceBackFromSnapshotOfEtcd(t *testing.T) {
	tools := os.Getenv("ETCD_BINARIES")
	if tools == "" {
		t.Skip("ETCD_BINARIES is not set; scripts/soak recovery runs this test")
	}
	t.Setenv("RINGD_BINARY", filepath.Join(tools, "reference"))
	p := startWithApplications(t, "shop")
	shop := p.objects("shop")
	snapshot := filepath.Join(p.directory, "snapshot.db")
	save := exec.Command(filepath.Join(tools, "etcdctl"), "--endpoints", p.endpoint, "snapshot", "save", snapshot)
	save.Env = []string{}
	output, err := save.CombinedOutput()
	require.NoError(t, err, string(output))

	p.kubectl("", "delete", "namespace", "shop")
	require.Empty(t, p.objects("shop"))
	ringctl.Output(t, p.endpoint, "compaction", "latest")

	result := ringctl.Run(t, p.endpoint, "revert", "--namespace", "shop", "--from", snapshot, "--yes")
	t.Log(result.Stdout)
	require.Equal(t, ringctl.Result{Stdout: result.Stdout}, result)
	p.requireStable("shop", shop)
}

func TestControlPlaneGetsTerminatingNamespaceBack(t *testing.T) {
	p := startWithApplications(t, "shop")
	p.kubectl("", "patch", "widget/parent", "--namespace=shop", "--type=merge",
		`--patch={"metadata":{"finalizers":["example.com/stuck"]}}`)
	shop := p.objects("shop")
	p.kubectl("", "delete", "namespace", "shop", "--wait=false")
	p.waitUntil("the deletion has begun", func() bool {
		return !p.succeeds("get", "deployment/web", "--namespace=shop")
	})

	t.Log(ringctl.Output(t, p.endpoint, "revert", "--namespace", "shop", "--yes"))
	p.requireStable("shop", shop)
}

func TestControlPlaneKeepsNewObjectsOfRecreatedNamespace(t *testing.T) {
	p := startWithApplications(t, "shop")
	old := p.objects("shop")
	p.kubectl("", "delete", "namespace", "shop")
	p.kubectl("", "create", "namespace", "shop")
	p.kubectl("", "create", "deployment", "web", "--namespace=shop", "--image=newer")
	// The Namespace, its ServiceAccount and CA, the Deployment, its ReplicaSet and a Pod.
	p.waitUntil("the new Deployment is complete", func() bool { return len(p.objects("shop")) == 6 })
	recreated := p.objects("shop")

	result := ringctl.Run(t, p.endpoint, "revert", "--namespace", "shop", "--yes")
	t.Log(result.Stdout)
	require.Equal(t, 1, result.Code)
	require.Contains(t, result.Stdout, `skip   "/registry/deployments/shop/web": an object with another UID`)
	time.Sleep(observation / 4)
	now := p.objects("shop")
	require.Subset(t, identities(now), identities(recreated))
	for _, name := range []string{"StatefulSet/db", "Service/web", "Secret/generated", "Widget/child"} {
		require.Equal(t, identities(old)[name], identities(now)[name], name)
	}
	uids := slices.Collect(maps.Values(describe(now, func(item object) string { return item.Metadata.UID })))
	for name, item := range now {
		for _, owner := range item.Metadata.OwnerReferences {
			require.Contains(t, uids, owner.UID, name)
		}
	}
}

func TestControlPlaneAcceptsYAMLOfStoredValues(t *testing.T) {
	p := startWithApplications(t, "shop")
	documents := ringctl.Output(t, p.endpoint, "get", "/registry/", "--prefix", "-w", "yaml")
	require.Contains(t, documents, "# encrypted with aescbc v1, key key1")
	require.NotContains(t, documents, "# unknown type")
	require.NotContains(t, documents, "# omitted")
	for _, key := range []string{
		"deployments/shop/web", "statefulsets/shop/db", "services/specs/shop/web", "example.com/widgets/shop/parent",
		"apiextensions.k8s.io/customresourcedefinitions/widgets.example.com",
	} {
		documents := ringctl.Output(t, p.endpoint, "get", "/registry/"+key, "-w", "yaml")
		specs := func() string { return p.kubectl(documents, "get", "--filename=-", "--output=jsonpath={..spec}") }
		before := specs()
		p.kubectl(documents, "delete", "--filename=-", "--cascade=orphan")
		p.kubectl(documents, "create", "--filename=-", "--validate=strict")
		require.ElementsMatch(t, strings.Fields(before), strings.Fields(specs()), key)
	}
}
