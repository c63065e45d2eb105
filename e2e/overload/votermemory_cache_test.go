//go:build integration

package overload

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
)

const pageCacheConfig = `cache2 = name=pages,items=4000%s
route = ^/page cache:key=${REQUEST_URI},name=pages,read=local,content_type=text/plain
route = ^/page cachestore:key=${REQUEST_URI},name=pages
http-to = %s
`

// Only the gateway configures the cache. Its items alone would allow 200 MiB of pages on each voter.
func TestPageCacheOfGatewayDoesNotExhaustVoters(t *testing.T) {
	page := bytes.Repeat([]byte("p"), 60_000)
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(page) }))
	defer upstream.Close()

	for name, policy := range map[string]string{"rejecting": "", "evicting": ",purge_lru=1"} {
		t.Run(name, func(t *testing.T) {
			v := newSmallVoters(t, "")
			v.startVoters()
			g := v.newGateway(fmt.Sprintf(pageCacheConfig, policy, upstream.Listener.Addr()))
			g.Start()
			harness.WaitUntil(t, "the gateway is ready", func() bool { return httpStatus("http://"+g.HTTP+"/ping") == http.StatusOK })

			v.requestDistinctPages(g, 3500, page)
			v.expectUndisturbed()
			for _, p := range v.Nodes {
				expectCacheAtDefaultBound(t, p)
			}
			expectCacheAtDefaultBound(t, g)
		})
	}
}

// requestDistinctPages requests n URLs from a gateway, and expects the same page for each. It stops if a voter exits.
func (v *smallVoters) requestDistinctPages(g *harness.Node, n int, want []byte) {
	const connections = 4
	client := &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: connections}}
	defer client.CloseIdleConnections()
	exited := func(p *harness.Node) bool { return !p.Running() }

	var wg sync.WaitGroup
	for first := range connections {
		wg.Go(func() {
			for i := first; i < n && !slices.ContainsFunc(v.Nodes, exited); i += connections {
				resp, err := client.Get(fmt.Sprintf("http://%s/page/%d", g.HTTP, i))
				if err != nil {
					v.T.Error(err)
					return
				}

				body, err := io.ReadAll(resp.Body)
				resp.Body.Close()
				if err != nil || resp.StatusCode != http.StatusOK || !bytes.Equal(body, want) {
					v.T.Errorf("page %d: status %d, %d bytes, %v", i, resp.StatusCode, len(body), err)
					return
				}
			}
		})
	}
	wg.Wait()
}

func expectCacheAtDefaultBound(t *testing.T, p *harness.Node) {
	t.Helper()
	var status api.Status
	harness.WaitUntil(t, p.Name+" has a notice that names maxbytes=", func() bool {
		status, _ = p.Status()
		return slices.ContainsFunc(status.Notices, func(n api.Notice) bool { return strings.Contains(n.Message, "maxbytes=") })
	})

	if c := status.Caches[0]; c.MaxBytes != 64<<20 || c.Bytes > c.MaxBytes || c.Bytes < 63<<20 {
		t.Errorf("%s reports %+v, want just under the bound of 64 MiB", p.Name, c)
	}
}
