//go:build integration

package gateway

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// replica is one upstream of a service. Once it is doomed, its next request closes its listener and all its connections.
type replica struct {
	requests     atomic.Int64
	doomed, dead atomic.Bool
}

func startReplica(p *proxyPair, service, addr string) *replica {
	rep := new(replica)
	server := httptest.NewUnstartedServer(nil)
	server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rep.requests.Add(1)
		if rep.doomed.Load() {
			server.Config.Close()
			rep.dead.Store(true)
			return
		}
		reportingUpstream(service)(w, r)
	})

	server.Start()
	p.t.Cleanup(server.Close)
	p.replace(addr, server.Listener.Addr().String())
	return rep
}

func compareReplicas(p *proxyPair) {
	replicas := map[string][]*replica{}
	for service, port := range map[string]int{"api": 8000, "shop": 8001, "blog": 8002} {
		p.nginxHTTP += fmt.Sprintf("upstream %s { server 10.0.0.1:%d; server 10.0.0.2:%[2]d; }\n", service, port)
		for _, ip := range []string{"10.0.0.1", "10.0.0.2"} {
			replicas[service] = append(replicas[service], startReplica(p, service, fmt.Sprintf("%s:%d", ip, port)))
		}
	}
	p.start("location ~ ^/api(/|$) { proxy_pass http://api; } location / { return 404; }",
		"server_name shop.example.org; location / { proxy_pass http://shop; }",
		"server_name blog.example.org; location / { proxy_pass http://blog; }")

	// No path selects the service of another host.
	for _, prefix := range []string{"shop", "blog", "api"} {
		for _, format := range []string{"/%s", "/%s/", "/%s/a?b", "/%s//a", "/%s%%2Fa", "/%%2F%s/a", "/%s;x/a", "/%%5C%s/a", "/shop/%s/a"} {
			target := fmt.Sprintf(format, prefix)
			p.same(proxyRequest{host: "SHOP.example.org.:80", target: target}, "200 shop "+target)
			p.same(proxyRequest{host: "blog.example.org", target: target}, "200 blog "+target)
			if prefix != "api" {
				p.same(proxyRequest{target: target, header: "Script-Name: /shop\r\nX-Forwarded-Host: shop.example.org\r\n"}, "404")
			}
		}
	}
	for _, target := range []string{"/", "//shop/a", "/%73hop/a", "/SHOP/a", "/apiary", "/api;x/shop"} {
		p.same(proxyRequest{host: "shop.example.org.evil.test", target: target}, "404")
	}
	for _, target := range []string{"/api/../shop/a", "/api/%2e%2e/shop/a"} {
		p.expect(proxyRequest{target: target}, "400", "404")
	}
	p.expect(proxyRequest{host: "blog.example.org", target: "//shop/a"}, "200 blog /shop/a", "200 blog //shop/a")
	p.same(proxyRequest{target: "/api/shop"}, "200 api /api/shop")
	p.same(proxyRequest{target: "/api" + encodedTarget}, "200 api /api"+encodedTarget)

	for service, host := range map[string]string{"api": "example.org", "shop": "shop.example.org", "blog": "blog.example.org"} {
		killReplicaUnderRequests(p, service, host, replicas[service])
		p.same(proxyRequest{method: "POST", host: host, target: "/api", header: "Content-Length: 1\r\n", body: "x"}, "200 "+service+" /api")
	}
}

// killReplicaUnderRequests checks that both replicas get requests from the node, and that none fails when the first one dies.
func killReplicaUnderRequests(p *proxyPair, service, host string, replicas []*replica) {
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	get := func() error {
		req, err := http.NewRequestWithContext(p.t.Context(), http.MethodGet, "http://"+p.cohort.plain+"/api", nil)
		if err != nil {
			return err
		}
		req.Host = host

		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()

		if seen := resp.Header.Get("Seen-Target"); seen != service+" /api" {
			return fmt.Errorf("status %d from %q", resp.StatusCode, seen)
		}
		return nil
	}

	var stop atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop.Store(true)
	for range 4 {
		clients.Go(func() {
			for !stop.Load() {
				if err := get(); err != nil {
					p.t.Errorf("%s: %v", service, err)
					return
				}
			}
		})
	}

	awaitRequests := func(rep *replica) {
		before := rep.requests.Load()
		harness.WaitUntil(p.t, "a replica of "+service+" gets requests", func() bool { return rep.requests.Load() > before+50 })
	}
	awaitRequests(replicas[0])
	awaitRequests(replicas[1])

	replicas[0].doomed.Store(true)
	harness.WaitUntil(p.t, "the replica has died", replicas[0].dead.Load)
	awaitRequests(replicas[1])
}
