package recipes

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestProxyWithMutualTLSEnforcesPermissions(t *testing.T) {
	onBothServers(t, newIdentity(t), func(t *testing.T, c *cluster) {
		behind := *c
		if c.server == "etcd" {
			// The client logs in again for each watch stream, and the proxy spreads calls over the members. An etcd
			// member rejects a token whose login it has not applied yet. A ringd member waits for it.
			behind.endpoints = c.endpoints[:1]
		}
		ctx, proxy := bounded(t), behind.proxy(t)
		anonymous := proxy.connect(t)
		for _, name := range []string{"root", "app"} {
			try(anonymous.RoleAdd(ctx, name)).or(t)
			try(anonymous.UserAdd(ctx, name, "secret")).or(t)
			try(anonymous.UserGrantRole(ctx, name, name)).or(t)
		}
		access := clientv3.PermissionType(clientv3.PermReadWrite)
		try(anonymous.RoleGrantPermission(ctx, "app", t.Name(), clientv3.GetPrefixRangeEnd(t.Name()), access)).or(t)
		try(anonymous.AuthEnable(ctx)).or(t)
		c.settle(t)

		require.ErrorIs(t, try(anonymous.Get(ctx, t.Name())).err, rpctypes.ErrPermissionDenied)
		require.ErrorIs(t, try(anonymous.Authenticate(ctx, "app", "wrong")).err, rpctypes.ErrAuthFailed)
		root, app := proxy.login(t, "root", "secret"), proxy.login(t, "app", "secret")
		c.settle(t)
		expectReadsAndWrites(t, app)
		put(t, root, "private", "value")
		require.ErrorIs(t, try(app.Get(ctx, "private")).err, rpctypes.ErrPermissionDenied)
		require.ErrorIs(t, try(app.Put(ctx, "private", "")).err, rpctypes.ErrPermissionDenied)
		denied := receive(t, app.Watch(ctx, "private"))
		require.ErrorContains(t, denied.Err(), "permission denied")
		require.ErrorIs(t, try(app.UserList(ctx)).err, rpctypes.ErrPermissionDenied)
		require.Equal(t, []string{"app", "root"}, try(root.UserList(ctx)).or(t).Users)
	})
}
