package node

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

func TestMemcachedAdmitsOnlyConfiguredNetworks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const addr = "10.0.0.1:11211"
		n, err := newSiteNode(t, "cache2 = name=a,items=10\nmemcached-socket = "+addr+",allow=10.0.1.0/24")
		if err != nil {
			t.Fatal(err)
		}

		network := memnet.New(t)
		l, err := network.Host("server", "10.0.0.1").Listen(addr)
		if err != nil {
			t.Fatal(err)
		}

		var server sync.WaitGroup
		defer server.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		server.Go(func() { n.memcached[0].Serve(ctx, l) })

		for ip, want := range map[string]bool{"10.0.1.1": true, "10.0.2.1": false} {
			c, err := network.Host(ip, ip).Dial(ctx, addr)
			if err != nil {
				t.Fatal(err)
			}

			io.WriteString(c, "version\r\n")
			if _, err := c.Read(make([]byte, 100)); (err == nil) != want {
				t.Errorf("read from %s: %v, want admitted = %v", ip, err, want)
			}
			c.Close()
		}
	})
}
